#!/usr/bin/env python3
"""Measures how Sterna scales with tables, workers and data size, and how automatic throttling
behaves beside a light load. Each study prints a Markdown table. See README.md."""

import argparse
import contextlib
import dataclasses
import os
import pathlib
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator

import servers
import sets
from link import Link
from local_cluster import JOB, Cluster, peak_mib, wait_until

ROOT = pathlib.Path(__file__).resolve().parents[2]
DATABASE = "bench"
SLOTS = 4
NO_GOVERNOR = "[throttle]\ngovernor = false\n"


@dataclasses.dataclass
class Bench:
    sterna: pathlib.Path
    folder: pathlib.Path
    source: servers.PostgreSQL | servers.MariaDB
    target: servers.PostgreSQL | servers.MariaDB

    def urls(self, source_port: int | None = None, target_port: int | None = None) -> tuple[str, str]:
        source, target = (server.url(DATABASE).replace(f":{server.port}/", f":{port or server.port}/")
                          for server, port in ((self.source, source_port), (self.target, target_port)))
        return source, target

    @contextlib.contextmanager
    def application(self, rate: Callable[[], int], statement: Callable[[], str]) -> Iterator[None]:
        """Sends statements to the source at a rate per second that is drawn anew each second."""
        stop = threading.Event()

        def send() -> None:
            assert client.stdin
            while not stop.is_set():
                count = rate() // 10
                for _ in range(10):
                    print(*(f"{statement()};" for _ in range(count)), sep="\n", file=client.stdin, flush=True)
                    stop.wait(0.1)

        command = self.source.client(DATABASE)
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True) as client:
            sender = threading.Thread(target=send)
            sender.start()
            try:
                yield
            finally:
                stop.set()
                sender.join()
        if client.returncode != 0:
            raise SystemExit("the application's statements failed")


def print_row(*cells: object) -> None:
    print("|", " | ".join(f"{cell:.1f}" if isinstance(cell, float) else str(cell) for cell in cells), "|", flush=True)


def print_header(*titles: str) -> None:
    print_row(*titles)
    print_row(*["---"] * len(titles))


def tables(bench: Bench, counts: list[int]) -> None:
    """Clones tables of 20 columns, one index and one row."""
    print_header("Tables", "Seconds", "CPU seconds", "Peak MiB")
    columns = "".join(f", column_{n} INT" for n in range(1, 20))
    for count in counts or [300, 3_000, 20_000]:
        for server in (bench.source, bench.target):
            server.renew(DATABASE)
        bench.source.sql("".join(f"BEGIN; CREATE TABLE t{n} (id INT PRIMARY KEY{columns}); CREATE INDEX i{n} ON t{n} "
                                 f"(column_1); INSERT INTO t{n} (id) VALUES (1); COMMIT;\n" for n in range(count)), DATABASE)
        started = time.monotonic()
        command = [str(bench.sterna), "clone", *bench.urls(), "--progress", "none", "--state-dir", f"{bench.folder}/{count}"]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as clone:
            _, status, usage = os.wait4(clone.pid, 0)
        if status != 0:
            raise SystemExit(f"the clone of {count} tables failed")
        print_row(count, time.monotonic() - started, usage.ru_utime + usage.ru_stime, usage.ru_maxrss // 1024)


def workers(bench: Bench, counts: list[int]) -> None:
    """Copies 400 MB from a source that sends 0.25 MB/s per connection."""
    print_header("Workers", "Seconds")
    sets.make(bench.source, DATABASE, sets.sbtest(bench.source.engine, 0.4))
    for count in counts or [16, 1]:
        bench.target.renew(DATABASE)
        with Link(bench.source.port, 0, 0.25) as link, Cluster(bench.sterna, bench.folder) as cluster:
            cluster.add_workers(count, SLOTS)
            wait_until(lambda: cluster.run("node", "list", "-o", "json").count('"slots"') >= len(cluster.workers))
            started = time.monotonic()
            cluster.apply(*bench.urls(link.port), "Completed")
            print_row(count, time.monotonic() - started)


def distant_copy_rate(bench: Bench, reads_per_second: tuple[int, int], sections: str, seconds: list[int]) -> int:
    """Returns the rows per second that a copy loads between two of its seconds, beside point reads."""
    start, end = seconds or [40, 60]
    bench.target.renew(DATABASE)
    reads = bench.application(lambda: random.randint(*reads_per_second),
                              lambda: f"SELECT k FROM sbtest1 WHERE id = {random.randrange(100_000)}")
    with (Link(bench.source.port, 20, 1, jitter_ms=4) as source, Link(bench.target.port, 20, 1, jitter_ms=4) as target,
          reads, Cluster(bench.sterna, bench.folder) as cluster):
        cluster.add_workers(1, SLOTS)
        cluster.apply(*bench.urls(source.port, target.port), "Copying", sections)
        time.sleep(start)
        before = cluster.rows()
        time.sleep(end - start)
        rows = cluster.rows() - before
        cluster.run("cancel", "-j", JOB)
        wait_until(lambda: cluster.status()["phase"].lower() == "cancelled")
    return rows // (end - start)


def throttle(bench: Bench, seconds: list[int]) -> None:
    """Measures copy speed beside a light load. Both servers are 20 ms away, at 1 MB/s per connection."""
    print_header("Automatic throttling", "Reads per second", "Rows per second", "Ratio")
    sets.make(bench.source, DATABASE, sets.sbtest(bench.source.engine, 0.4))
    unthrottled = distant_copy_rate(bench, (100, 100), NO_GOVERNOR, seconds)
    print_row("off", 100, unthrottled, "")
    for name, reads in (("100", (100, 100)), ("250 to 750", (250, 750))):
        rate = distant_copy_rate(bench, reads, "", seconds)
        print_row("on", name, rate, f"{rate / unthrottled:.2f}")


def random_write(rows: int) -> str:
    n, new = random.randrange(rows), rows + random.getrandbits(48)
    return random.choice([
        f"UPDATE keyed SET n = n + 1 WHERE id = md5('{n}')",
        f"INSERT INTO keyed VALUES (md5('{new}'), {new}, 'new')",
        f"DELETE FROM keyed WHERE id = md5('{n}')",
        f"UPDATE keyless SET id = 'changed' WHERE n = {n}",
        f"INSERT INTO keyless VALUES ('twice', {new}, 'new'), ('twice', {new}, 'new')",
        f"DELETE FROM keyless WHERE n = {n}",
    ])


def migrate_under_faults(bench: Bench, megabytes: int) -> None:
    rows = megabytes * 500
    for server in (bench.source, bench.target):
        server.renew(DATABASE)
    series = f"SELECT md5(n::text) id, n, repeat(md5(n::text), 30) body FROM generate_series(1::bigint, {rows}) n"
    bench.source.sql(f"CREATE TABLE keyed AS {series}; ALTER TABLE keyed ADD PRIMARY KEY (id); CREATE TABLE keyless AS "
                     f"{series}; CREATE INDEX ON keyless (n); ALTER TABLE keyless REPLICA IDENTITY FULL; ANALYZE", DATABASE)
    with Cluster(bench.sterna, bench.folder) as cluster:
        cluster.add_workers(2, slots=2)
        started = time.monotonic()
        with bench.application(lambda: 100, lambda: random_write(rows)):
            cluster.apply(*bench.urls(), "Copying", f'{NO_GOVERNOR}[follow]\nmode = "live"\n')
            for step in range(1, 7):
                while cluster.rows() < 2 * rows * step / 8:
                    time.sleep(0.25)
                if step % 2:
                    cluster.add_workers(1, slots=2)
                else:
                    cluster.kill_oldest_worker()
            wait_until(lambda: cluster.status()["phase"].lower() == "following")
        copied = time.monotonic()
        cluster.run("complete", "-j", JOB)
        wait_until(lambda: cluster.status()["phase"].lower() == "completed")
        result = (copied - started, time.monotonic() - copied, cluster.worker_peak_mib(), peak_mib(cluster.coordinator))
    sums = "".join(f"SELECT count(*), sum(hashtextextended(concat_ws(',', id, n, body), 0)) FROM {table};"
                   for table in ("keyed", "keyless"))
    if bench.source.sql(sums, DATABASE) != bench.target.sql(sums, DATABASE):
        raise SystemExit("source and target differ")
    print_row(megabytes, *result)


def size(bench: Bench, megabytes: list[int]) -> None:
    """Migrates a text-keyed and a keyless table under writes, while three workers join and three are killed."""
    if bench.source.engine != "postgres":
        raise SystemExit("this study supports only PostgreSQL")
    print_header("MB", "Seconds until CDC", "Seconds to verify", "Worker peak MiB", "Coordinator peak MiB")
    for each in megabytes or [1_000, 10_000]:
        migrate_under_faults(bench, each)


def main() -> None:
    studies: dict[str, Callable[[Bench, list[int]], None]] = {
        "tables": tables, "workers": workers, "throttle": throttle, "size": size}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("study", choices=studies)
    parser.add_argument("values", type=int, nargs="*",
                        help="numbers of tables or workers, megabytes, or the first and last second to measure")
    parser.add_argument("--engine", choices=["postgres", "mariadb"], default="postgres")
    parser.add_argument("--sterna", type=pathlib.Path, default=ROOT / "target/release/sterna")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    engine = servers.PostgreSQL if options.engine == "postgres" else servers.MariaDB
    with contextlib.ExitStack() as cleanup:
        folder = pathlib.Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="sterna-scale-")))
        folder.chmod(0o755)
        source = engine(folder / "source", True)
        cleanup.callback(source.stop)
        target = engine(folder / "target", False)
        cleanup.callback(target.stop)
        studies[options.study](Bench(options.sterna, folder, source, target), options.values)


if __name__ == "__main__":
    main()
