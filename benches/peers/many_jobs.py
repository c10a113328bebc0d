#!/usr/bin/env python3
"""Runs many CDC jobs and a large copy while the workers scale and all coordinators are replaced.

Two PostgreSQL and two MariaDB servers keep their default limits for connections, WAL senders and
replication slots. The run fails if an application login fails, if an admitted stream falls more
than 15 seconds behind, or if the dumps of a source and its target differ at the end.
"""

import argparse
import contextlib
import dataclasses
import hashlib
import pathlib
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator

import servers
from accounts import (
    Server,
    application_client,
    create_accounts,
    create_database,
    migrator_url,
    session,
)
from raft_cluster import Cluster, wait_for

ROOT = pathlib.Path(__file__).resolve().parents[2]
DELAY_MAX_SECONDS = 15


@dataclasses.dataclass
class Job:
    name: str
    source: Server
    target: Server
    # The commit time of each row that the application inserted. Row n has the key -n.
    commits: list[float] = dataclasses.field(default_factory=list)
    is_streaming: bool = False
    applied: int = 0
    stop: threading.Event = dataclasses.field(default_factory=threading.Event)

    def create(self, rows: int) -> None:
        create_database(self.source, self.name)
        create_database(self.target, self.name)
        numbers = f"generate_series(1, {rows}) seq" if self.source.engine == "postgres" else f"seq_1_to_{rows}"
        with session(self.source, self.name) as query:
            query("CREATE TABLE t (id int PRIMARY KEY, n int, body text);"
                  f"INSERT INTO t SELECT seq, 0, repeat(md5(concat(seq)), 6) FROM {numbers}; SELECT 1")
        self.source.sql("ANALYZE t" if self.source.engine == "postgres" else "ANALYZE TABLE t", self.name)

    def submit(self, cluster: Cluster, options: str) -> None:
        cluster.submit(self.name, migrator_url(self.source, self.name), migrator_url(self.target, self.name), options)

    def write(self) -> None:
        """Commits one transaction per second, and reads the latest one back from the target."""
        with contextlib.ExitStack() as sessions:
            source, target = sessions.enter_context(session(self.source, self.name)), None
            while not self.stop.wait(1):
                if self.is_streaming:
                    target = target or sessions.enter_context(session(self.target, self.name))
                    self.applied = max(0, -int(target("SELECT min(id) FROM t")))
                row = len(self.commits) + 1
                int(source(f"BEGIN; INSERT INTO t VALUES (-{row}, 0, 'new'); UPDATE t SET n = n + 1 WHERE id = 1;"
                           f"DELETE FROM t WHERE id = {row + 1}; COMMIT; SELECT 1"))
                self.commits.append(time.monotonic())

    def delay(self) -> float:
        """Returns the age of the oldest transaction that has not been seen on the target."""
        return time.monotonic() - min(self.commits[self.applied:], default=time.monotonic())

    def is_equal(self) -> bool:
        def digest(server: Server) -> bytes:
            return hashlib.sha256(server.sql("SELECT * FROM t ORDER BY id", self.name).encode()).digest()
        return digest(self.source) == digest(self.target)


class Application:
    """Writes to every source, logs in to every server, and records the largest replication delay."""

    def __init__(self, hosts: dict[str, Server], jobs: list[Job]) -> None:
        self.hosts, self.jobs = hosts, jobs
        self.errors: list[str] = []
        self.logins = 0
        self.peak_connections = dict.fromkeys(hosts, 0)
        self.delay = 0.0
        self.stop = threading.Event()
        threading.excepthook = lambda failure: self.errors.append(repr(failure.exc_value))
        self.writers = {job.name: threading.Thread(target=job.write, daemon=True) for job in jobs}
        self.monitors = [threading.Thread(target=each, daemon=True) for each in (self.log_in, self.sample_delay)]
        for thread in (*self.writers.values(), *self.monitors):
            thread.start()

    def log_in(self) -> None:
        while not self.stop.wait(0.5):
            for name, server in self.hosts.items():
                count = ("SELECT sum(numbackends) FROM pg_stat_database" if server.engine == "postgres"
                         else "SHOW GLOBAL STATUS LIKE 'Threads_connected'")
                client = application_client(server, "job_login")
                done = subprocess.run(client, input=count, capture_output=True, text=True, check=False)
                self.logins += 1
                if done.returncode == 0:
                    self.peak_connections[name] = max(self.peak_connections[name], int(done.stdout.split()[-1]))
                else:
                    self.errors.append(f"a login to {name} failed: {done.stderr.strip()}")

    def streams(self) -> list[Job]:
        return [job for job in self.jobs if job.is_streaming]

    def sample_delay(self) -> None:
        while not self.stop.wait(0.1):
            self.delay = max([self.delay, *(job.delay() for job in self.streams())])

    def wait_replicated(self) -> None:
        """Waits until every stream has applied twenty more transactions."""
        goals = [(job, len(job.commits) + 20) for job in self.streams()]
        wait_for("the streams", lambda: all(job.applied >= goal for job, goal in goals))

    @contextlib.contextmanager
    def step(self, name: str) -> Iterator[None]:
        self.delay = 0
        yield
        self.wait_replicated()
        print(f"{name}: largest delay {self.delay:.1f} s", flush=True)
        if self.delay > DELAY_MAX_SECONDS:
            self.errors.append(f"{name}: a stream was {self.delay:.1f} s behind")


def wait_for_admission(cluster: Cluster, jobs: list[Job]) -> None:
    """Waits until every job either replicates or is queued."""
    def is_settled(job: Job) -> bool:
        status = cluster.status(job.name)
        job.is_streaming = status["phase"] == "Following"
        return job.is_streaming or "queued" in status
    wait_for("admission", lambda: all(job.is_streaming or is_settled(job) for job in jobs))


def change_cluster(cluster: Cluster, application: Application) -> None:
    with application.step("no change"):
        pass
    with application.step("2 to 8 workers"):
        cluster.start_workers(*range(3, 9))
    for number in (1, 2, 3):
        with application.step(f"replace coordinator {number}"):
            cluster.replace_coordinator(f"c{number}", f"c{number + 3}")
    with application.step("kill the leader"):
        cluster.stop(signal.SIGKILL, cluster.leader())
    with application.step("kill a worker"):
        cluster.stop(signal.SIGKILL, "w1")
    with application.step("7 to 2 workers"):
        cluster.stop(signal.SIGTERM, *(f"w{number}" for number in range(2, 7)))


def migrate(cluster: Cluster, application: Application, copy: Job, rows: int) -> None:
    cluster.start_workers(1, 2)
    # The rate limit makes the copy outlast all changes to the cluster.
    copy.submit(cluster, f'throttle.max_rate.rows = "{rows // 900}/s"')
    cluster.wait_phase(copy.name, "Copying")
    for job in application.jobs:
        job.submit(cluster, 'follow.mode = "live"')
    for _ in range(2):
        wait_for_admission(cluster, application.jobs)
        application.wait_replicated()
    print(f"{len(application.streams())} of {len(application.jobs)} CDC jobs admitted", flush=True)
    change_cluster(cluster, application)
    if cluster.status(copy.name)["phase"] != "Copying":
        raise SystemExit("the copy ended before the changes to the cluster")
    cluster.run("set", "-j", copy.name, "--unset", "throttle.max_rate")
    with application.step("finish the copy at full speed"):
        cluster.wait_phase(copy.name, "Completed")
    # Completing the admitted jobs lets the queued ones start.
    for job in sorted(application.jobs, key=lambda job: not job.is_streaming):
        cluster.wait_phase(job.name, "Following")
        job.stop.set()
        application.writers[job.name].join()
        cluster.run("complete", "-j", job.name, "--yes")
    for job in (copy, *application.jobs):
        cluster.wait_phase(job.name, "Completed")
        if not job.is_equal():
            application.errors.append(f"{job.name}: the source and the target differ")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--postgres", type=int, default=12, help="CDC jobs between the PostgreSQL servers")
    parser.add_argument("--mariadb", type=int, default=18, help="CDC jobs between the MariaDB servers")
    parser.add_argument("--rows", type=int, default=2_000_000, help="rows of the large copy")
    parser.add_argument("--slots", type=int, default=16, help="slots of each worker")
    parser.add_argument("--dir", type=pathlib.Path, help="keep the data and logs in this new directory")
    parser.add_argument("--sterna", type=pathlib.Path, default=ROOT / "target/release/sterna")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with contextlib.ExitStack() as cleanup:
        folder = options.dir or pathlib.Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="sterna-jobs-")))
        folder.mkdir(exist_ok=True)
        folder.chmod(0o755)
        hosts: dict[str, Server] = {}
        jobs: list[Job] = []
        for engine, count in ((servers.PostgreSQL, options.postgres), (servers.MariaDB, options.mariadb)):
            names = [f"{engine.engine}-{side}" for side in ("source", "target")]
            for name in names:
                hosts[name] = engine(folder / name, name == names[0])
                cleanup.callback(hosts[name].stop)
                create_accounts(hosts[name])
            jobs += [Job(f"job{len(jobs) + n}", hosts[names[0]], hosts[names[1]]) for n in range(count)]
        for job in jobs:
            job.create(rows=1_000)
        copy = Job("copy", hosts["postgres-source"], hosts["postgres-target"])
        copy.create(options.rows)
        cluster = Cluster(options.sterna, folder, options.slots)
        cleanup.callback(lambda: cluster.stop(signal.SIGKILL, *cluster.processes))
        cluster.bootstrap()
        application = Application(hosts, jobs)
        try:
            migrate(cluster, application, copy, options.rows)
        finally:
            application.stop.set()
            for monitor in application.monitors:
                monitor.join()
            print(f"{application.logins} logins; peak connections: {application.peak_connections}")
            print(*application.errors[:20], sep="\n")
        if application.errors:
            raise SystemExit(f"{len(application.errors)} errors")
        print(f"no login failed, and all {len(jobs) + 1} jobs ended equal")


if __name__ == "__main__":
    main()
