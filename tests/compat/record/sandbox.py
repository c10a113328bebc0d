"""The database servers and Sterna processes of a fixture, for recording it and for continuing it.

Stored state contains paths, addresses and server identities, so they must be the same in every run.
The caller provides private mount, network and PID namespaces, and the binary in `$BINARY`. The
fixture's directory then appears at `ROOT`, and all processes end with the script.
"""

import json
import os
import sqlite3
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from pathlib import Path
from typing import Any

ROOT = Path("/run/sterna")
COORDINATORS = {"c1": "127.0.0.1:7401", "c2": "127.0.0.1:7402", "c3": "127.0.0.1:7403"}
ADDRESSES = ",".join(COORDINATORS.values())
# The addresses of the cluster to which the current thread sends commands.
CLUSTER = ContextVar("cluster", default=ADDRESSES)
TIMEOUT_SECONDS = 300
NO_LEADER_EXIT_CODE = 20
MARIADB_OPTIONS = [
    "--no-defaults",
    "--basedir=/usr",
    f"--datadir={ROOT}/mariadb/data",
    "--innodb-log-file-size=8M",
]
MARIADB_CLIENT_OPTIONS = ["--no-defaults", "-uroot", "-h127.0.0.1"]

Json = dict[str, Any]
Process = subprocess.Popen[bytes]


class CommandError(Exception):
    def __init__(self, ran: subprocess.CompletedProcess[str]) -> None:
        super().__init__(f"{ran.args} exited with {ran.returncode}:\n{ran.stdout}{ran.stderr}")
        self.exit_code = ran.returncode


def enter() -> None:
    """Mounts the current directory at `ROOT` and sets up the environment of all later commands."""
    script = f"""
        mount -t tmpfs sterna-test /run
        mkdir {ROOT}
        mount --no-canonicalize --bind . {ROOT}
        ip link set lo up
        chmod 755 {ROOT}
        mkdir -p {ROOT}/logs"""
    run(["sh", "-euc", script])
    os.chdir(ROOT)
    os.environ.update(
        PATH=f"{os.environ['POSTGRES_BIN']}:{os.environ['PATH']}:/usr/sbin",
        STERNA_NO_GOVERNOR="true",
        TMPDIR="/run",
        XDG_STATE_HOME=str(ROOT / "state"),
    )


def run(command: Sequence[str], exit_code: int = 0) -> str:
    """Runs a command and returns its output. Raises an error if it ends with another exit code."""
    ran = subprocess.run(
        command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
    )
    if ran.returncode != exit_code:
        raise CommandError(ran)
    return ran.stdout


def succeeds(command: Sequence[str]) -> bool:
    ran = subprocess.run(command, capture_output=True, timeout=TIMEOUT_SECONDS, check=False)
    return ran.returncode == 0


def spawn(name: str, command: Sequence[str], env: Mapping[str, str] | None = None) -> Process:
    """Starts a process that writes its output to `logs/NAME`."""
    with open(ROOT / "logs" / name, "ab") as log:
        return subprocess.Popen(command, stdout=log, stderr=log, env={**os.environ, **(env or {})})


def until(what: str, is_done: Callable[[], object], interval_seconds: float = 0.3) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not is_done():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting for {what}")
        time.sleep(interval_seconds)


def sterna_command(*args: str) -> list[str]:
    return [os.environ["BINARY"], "-C", CLUSTER.get(), *args]


def sterna(*args: str, exit_code: int = 0) -> str:
    return run(sterna_command(*args), exit_code)


def query(*args: str) -> str:
    """Runs a command that only reads, and repeats it while a busy machine causes elections."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        try:
            return sterna(*args, "-o", "json")
        except CommandError as error:
            if error.exit_code != NO_LEADER_EXIT_CODE or time.monotonic() > deadline:
                raise


def status(job: str) -> Json:
    return json.loads(query("status", "-j", job))


def events(*args: str) -> list[Json]:
    return [json.loads(line) for line in query("events", *args).splitlines()]


def cutover_step(job_status: Json) -> str | None:
    return (job_status.get("cutover") or {}).get("step")


def is_in_sync(job_status: Json) -> bool:
    return job_status["phase"] == "Following" and job_status["follow"]["in_sync"]


def start_coordinator(name: str, *args: str, env: Mapping[str, str] | None = None) -> Process:
    # Dozens of jobs saturate the cores, and members that miss their heartbeats keep holding elections.
    command = ["nice", "-n", "-10"]
    command += sterna_command("coordinator", "--name", name, "--data-dir", name)
    command += ["--listen", COORDINATORS[name], "--join", CLUSTER.get()]
    return spawn(name, [*command, "--bootstrap-expect", "3", *args], env)


def start_single_coordinator(job: str, port: int, faults: str = "") -> Process:
    """Starts the cluster of one job, and directs this thread's commands to it."""
    CLUSTER.set(f"127.0.0.1:{port}")
    command = sterna_command("coordinator", "--name", "c1", "--data-dir", f"clusters/{job}")
    command += ["--listen", CLUSTER.get()]
    coordinator = spawn(f"{job}-coordinator", command, {"STERNA_FAULT": faults})
    wait_for_leader()
    return coordinator


def wait_for_leader() -> None:
    until("a leader", lambda: succeeds(sterna_command("jobs")))


def as_postgres(*command: str) -> list[str]:
    """Returns the command for a user other than root, which PostgreSQL requires."""
    if succeeds(["chown", "-R", "postgres", "postgres"]):
        return ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups", *command]
    # The user namespace of an unprivileged caller has no user but root.
    return ["unshare", "--map-user=1", "--map-group=1", *command]


@contextmanager
def servers() -> Iterator[None]:
    """Runs the servers of `postgres/data` and `mariadb/data`, and shuts them down cleanly."""
    postgres = spawn("postgres", as_postgres("postgres", "-D", "postgres/data"))
    mariadb = spawn(
        "mariadb",
        [
            "mariadbd",
            *MARIADB_OPTIONS,
            "--user=root",
            "--bind-address=127.0.0.1",
            "--socket=/run/mariadb.sock",
            "--pid-file=/run/mariadb.pid",
            "--server-id=1",
            "--log-bin=bin",
            "--binlog-format=ROW",
            "--log-bin-trust-function-creators",
            "--character-set-server=utf8mb4",
            "--innodb-flush-log-at-trx-commit=2",
            "--max-connections=1000",
            "--skip-name-resolve",
        ],
    )
    until("PostgreSQL", lambda: succeeds(["pg_isready", "-h127.0.0.1", "-Upostgres"]))
    until("MariaDB", lambda: succeeds(["mariadb-admin", *MARIADB_CLIENT_OPTIONS, "ping"]))
    yield
    run(as_postgres("pg_ctl", "-D", "postgres/data", "stop"))
    mariadb.terminate()
    exit_codes = [server.wait(TIMEOUT_SECONDS) for server in (postgres, mariadb)]
    assert exit_codes == [0, 0], "a server did not shut down cleanly"


@dataclass(frozen=True)
class Database:
    engine: str
    name: str

    @property
    def url(self) -> str:
        """The URL for Sterna, whose account differs from the application's."""
        return {
            "postgres": f"postgres://sterna@127.0.0.1:5432/{self.name}",
            "mariadb": f"mysql://sterna@127.0.0.1:3306/{self.name}",
            "sqlite": f"sqlite:{ROOT}/sqlite/{self.name}/data.db",
        }[self.engine]

    def sql(self, script: str) -> str:
        """Runs statements as the application. On SQLite, a query must be the only statement."""
        if self.engine == "postgres":
            client = ["psql", "-XAtq", "-h127.0.0.1", "-Upostgres", self.name, "-c"]
            return run([*client, script]).strip()
        if self.engine == "mariadb":
            client = ["mariadb", *MARIADB_CLIENT_OPTIONS, "--default-character-set=utf8mb4", "-N"]
            return run([*client, self.name, "-e", script]).strip()
        with closing(sqlite3.connect(f"sqlite/{self.name}/data.db", TIMEOUT_SECONDS)) as connection:
            if script.startswith("SELECT"):
                return str(connection.execute(script).fetchone()[0])
            connection.executescript(script)
            return ""


@dataclass
class Application:
    """The client of one job's databases. It has the tenants 0 and 1, and writes numbered batches."""

    source: list[Database]
    target: list[Database]
    # The tenants that the job moves.
    tenants: list[int]
    batches: int = 0

    @staticmethod
    def from_json(stored: Json) -> "Application":
        source, target = (
            [Database(**database) for database in stored[side]] for side in ("source", "target")
        )
        return Application(source, target, stored["tenants"], stored["batches"])

    def database(self, side: str, tenant: int) -> Database:
        shards = self.source if side == "source" else self.target
        return shards[tenant % len(shards)]

    def write(self, side: str) -> None:
        """Inserts, updates and deletes rows of each tenant, in tables with and without a key."""
        self.batches += 1
        for tenant in (0, 1) if side == "source" else self.tenants:
            row = 10 * self.batches + tenant
            self.database(side, tenant).sql(f"""
                BEGIN;
                INSERT INTO orders (id, tenant, note) VALUES ({10000 + row}, {tenant}, '{side}');
                UPDATE orders SET note = 'changed on the {side}' WHERE id = {row};
                DELETE FROM orders WHERE id = {row + 2};
                INSERT INTO visits VALUES ({tenant}, 'twice'), ({tenant}, 'twice');
                DELETE FROM visits WHERE page = 'page {row}';
                COMMIT""")

    def has_all_batches(self, side: str) -> bool:
        count = "SELECT count(*) FROM orders WHERE id > 10000 AND tenant = {}"
        counts = (self.database(side, tenant).sql(count.format(tenant)) for tenant in self.tenants)
        return all(found == str(self.batches) for found in counts)
