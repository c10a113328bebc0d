"""Records a backup chain of each server engine, with the rows of each restore point. See README.md."""

import time
from pathlib import Path

from recording import create_accounts, create_application, install_servers, pack
from sandbox import ROOT, Application, enter, servers, sterna

OLD_QUERIES = "SELECT * FROM orders ORDER BY id;\nSELECT * FROM visits ORDER BY tenant, page;\n"
NEW_QUERIES = f"{OLD_QUERIES}SELECT * FROM labels ORDER BY id;\n"
LARGE_OBJECT_QUERY = "SELECT oid, lo_get(oid) FROM pg_largeobject_metadata ORDER BY oid;\n"
SCHEMA_CHANGES = [
    "ALTER TABLE orders ADD total int DEFAULT 7",
    "CREATE TABLE labels (id int PRIMARY KEY, name varchar(20))",
    "INSERT INTO labels VALUES (1, 'größe'), (2, NULL)",
]


def write(applications: list[Application]) -> None:
    for application in applications:
        application.write("source")


def back_up(applications: list[Application], *options: str) -> None:
    for application in applications:
        source = application.source[0]
        sterna("backup", "create", source.url, f"file://{ROOT}/archives/{source.engine}", *options)


def save_point(applications: list[Application], point: str, queries: str) -> None:
    """Saves the current rows and time. MariaDB logs times in whole seconds."""
    for application in applications:
        source = application.source[0]
        rows = source.sql(Path(f"archives/expected/{source.engine}-{queries}.sql").read_text())
        Path(f"archives/expected/{source.engine}-{point}.tsv").write_text(f"{rows}\n")
    time.sleep(2)
    now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    Path(f"archives/expected/{point}").write_text(f"{now}\n")
    time.sleep(2)


def record() -> None:
    engines = {"postgres": LARGE_OBJECT_QUERY, "mariadb": ""}
    applications = [
        create_application(engine, f"{engine} sqlite", 100, [0, 1]) for engine in engines
    ]
    for engine, extra in engines.items():
        Path(f"archives/expected/{engine}-old.sql").write_text(OLD_QUERIES + extra)
        Path(f"archives/expected/{engine}-new.sql").write_text(NEW_QUERIES + extra)
    postgres = applications[0].source[0]
    postgres.sql("ALTER TABLE visits REPLICA IDENTITY FULL; SELECT lo_from_bytea(70001, 'first')")
    back_up(applications, "--keep-log")
    save_point(applications, "full", "old")
    write(applications)
    save_point(applications, "before", "old")
    write(applications)
    for application in applications:
        for statement in SCHEMA_CHANGES:
            application.source[0].sql(statement)
    write(applications)
    back_up(applications, "--since", "latest")
    write(applications)
    save_point(applications, "after", "new")
    write(applications)
    back_up(applications, "--since", "latest")
    # A change of large objects has no time, so it needs a period without a restore point.
    postgres.sql("SELECT lo_from_bytea(70002, 'second')")
    back_up(applications, "--since", "latest")
    save_point(applications, "latest", "new")


def main() -> None:
    enter()
    Path("archives/expected").mkdir(parents=True)
    install_servers()
    with servers():
        create_accounts()
        record()
    pack("archive.tar.gz", ["-C", "archives", "expected", "mariadb", "postgres"])


if __name__ == "__main__":
    main()
