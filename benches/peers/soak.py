#!/usr/bin/env python3
"""Runs a TLS cluster for hours under CDC, schema changes, backups, kills, cutovers and failbacks.

One job runs between two PostgreSQL servers, and one between two MariaDB servers. Each cycle spreads
the same steps over --switch-seconds and ends with a switch. Coordinator c1 and worker w1 are never
killed, so that their leaks accumulate.

The run fails if an acknowledged transaction is lost, if the dumps of the two sides and of the
restored backup differ, or if a resource grows by more than its tolerance in resource_usage.py.
The coordinators grow until they keep 100 ended jobs, so the run begins with cycles without pauses
that fill this history. The next cycle is the first with kills, which move all streams to w1.
Growth is measured from the following pair of cycles to the last pair.
"""

import argparse
import collections
import contextlib
import csv
import dataclasses
import difflib
import itertools
import json
import pathlib
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from typing import Self

import servers
from accounts import Server, create_accounts, create_database, migrator_url, session
from raft_cluster import Cluster, wait_for
from resource_usage import Sample, report_growth, take_sample

ROOT = pathlib.Path(__file__).resolve().parents[2]
TRANSACTION_INTERVAL_SECONDS = 0.1
SAMPLE_INTERVAL_SECONDS = 5
# A killed process stays down for long enough that the others take over its work.
OUTAGE_SECONDS = 8
SWITCH_ATTEMPTS_MAX = 12
# ENDED_JOBS_MAX, plus the jobs that are still running.
JOBS_TO_FILL_HISTORY = 110
EVENT_ROWS = 1_000
TOTAL_ROWS = 100
RESTORED_DATABASE = "job_restored"


def log(message: str) -> None:
    print(time.strftime("%H:%M:%S"), message, flush=True)


def numbers(server: Server, count: int) -> str:
    """Returns a table expression with the column `seq`, from 1 to `count`."""
    return f"generate_series(1, {count}) seq" if server.engine == "postgres" else f"seq_1_to_{count}"


def transaction(number: int) -> str:
    """Returns a transaction that is safe to retry, and whose loss leaves a total too small forever."""
    return (f"BEGIN; DELETE FROM events WHERE id IN ({number}, {number - EVENT_ROWS});"
            f"INSERT INTO events (id, body) VALUES ({number}, repeat(md5('{number}'), 6));"
            f"UPDATE totals SET total = total + {number}, latest = {number} "
            f"WHERE id = {number % TOTAL_ROWS + 1} AND latest < {number}; COMMIT; SELECT 1")


def dump(server: Server, database: str) -> list[str]:
    """Returns the sorted lines of the application's definitions and rows."""
    if isinstance(server, servers.PostgreSQL):
        command = [str(server.bin / "pg_dump"), "--schema=public", "--no-owner", "--no-privileges", "--column-inserts",
                   server.url(database)]
    else:
        command = ["mariadb-dump", *server.client()[1:], "--compact", "--skip-extended-insert", database]
    lines = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines()
    # pg_dump writes a random key into its \restrict commands.
    return sorted(line for line in lines if not line.startswith("\\"))


@dataclasses.dataclass
class Job:
    """A CDC job and its application. The job and both databases have the same name."""

    name: str
    source: Server
    target: Server
    active: Server
    # The transactions from 1 to this number have been acknowledged.
    acknowledged: int = 0
    stop: threading.Event = dataclasses.field(default_factory=threading.Event)

    @property
    def inactive(self) -> Server:
        return self.target if self.active is self.source else self.source

    def execute(self, server: Server, sql: str) -> None:
        with session(server, self.name) as query:
            if not query(f"{sql}; SELECT 1"):
                raise SystemExit(f"{self.name}: the application could not run {sql}")

    def create(self) -> None:
        create_database(self.source, self.name)
        create_database(self.target, self.name)
        self.execute(self.source, "CREATE TABLE events (id int PRIMARY KEY, body text);"
                                  "CREATE TABLE totals (id int PRIMARY KEY, total bigint, latest int);"
                                  f"INSERT INTO totals SELECT seq, 0, 0 FROM {numbers(self.source, TOTAL_ROWS)}")

    def write(self) -> None:
        """Commits transactions until `stop` is set. After an error, reconnects to the active side and retries."""
        with open(self.source.home.parent / f"{self.name}-application.log", "a") as errors:
            while True:
                with contextlib.suppress(BrokenPipeError), session(self.active, self.name, errors) as query:
                    while query(transaction(self.acknowledged + 1)):
                        self.acknowledged += 1
                        if self.stop.wait(TRANSACTION_INTERVAL_SECONDS):
                            return
                time.sleep(0.5)

    def has_replicated(self, number: int) -> bool:
        return int(self.inactive.sql("SELECT max(latest) FROM totals", self.name)) >= number

    def has_all_transactions(self, server: Server) -> bool:
        totals = [int(total) for total in server.sql("SELECT total FROM totals ORDER BY id", self.name).split()]
        return totals == [sum(range(row, self.acknowledged + 1, TOTAL_ROWS)) for row in range(TOTAL_ROWS)]

    def schema_changes(self, wait_replicated: Callable[[Self], None]) -> Iterator[str]:
        """Runs the next change on each iteration. Names are never reused, so that stale entries accumulate."""
        for number in itertools.count(1):
            column, index, table = f"column_{number}", f"index_{number}", f"table_{number}"
            for sql in (
                f"ALTER TABLE events ADD COLUMN {column} int DEFAULT {number}",
                f"CREATE TABLE {table} (id int PRIMARY KEY); INSERT INTO {table} SELECT seq FROM {numbers(self.source, 100)}",
                f"CREATE INDEX {index} ON events ({column})",
                f"DROP INDEX {index}" + (" ON events" if self.source.engine == "mariadb" else ""),
                f"ALTER TABLE events DROP COLUMN {column}",
            ):
                self.execute(self.active, sql)
                yield sql.split(";")[0]
            self.execute(self.active, f"DROP TABLE {table}")
            # Sterna leaves a dropped table on the inactive side.
            wait_replicated(self)
            self.execute(self.inactive, f"DROP TABLE IF EXISTS {table}")
            yield f"DROP TABLE {table}"


class Soak:
    def __init__(self, cluster: Cluster, jobs: list[Job], cycle_seconds: int) -> None:
        self.cluster, self.jobs, self.cycle_seconds = cluster, jobs, cycle_seconds
        self.archives = cluster.folder / "archives"
        self.schema_changes = {job.name: job.schema_changes(self.wait_replicated) for job in jobs}
        self.writers = [threading.Thread(target=job.write, daemon=True) for job in jobs]
        self.counts: collections.Counter[str] = collections.Counter()
        self.errors: list[str] = []
        # The samples of each cycle so far.
        self.samples: list[list[Sample]] = []
        self.stop_sampling = threading.Event()
        threading.excepthook = lambda failure: self.fail(repr(failure.exc_value))

    def record(self, event: str, detail: str) -> None:
        self.counts[event] += 1
        log(f"{event}: {detail}")

    def fail(self, message: str) -> None:
        self.errors.append(message)
        log(f"ERROR: {message}")

    def archive(self, name: str) -> str:
        return (self.archives / name).as_uri()

    def start(self) -> None:
        self.archives.mkdir()
        databases = [migrator_url(side, job.name) for job in self.jobs for side in (job.source, job.target)]
        self.cluster.enable_tls([*(f"database {url}" for url in databases), f"directory {self.archives}"])
        self.cluster.bootstrap()
        self.cluster.start_workers(1, 2)
        for job, writer in zip(self.jobs, self.writers, strict=True):
            writer.start()
            # On PostgreSQL, the application must own the target's tables to alter them.
            grants = "grants = true" if job.source.engine == "postgres" else ""
            self.cluster.submit(job.name, migrator_url(job.source, job.name), migrator_url(job.target, job.name),
                                f'follow.mode = "live"\nfollow.drift = "apply"\n{grants}', "--wait-for", "Following")

    def sample(self) -> None:
        databases = [(side, job.name) for job in self.jobs for side in (job.source, job.target)]
        with open(self.cluster.folder / "samples.csv", "w", buffering=1) as file:
            while not self.stop_sampling.wait(SAMPLE_INTERVAL_SECONDS):
                # A sample without one of the five processes would lower its mean.
                if len(self.cluster.processes) == 5 and (sample := take_sample(self.cluster, databases)):
                    self.samples[-1].append(sample)
                    csv.writer(file).writerows((time.strftime("%H:%M:%S"), len(self.samples), metric.name, value)
                                               for metric, value in sample.items())

    def wait_replicated(self, job: Job) -> None:
        """Waits until the inactive side has a transaction that begins after this call."""
        goal = job.acknowledged + 2
        wait_for(f"{job.name} to replicate", lambda: bool(self.cluster.status(job.name)) and job.has_replicated(goal))

    def change_schemas(self) -> None:
        for job in self.jobs:
            self.wait_replicated(job)
            self.record("schema changes", f"{job.active.home.name}: {next(self.schema_changes[job.name])}")

    def back_up(self) -> None:
        """Continues the chain of each source. Only `backup create` can do that, and it does not use the cluster."""
        for job in self.jobs:
            archive = self.archive(job.name)
            done = self.cluster.attempt("backup", "create", migrator_url(job.source, job.name), archive,
                                        "--full-every", f"{self.cycle_seconds * 3 // 2}s", "--no-dashboard")
            if done.returncode != 0:
                self.fail(f"{job.name}: the backup failed:\n{done.stdout}{done.stderr}")
                continue
            self.cluster.run("backup", "prune", archive, "--keep-last", "3")
            self.record("scheduled backups", job.name)

    def back_up_on_cluster(self) -> None:
        for job in self.jobs:
            name = f"{job.name}-full"
            self.cluster.submit(name, migrator_url(job.source, job.name), self.archive(name), "",
                                "--again", "--wait-for", "Completed")
            self.cluster.run("backup", "prune", self.archive(name), "--keep-last", "1")
            self.record("full backups on the cluster", job.name)

    def kill_worker(self) -> None:
        self.record("worker kills", "w2")
        self.cluster.stop(signal.SIGKILL, "w2")
        time.sleep(OUTAGE_SECONDS)
        self.cluster.start_workers(2)

    def kill_coordinator(self) -> None:
        """Kills the leader in two of three cycles, and otherwise a follower. Between kills, c1 leads."""
        victim = ("c2", "c3")[len(self.samples) % 2]
        kills_leader = len(self.samples) % 3 != 0
        self.transfer_leadership(victim if kills_leader else "c1")
        self.record("leader kills" if kills_leader else "follower kills", victim)
        self.cluster.stop(signal.SIGKILL, victim)
        time.sleep(OUTAGE_SECONDS)
        self.cluster.start_coordinator(victim, expected=3)
        self.transfer_leadership("c1")

    def transfer_leadership(self, name: str) -> None:
        wait_for(f"{name} to lead", lambda: self.cluster.leader() == name
                 or self.cluster.attempt("operator", "raft", "transfer-leader", "--to", name).returncode == 0)

    def verify(self) -> None:
        for job in self.jobs:
            done = self.cluster.attempt("verify", "-j", job.name, "-o", "json")
            counts = json.loads(done.stdout).get("counts")
            self.record("verifications", f"{job.name}: exit status {done.returncode}")
            # The schemas may differ, because Sterna looks for new tables only once a minute.
            if not counts or counts["missing"] or counts["extra"] or counts["different"]:
                self.fail(f"{job.name}: the verification failed:\n{done.stdout}{done.stderr}")

    def switch(self) -> None:
        for job in self.jobs:
            command, goal = ("cutover", "target") if job.active is job.source else ("reverse", "source")
            for _ in range(SWITCH_ATTEMPTS_MAX):
                done = self.cluster.attempt(command, "-j", job.name, "--yes", "--wait")
                if done.returncode == 0 or self.cluster.status(job.name)["authority"] == goal:
                    break
                # Sterna refuses a switch while it copies a new table, for example.
                self.record("refused switches", f"{job.name}:\n{done.stdout}{done.stderr}")
                time.sleep(10)
            else:
                raise SystemExit(f"{job.name}: sterna {command} failed {SWITCH_ATTEMPTS_MAX} times")
            job.active = job.inactive
            self.record("switches", f"{job.name}: {job.active.home.name} is active")

    def fill_job_history(self) -> None:
        """Runs the steps that create jobs, so that the history has the same mix as it will have later."""
        # The backup follows the switch, because a table that replication creates meanwhile would fail it.
        steps: list[Callable[[], None]] = [self.back_up_on_cluster, *[self.change_schemas] * 4, self.verify, self.switch]
        newest = 0
        while newest < JOBS_TO_FILL_HISTORY:
            for step in steps:
                step()
            newest = self.cluster.status(f"{self.jobs[-1].name}-full")["id"]
            log(f"the cluster has run {newest} jobs")

    def run_cycles(self, seconds: float) -> None:
        # Four of the six schema changes fit into a cycle, so each of them happens on both sides.
        steps: list[Callable[[], None]] = [
            self.change_schemas, self.kill_worker, self.back_up, self.change_schemas, self.kill_coordinator,
            self.change_schemas, self.back_up_on_cluster, self.change_schemas, self.back_up, self.verify, self.switch]
        start = time.monotonic()
        # On a slow machine the steps run late, and fewer cycles fit.
        while not self.samples or time.monotonic() + self.cycle_seconds / 2 < start + seconds:
            cycle = len(self.samples)
            self.samples.append([])
            for position, step in enumerate(steps, 1):
                time.sleep(max(0, start + (cycle + position / len(steps)) * self.cycle_seconds - time.monotonic()))
                step()
                for name, process in self.cluster.processes.items():
                    if process.poll() is not None:
                        raise SystemExit(f"{name} exited with status {process.returncode}")

    def check_growth(self) -> None:
        if len(self.samples) < 5:
            log("fewer than five cycles: growth is not checked")
            return
        early, late = (list(itertools.chain(*pair)) for pair in (self.samples[1:3], self.samples[-2:]))
        self.errors += [f"{name} grew" for name in report_growth(early, late)]

    def check_data(self, job: Job, writer: threading.Thread) -> None:
        self.wait_replicated(job)
        job.stop.set()
        wait_for(f"the application of {job.name} to stop", lambda: not writer.is_alive())
        wait_for(f"{job.name} to replicate", lambda: job.has_replicated(job.acknowledged))
        self.counts["acknowledged transactions"] += job.acknowledged
        for side in (job.source, job.target):
            if not job.has_all_transactions(side):
                self.fail(f"{side.home.name} lost an acknowledged transaction")
        self.cluster.run("complete", "-j", job.name, "--yes", "--lift")
        self.cluster.wait_phase(job.name, "Completed")
        self.compare_dumps(job, job.target, job.name)

    def check_restore(self, job: Job) -> None:
        create_database(job.target, RESTORED_DATABASE)
        self.cluster.run("restore", self.archive(job.name), migrator_url(job.target, RESTORED_DATABASE), "--no-dashboard")
        self.compare_dumps(job, job.target, RESTORED_DATABASE)

    def compare_dumps(self, job: Job, server: Server, database: str) -> None:
        differences = list(difflib.unified_diff(dump(job.source, job.name), dump(server, database), n=0, lineterm=""))
        if differences:
            self.fail("\n".join([f"{database} on {server.home.name} differs from the source", *differences[:20]]))

    def run(self, seconds: float) -> None:
        deadline = time.monotonic() + seconds
        self.start()
        self.fill_job_history()
        sampler = threading.Thread(target=self.sample, daemon=True)
        sampler.start()
        try:
            self.run_cycles(deadline - time.monotonic())
        finally:
            self.stop_sampling.set()
            sampler.join()
            self.check_growth()
        for job, writer in zip(self.jobs, self.writers, strict=True):
            self.check_data(job, writer)
        self.back_up()
        for job in self.jobs:
            self.check_restore(job)


def start_servers(folder: pathlib.Path, cleanup: contextlib.ExitStack) -> list[Job]:
    """Starts two servers of each engine, with the settings and privileges that failback needs."""
    jobs = []
    for engine in (servers.PostgreSQL, servers.MariaDB):
        sides: list[Server] = []
        for server_id, side in enumerate(("source", "target"), 1):
            options = [] if engine is servers.PostgreSQL else [
                f"--server-id={server_id}", "--log-bin-trust-function-creators", "--innodb-log-file-size=64M"]
            server = engine(folder / f"{engine.engine}-{side}", True, *options)
            cleanup.callback(server.stop)
            create_accounts(server)
            if engine is servers.PostgreSQL:
                server.sql("ALTER ROLE migrator CREATEROLE")
            sides.append(server)
        jobs.append(Job(f"job_{engine.engine}", source=sides[0], target=sides[1], active=sides[0]))
        jobs[-1].create()
    return jobs


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=120, help="duration, rounded to whole cycles")
    parser.add_argument("--switch-seconds", type=int, default=600, help="duration of a cycle")
    parser.add_argument("--snapshot-every", type=int, default=200,
                        help="Raft entries between snapshots; with Sterna's default, the log grows for hours")
    parser.add_argument("--dir", type=pathlib.Path, help="keep the data, logs and samples.csv in this new directory")
    parser.add_argument("--sterna", type=pathlib.Path, default=ROOT / "target/release/sterna")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with contextlib.ExitStack() as cleanup:
        folder = options.dir or pathlib.Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="sterna-soak-")))
        folder.mkdir(exist_ok=True)
        folder.chmod(0o755)
        jobs = start_servers(folder.resolve(), cleanup)
        cluster = Cluster(options.sterna, folder.resolve(), slots=4, snapshot_every=options.snapshot_every)
        cleanup.callback(lambda: cluster.stop(signal.SIGKILL, *cluster.processes))
        soak = Soak(cluster, jobs, options.switch_seconds)
        try:
            soak.run(options.minutes * 60)
        finally:
            print("", *(f"{count} {event}" for event, count in soak.counts.items()), *soak.errors, sep="\n")
        if soak.errors:
            raise SystemExit(f"{len(soak.errors)} errors")
        print("no transaction was lost, and all dumps are equal")


if __name__ == "__main__":
    main()
