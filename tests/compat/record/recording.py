"""Creates servers, databases and jobs, and holds each job at a chosen point.

Every job has its own worker, whose policy allows only that job's databases, so a fault point holds
one job and no other.
"""

import json
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from sandbox import (
    MARIADB_OPTIONS,
    ROOT,
    Application,
    Database,
    Json,
    Process,
    as_postgres,
    cutover_step,
    enter,
    is_in_sync,
    query,
    run,
    servers,
    spawn,
    status,
    sterna,
    sterna_command,
    until,
)

POSTGRES_SETTINGS = """
listen_addresses = '127.0.0.1'
unix_socket_directories = ''
autovacuum = off
fsync = off
full_page_writes = off
max_connections = 600
max_prepared_transactions = 100
max_replication_slots = 100
max_wal_senders = 100
wal_level = logical
wal_recycle = off
"""
AUTO_KEY = {"postgres": "serial", "mariadb": "int AUTO_INCREMENT", "sqlite": "INTEGER"}
HOOK = {"exec": ["/bin/sh", "-c", 'echo "$STERNA_HOOK $STERNA_AUTHORITY" >>"hooks/$STERNA_JOB"']}
# A fixture is continued long after it was recorded, with restarted servers.
CUTOVER_SETTINGS = {"max_write_stop": "36500d", "max_proof_age": "none"}
SMALL_PARTITIONS = {"partition_bytes": "64KiB"}
BEFORE_TASK, AFTER_TASK = "worker-before-task", "worker-after-task"


def install_servers() -> None:
    for directory in ("postgres", "mariadb", "sqlite"):
        Path(directory).mkdir()
    options = ["-Upostgres", "--auth=trust", "-EUTF8", "--locale=C", "--wal-segsize=1", "-N"]
    run(as_postgres("initdb", "-D", "postgres/data", *options))
    with open("postgres/data/postgresql.conf", "a") as settings:
        settings.write(POSTGRES_SETTINGS)
    options = ["--user=root", "--skip-test-db", "--auth-root-authentication-method=normal"]
    run(["mariadb-install-db", *MARIADB_OPTIONS, *options])


def create_accounts() -> None:
    Database("postgres", "postgres").sql("CREATE ROLE sterna LOGIN SUPERUSER")
    grant = "CREATE USER sterna@'127.0.0.1'; GRANT ALL ON *.* TO sterna@'127.0.0.1'"
    Database("mariadb", "mysql").sql(grant)


def create_database(engine: str, name: str) -> Database:
    if engine == "postgres":
        Database(engine, "postgres").sql(f"CREATE DATABASE {name} STRATEGY file_copy")
    elif engine == "mariadb":
        Database(engine, "mysql").sql(f"CREATE DATABASE {name}")
    else:
        Path("sqlite", name).mkdir()
        Database(engine, name).sql("PRAGMA journal_mode = WAL")
    return Database(engine, name)


def create_tables(database: Database, ids: range, generates_keys: bool) -> None:
    key = AUTO_KEY[database.engine] if generates_keys else "int"
    database.sql(f"""
        CREATE TABLE orders (id {key} PRIMARY KEY, tenant int NOT NULL, note varchar(40));
        CREATE INDEX by_note ON orders (note);
        CREATE TABLE visits (tenant int NOT NULL, page varchar(40))""")
    if ids:
        orders = ",".join(f"({number},{number % 2},'order {number}')" for number in ids)
        visits = ",".join(f"({number % 2},'page {number}')" for number in ids)
        database.sql(f"INSERT INTO orders VALUES {orders}; INSERT INTO visits VALUES {visits}")
    if database.engine != "sqlite":
        database.sql("ANALYZE" if database.engine == "postgres" else "ANALYZE TABLE orders, visits")


def create_application(name: str, engines: str, rows: int, tenants: list[int]) -> Application:
    """Creates the databases. In `engines`, such as `mariadb postgres*2`, `*2` means two shards."""
    sides = []
    for side, engine in zip(("source", "target"), engines.split()):
        engine, _, shards = engine.partition("*")
        names = [f"{name}_{side}{number}" for number in range(int(shards or 1))]
        sides.append([create_database(engine, database) for database in names])
    source, target = sides
    for number, database in enumerate(source):
        ids = range(2 + number, rows, len(source))
        create_tables(database, ids, generates_keys=len(tenants) == 2 and "*" not in engines)
    return Application(source, target, tenants)


def endpoints(databases: list[Database], single_key: str, group_key: str) -> Json:
    if len(databases) == 1:
        return {single_key: {"url": databases[0].url}}
    return {
        group_key: [{"url": database.url} for database in databases],
        "sharding": {"method": "modulo", "key": "tenant"},
    }


@dataclass
class Job:
    name: str
    application: Application
    worker: Process | None = None
    # What the status must still show when the cluster is killed.
    is_held: Callable[[Json], object] = field(default=lambda _: True)

    @property
    def source(self) -> Database:
        return self.application.source[0]

    @property
    def target(self) -> Database:
        return self.application.target[0]

    def sterna(self, *args: str) -> None:
        sterna(*args, "-j", self.name)

    def start_worker(self, faults: str = "") -> None:
        directory = ROOT / "holds" / self.name
        directory.mkdir(parents=True, exist_ok=True)
        rules = [
            f"directory {ROOT}/sqlite/{database.name}"
            if database.engine == "sqlite"
            else f"database {database.url}"
            for database in self.application.source + self.application.target
        ]
        (directory / "policy").write_text("\n".join([*rules, "program /bin/sh *", ""]))
        command = sterna_command("worker", "--name", self.name, "--policy", f"{directory}/policy")
        env = {
            "STERNA_FAULT": faults,
            "STERNA_HOLD_DIR": str(directory),
            "STERNA_TIMER_SCHEMA_POLL_MS": "2000",
            "STERNA_TIMER_SPOOL_DELAY_MS": "0",
        }
        self.worker = spawn(self.name, command, env)
        until(f"the worker {self.name}", lambda: f'"{self.name}"' in query("node", "list"))

    def submit(self, **sections: Any) -> None:
        """Starts the worker and a CDC job. Each argument replaces or extends a job file section."""
        if not self.worker:
            self.start_worker()
        spec: Json = {
            "name": self.name,
            **endpoints(self.application.source, "source", "sources"),
            **endpoints(self.application.target, "target", "shards"),
            "follow": {"mode": "live", "set_replica_identity": True},
            "cutover": CUTOVER_SETTINGS,
        }
        for key, value in sections.items():
            spec[key] = {**spec[key], **value} if key in spec else value
        Path(f"jobs/{self.name}.json").write_text(json.dumps(spec, indent=2))
        sterna("apply", "-f", f"jobs/{self.name}.json")

    def follow(self, **sections: Any) -> None:
        """Submits the job and replicates one batch of writes."""
        self.submit(**sections)
        self.wait(is_in_sync)
        self.replicate("source", "target")

    def replicate(self, active_side: str, inactive_side: str) -> None:
        self.application.write(active_side)
        until(f"{self.name} to replicate", lambda: self.application.has_all_batches(inactive_side))

    def cut_over(self) -> None:
        self.sterna("cutover", "--yes", "--wait")
        self.replicate("target", "source")

    def wait(self, condition: Callable[[Json], object]) -> None:
        until(f"the status of {self.name}", lambda: condition(status(self.name)))

    def hold_file(self, point: str) -> Path:
        return ROOT / "holds" / self.name / point

    def hold(self, point: str) -> None:
        """Makes the worker wait at a fault point."""
        self.hold_file(point).parent.mkdir(parents=True, exist_ok=True)
        self.hold_file(point).touch()

    def release(self, point: str) -> None:
        self.hold_file(point).unlink(missing_ok=True)

    def is_waiting_at(self, point: str) -> bool:
        return self.hold_file(point).stat().st_size > 0

    def wait_at(self, point: str) -> None:
        until(f"{self.name} to reach {point}", lambda: self.is_waiting_at(point), 0.05)

    def step_until(self, condition: Callable[[Json], object]) -> None:
        """Lets tasks pass one at a time. The job must be held at `AFTER_TASK`, and stays held there.

        No task can start while a finished one is released, so the job never skips the condition.
        """

        def step() -> bool:
            self.wait_at(AFTER_TASK)
            self.hold(BEFORE_TASK)
            is_reached = bool(condition(status(self.name)))
            if not is_reached:
                self.release(AFTER_TASK)
                time.sleep(0.1)
                self.hold(AFTER_TASK)
            self.release(BEFORE_TASK)
            return is_reached

        until(f"the next task of {self.name}", step, interval_seconds=0)
        self.is_held = condition

    def hold_commit_point(self) -> None:
        """Continues from the step `settling` to `ready`, where the leader has `switch_faults`."""
        self.hold("switch")
        self.release(AFTER_TASK)
        self.is_held = lambda job_status: cutover_step(job_status) == "ready"
        self.wait(self.is_held)

    def save_status(self) -> None:
        job_status = status(self.name)
        assert (job_status["phase"] == "Failed") == (self.name == "failed"), job_status
        assert self.is_held(job_status), f"{self.name} has left its state: {job_status}"
        Path(f"expected/{self.name}.json").write_text(json.dumps(job_status))

    def step_to_phase(self, phase: str) -> None:
        self.step_until(lambda job_status: job_status["phase"] == phase)

    def step_to_cutover_step(self, step: str) -> None:
        self.step_until(lambda job_status: cutover_step(job_status) == step)


def switch_faults(job: str) -> str:
    """Returns the fault points that make a leader wait in `Job.hold_commit_point`."""
    return ",".join(
        f"cutover-before-switch=hold:{ROOT}/holds/{job}/switch@{hit}" for hit in range(1, 20)
    )


def record_fixture(
    name: str, record: Callable[[], dict[str, Application]], paths: list[str]
) -> None:
    """Calls `record` with new servers, and packs them with `paths` and the state of the applications."""
    enter()
    directories = ["expected", "hooks", "jobs"]
    for directory in directories:
        Path(directory).mkdir()
    install_servers()
    with servers():
        create_accounts()
        applications = {job: asdict(application) for job, application in record().items()}
    Path("applications.json").write_text(json.dumps(applications))
    pack(name, ["applications.json", *paths, *directories, "sqlite", "mariadb", "postgres"])


def pack(name: str, paths: list[str]) -> None:
    """Writes a tarball. The long window finds the catalogs that all databases repeat."""
    compressor = "zstd -12 --long=27" if name.endswith(".zst") else "gzip -9n"
    run(["tar", "--sort=name", "--owner=0", "--group=0", "-I", compressor, "-cf", name, *paths])
