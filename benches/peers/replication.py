"""Compares Sterna's CDC with native replication across a network link.

Catch-up: three stopped replicas of one source replay the same backlog, one after another. The time runs
from the command that resumes a replica until a client sees the last transaction there.
Lag: the time from a commit on the source until a client sees it on the target, under steady updates.
"""

import argparse
import contextlib
import os
import pathlib
import random
import re
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from link import Link
from servers import MariaDB, PostgreSQL

Server = MariaDB | PostgreSQL
DATABASE = "shop"
ROWS_PER_TABLE = 1000
UPDATES_PER_SECOND = 100
# Lag is sampled on every tenth table, which keeps the polling query cheap.
SAMPLE_STEP = 10
POLL_SECONDS = 0.01
DEADLINE_SECONDS = 120


@dataclass
class Replica:
    """A stopped replica of the source."""

    name: str
    database: str
    resume: Callable[[], object]
    stop: Callable[[], object]
    pid: int | None = None  # Sterna's process


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit(f"timed out waiting for {what}")
        time.sleep(POLL_SECONDS)


@contextlib.contextmanager
def session(server: Server, database: str) -> Iterator[Callable[[str], int]]:
    """Yields a function that runs SQL on one connection and returns the one number that it selects."""
    options = ["--skip-column-names", "--batch", "--unbuffered"] if isinstance(server, MariaDB) else []
    command = server.client(database, *options)
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:

        def query(sql: str) -> int:
            assert client.stdin and client.stdout
            print(f"{sql};", file=client.stdin, flush=True)
            return int(client.stdout.readline())

        yield query


def create_tables(server: Server, tables: int) -> None:
    """Row 0 of each table is reserved for markers."""
    server.renew(DATABASE)
    rows = ",".join(f"({row}, 0, '{row:060}')" for row in range(ROWS_PER_TABLE + 1))
    script = (f"CREATE TABLE t{no} (id INT PRIMARY KEY, v INT NOT NULL, note VARCHAR(60));"
              f"INSERT INTO t{no} VALUES {rows};" for no in range(tables))
    server.sql("\n".join(script), DATABASE)


def write_backlog(source: Server, tables: int, transactions: int) -> None:
    """Commits transactions of one insert and two updates, then sets the marker of t0 to 1."""
    if isinstance(source, MariaDB):
        durability = "SET GLOBAL sync_binlog = {0}, GLOBAL innodb_flush_log_at_trx_commit = {0};"
    else:
        durability = "SET synchronous_commit = {0};"
    rng, script = random.Random(1), [durability.format(0)]
    for no in range(transactions):
        insert = f"INSERT INTO t{rng.randrange(tables)} VALUES ({ROWS_PER_TABLE + 1 + no}, 0, '{no:060}');"
        updates = (f"UPDATE t{rng.randrange(tables)} SET v = v + 1 WHERE id = {rng.randint(1, ROWS_PER_TABLE)};"
                   for _ in range(2))
        script += ["BEGIN;", insert, *updates, "COMMIT;"]
    script += [durability.format(1), "UPDATE t0 SET v = 1 WHERE id = 0;"]
    source.sql("\n".join(script), DATABASE)


def native_replica(source: Server, target: Server, source_port: int) -> Replica:
    if isinstance(source, MariaDB):
        file, position = source.sql("SHOW MASTER STATUS").split()[:2]
        target.sql(f"CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = {source_port}, "
                   f"MASTER_USER = 'root', MASTER_LOG_FILE = '{file}', MASTER_LOG_POS = {position}")
        resume, stop = "START SLAVE", "STOP SLAVE"
    else:
        source.sql("CREATE PUBLICATION native FOR ALL TABLES", DATABASE)
        # By default, the server may wait five seconds before it starts the subscription's worker.
        target.sql("ALTER SYSTEM SET wal_retrieve_retry_interval = '50ms'; SELECT pg_reload_conf()")
        target.sql("SET client_min_messages = error; CREATE SUBSCRIPTION native CONNECTION "
                   f"'host=127.0.0.1 port={source_port} user=postgres dbname={DATABASE}' "
                   "PUBLICATION native WITH (copy_data = false, enabled = false)", DATABASE)
        resume, stop = "ALTER SUBSCRIPTION native ENABLE", "ALTER SUBSCRIPTION native DISABLE"
    return Replica("native", DATABASE, lambda: target.sql(resume, DATABASE), lambda: target.sql(stop, DATABASE))


@contextlib.contextmanager
def sterna_replica(sterna: str, home: pathlib.Path, name: str, source: str, target: str) -> Iterator[Replica]:
    """Copies the source, and yields the job after pausing it."""
    database = target.rsplit("/", 1)[1]
    log = home / f"{database}.log"
    environment = {**os.environ, "XDG_STATE_HOME": str(home / database), "NO_COLOR": "1"}
    command = [sterna, "clone", source, target, "--follow", "--no-governor", "--progress", "plain"]
    with log.open("w") as output:
        job = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=environment)
    try:
        wait_until("the copy", lambda: "in sync:" in log.read_text() or job.poll() is not None)
        hint = re.search(r"-C (\S+) \S+ -j (\S+)", log.read_text())
        if not hint or job.poll() is not None:
            raise SystemExit(log.read_text())
        address, job_name = hint.groups()

        def control(verb: str) -> None:
            subprocess.run([sterna, "-C", address, verb, "-j", job_name], check=True, capture_output=True,
                           env=environment)

        control("pause")
        time.sleep(1)  # The worker stops after the command has returned.
        yield Replica(name, database, lambda: control("resume"), lambda: control("pause"), job.pid)
    finally:
        job.kill()
        job.wait()


def catch_up(target: Server, replica: Replica) -> float:
    """Resumes the replica and returns the seconds until it has the whole backlog."""
    with session(target, replica.database) as query:
        query("SELECT 1")
        started = time.monotonic()
        replica.resume()
        wait_until(replica.name, lambda: query("SELECT v FROM t0 WHERE id = 0") == 1)
        return time.monotonic() - started


def measure_lag(source: Server, target: Server, replicas: list[Replica], tables: int,
                seconds: float) -> list[list[float]]:
    """Updates the tables in turn, and returns the lag of each sampled update on each replica."""
    markers = range(10, 10 + int(seconds * UPDATES_PER_SECOND))
    sampled = [marker for marker in markers if marker % tables % SAMPLE_STEP == 0]
    latest = ", ".join(f"(SELECT v FROM t{no} WHERE id = 0)" for no in range(0, tables, SAMPLE_STEP))

    def observe(replica: Replica) -> list[float]:
        arrivals: list[float] = []
        with session(target, replica.database) as query:

            def poll() -> bool:
                newest = query(f"SELECT GREATEST(0, {latest})")
                arrivals.extend([time.monotonic() for marker in sampled[len(arrivals):] if marker <= newest])
                return len(arrivals) == len(sampled)

            wait_until(replica.name, poll)
        return arrivals

    commits = {}
    with ThreadPoolExecutor(len(replicas)) as pool, session(source, DATABASE) as write:
        observed = pool.map(observe, replicas)
        started = time.monotonic() + 0.5
        for no, marker in enumerate(markers):
            time.sleep(max(0, started + no / UPDATES_PER_SECOND - time.monotonic()))
            write(f"UPDATE t{marker % tables} SET v = {marker} WHERE id = 0; SELECT 1")
            commits[marker] = time.monotonic()
        return [[at - commits[marker] for marker, at in zip(sampled, arrivals, strict=True)] for arrivals in observed]


def compare(source: Server, target: Server, replicas: list[Replica], tables: int) -> None:
    source.sql("UPDATE t0 SET v = -1 WHERE id = 0", DATABASE)
    dump = "".join(f"SELECT * FROM t{no} ORDER BY id;" for no in range(tables))
    expected = source.sql(dump, DATABASE)
    for replica in replicas:
        with session(target, replica.database) as query:
            wait_until(replica.name, lambda: query("SELECT v FROM t0 WHERE id = 0") == -1)
        if target.sql(dump, replica.database) != expected:
            raise SystemExit(f"{source.engine}, {replica.name}: the target differs from the source")


def run_engine(engine: type[Server], options: argparse.Namespace, stack: contextlib.ExitStack) -> None:
    home = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="sterna-replication-")))
    home.chmod(0o755)
    servers = []
    for name in ("source", "target"):
        server = engine(home / name, name == "source")
        stack.callback(server.stop)
        create_tables(server, options.tables)
        servers.append(server)
    source, target = servers
    far_source, far_target = (stack.enter_context(Link(server.port, options.latency)).port for server in servers)

    replicas = []
    for side, source_port, target_port in (("target", far_source, target.port), ("source", source.port, far_target)):
        target.renew(f"near_{side}")
        source_url = source.url(DATABASE).replace(f":{source.port}/", f":{source_port}/")
        target_url = target.url(f"near_{side}").replace(f":{target.port}/", f":{target_port}/")
        job = sterna_replica(options.sterna, home, f"Sterna near the {side}", source_url, target_url)
        replicas.append(stack.enter_context(job))
    replicas.insert(0, native_replica(source, target, far_source))

    write_backlog(source, options.tables // 2, options.transactions)
    times = [catch_up(target, replica) for replica in replicas]
    lags = measure_lag(source, target, replicas, options.tables, options.seconds)
    compare(source, target, replicas, options.tables)
    for replica, seconds, lag in zip(replicas, times, lags, strict=True):
        replica.stop()
        p95 = statistics.quantiles(lag, n=20, method="inclusive")[-1]
        print(f"| {source.engine} | {replica.name} | {seconds:.2f} | {seconds / times[0]:.2f} "
              f"| {statistics.median(lag):.3f} | {p95:.3f} |", flush=True)


def main() -> None:
    engines: dict[str, type[Server]] = {"postgres": PostgreSQL, "mariadb": MariaDB}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sterna", required=True, help="the binary to measure")
    parser.add_argument("--latency", type=float, default=20, help="round-trip time between the servers in ms")
    parser.add_argument("--engines", nargs="+", choices=engines, default=list(engines))
    parser.add_argument("--tables", type=int, default=100, help="the backlog changes half of them")
    parser.add_argument("--transactions", type=int, default=20_000, help="size of the backlog")
    parser.add_argument("--seconds", type=float, default=10, help="duration of the lag workload")
    options = parser.parse_args()
    if options.tables < 2 or options.seconds < 1:
        parser.error("at least two tables and one second are required")
    print("| Engine | Replication | Catch-up (s) | Against native | Median lag (s) | p95 lag (s) |")
    print("|---|---|---|---|---|---|", flush=True)
    for name in options.engines:
        with contextlib.ExitStack() as stack:
            run_engine(engines[name], options, stack)


if __name__ == "__main__":
    main()
