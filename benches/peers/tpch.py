"""The TPC-H data set on PostgreSQL, and the updates that make its source busy. `tpchgen-cli`
generates the rows."""

import contextlib
import dataclasses
import subprocess
from collections.abc import Iterator

import sets
from servers import PostgreSQL

PAIR = "postgres-postgres"
GENERATOR = "tpchgen-cli"
CONTACT = "address varchar(40), nationkey int, phone char(15), acctbal numeric(15,2)"
# The generator uses only some order keys, among them every multiple of this number.
ORDER_KEY_STEP = 32


def table(name: str, key: str, columns: str, indexes: tuple[str, ...] = (), **parents: str) -> sets.Table:
    """`parents` maps each referenced table to the columns of the foreign key."""
    references = tuple((column, parent) for parent, column in parents.items())
    return sets.Table(name, columns, key, rows=0, what="", indexes=indexes, references=references)


TABLES = [
    table("region", "regionkey", "regionkey int, name char(25), comment varchar(152)"),
    table("nation", "nationkey", "nationkey int, name char(25), regionkey int, comment varchar(152)",
          region="regionkey"),
    table("supplier", "suppkey", f"suppkey int, name char(25), {CONTACT}, comment varchar(101)", nation="nationkey"),
    table("customer", "custkey", f"custkey int, name varchar(25), {CONTACT}, mktsegment char(10), comment varchar(117)",
          nation="nationkey"),
    table("part", "partkey", "partkey int, name varchar(55), mfgr char(25), brand char(10), type varchar(25), "
          "size int, container char(10), retailprice numeric(15,2), comment varchar(23)"),
    table("partsupp", "partkey, suppkey", "partkey int, suppkey int, availqty int, supplycost numeric(15,2), "
          "comment varchar(199)", part="partkey", supplier="suppkey"),
    table("orders", "orderkey", "orderkey bigint, custkey int, orderstatus char(1), totalprice numeric(15,2), "
          "orderdate date, orderpriority char(15), clerk char(15), shippriority int, comment varchar(79)",
          ("custkey",), customer="custkey"),
    table("lineitem", "orderkey, linenumber", "orderkey bigint, partkey int, suppkey int, linenumber int, "
          "quantity numeric(15,2), extendedprice numeric(15,2), discount numeric(15,2), tax numeric(15,2), "
          "returnflag char(1), linestatus char(1), shipdate date, commitdate date, receiptdate date, "
          "shipinstruct char(25), shipmode char(10), comment varchar(44)",
          ("partkey, suppkey", "shipdate"), orders="orderkey", partsupp="partkey, suppkey"),
]


def load(server: PostgreSQL, database: str, one: sets.Table, scale: float) -> None:
    """Creates and fills a table whose parents are complete."""
    copy = server.client(database, "--single-transaction", "-c", sets.create(one, server.engine, key=False),
                         "-c", f"COPY {one.name} FROM STDIN (FORMAT csv, HEADER, FREEZE)")
    generate = [GENERATOR, "csv", "-s", str(scale), f"--tables={one.name}", "--stdout"]
    with subprocess.Popen(generate, stdout=subprocess.PIPE) as rows:
        subprocess.run(copy, stdin=rows.stdout, check=True)
    if rows.returncode != 0:
        raise SystemExit(f"{GENERATOR} exited with status {rows.returncode}")
    for statement in sets.keys_after(one, server.engine, key=True) + sets.references_after(one, server.engine):
        server.sql(statement, database)


def make(server: PostgreSQL, database: str, scale: float) -> list[sets.Table]:
    """Creates the source database, unless an earlier run left it. Returns the tables with their row counts."""
    made = server.home / f"{database}.scale"
    if not made.exists() or made.read_text() != str(scale):
        made.unlink(missing_ok=True)
        server.renew(database)
        for one in TABLES:
            load(server, database, one, scale)
        server.sql("VACUUM ANALYZE; CHECKPOINT", database)
        made.write_text(str(scale))
    return [dataclasses.replace(one, rows=int(server.sql(f"SELECT count(*) FROM {one.name}", database)))
            for one in TABLES]


@contextlib.contextmanager
def updates(server: PostgreSQL, database: str, orders: int | None) -> Iterator[None]:
    """Updates ten orders and ten line items per second. They are chosen among `orders` orders at the
    start of the key range, or over the whole range if that is None."""
    available = int(server.sql("SELECT max(orderkey) FROM orders", database)) // ORDER_KEY_STEP
    script = server.home / "updates.sql"
    script.write_text(f"\\set key {ORDER_KEY_STEP} * random(1, {min(orders or available, available)})\n"
                      "UPDATE orders SET shippriority = shippriority + 1 WHERE orderkey = :key;\n"
                      "UPDATE lineitem SET tax = tax + 1 WHERE orderkey = :key AND linenumber = 1;\n")
    command = [server.bin / "pgbench", "--no-vacuum", "--rate=10", "--time=86400", "-f", script, server.url(database)]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as writer:
        try:
            yield
            if writer.poll() is not None:
                raise SystemExit("pgbench ended before the copy")
        finally:
            writer.terminate()
