"""A Sterna cluster on 127.0.0.1 with three coordinators, whose processes can be killed and replaced."""

import json
import os
import pathlib
import signal
import subprocess
import time
from collections.abc import Callable
from typing import Any

import servers

WAIT_MAX_SECONDS = 600
EXIT_CLUSTER_UNAVAILABLE = 20


def wait_for(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + WAIT_MAX_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit(f"timed out waiting for {what}")
        time.sleep(1)


class Cluster:
    """Each process, and the `client`, has the state directory `folder/NAME`. Processes log to `folder/NAME.log`."""

    def __init__(self, sterna: pathlib.Path, folder: pathlib.Path, slots: int, snapshot_every: int = 5_000) -> None:
        self.sterna, self.folder, self.slots, self.snapshot_every = sterna, folder, slots, snapshot_every
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.coordinators = {name: f"127.0.0.1:{servers.free_port()}" for name in ("c1", "c2", "c3")}
        self.tls_dir: pathlib.Path | None = None

    def enable_tls(self, worker_policy: list[str]) -> None:
        """Makes all later processes and commands use mutual TLS."""
        self.tls_dir = self.folder / "pki"
        self.run("tls", "init")
        (self.tls_dir / "worker.policy").write_text("\n".join(worker_policy) + "\n")

    def bootstrap(self) -> None:
        for name in self.coordinators:
            self.start_coordinator(name, expected=3)

    def addresses(self) -> str:
        return ",".join(self.coordinators.values())

    def environment(self, name: str) -> dict[str, str]:
        tls = {"STERNA_TLS_DIR": str(self.tls_dir)} if self.tls_dir else {}
        return {**os.environ, **tls, "XDG_STATE_HOME": str(self.folder / name)}

    def start(self, name: str, *arguments: str) -> None:
        with open(self.folder / f"{name}.log", "ab") as log:
            command = [str(self.sterna), *arguments, "--name", name, "--join", self.addresses()]
            self.processes[name] = subprocess.Popen(command, stdout=log, stderr=log, env=self.environment(name))

    def start_coordinator(self, name: str, expected: int) -> None:
        log = self.folder / f"{name}.log"
        offset = log.stat().st_size if log.exists() else 0
        self.start(name, "coordinator", "--listen", self.coordinators[name], "--bootstrap-expect", str(expected),
                   "--data-dir", str(self.folder / name), "--snapshot-every", str(self.snapshot_every))
        wait_for(name, lambda: b"listening" in log.read_bytes()[offset:])

    def start_workers(self, *numbers: int) -> None:
        for number in numbers:
            self.start(f"w{number}", "worker", "--slots", str(self.slots))

    def stop(self, how: signal.Signals, *names: str) -> None:
        for name in names:
            self.processes[name].send_signal(how)
        for name in names:
            self.processes.pop(name).wait()

    def replace_coordinator(self, old: str, new: str) -> None:
        self.coordinators[new] = f"127.0.0.1:{servers.free_port()}"
        self.start_coordinator(new, expected=0)
        self.run("operator", "raft", "add-peer", new, self.coordinators[new])
        self.run("operator", "raft", "remove-peer", old)
        del self.coordinators[old]
        self.stop(signal.SIGTERM, old)

    def leader(self) -> str:
        """Returns the leader's name, or an empty string during an election."""
        peers = json.loads(self.run("operator", "raft", "list-peers", "-o", "json"))["peers"]
        return next((peer["name"] for peer in peers if peer["state"] == "leader"), "")

    def attempt(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Runs a client command that may fail."""
        command = [str(self.sterna), "-C", self.addresses(), *arguments]
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False,
                              env=self.environment("client"), timeout=WAIT_MAX_SECONDS)

    def run(self, *arguments: str) -> str:
        """Runs a client command that must succeed. Retries during an election, which overload can cause."""
        deadline = time.monotonic() + WAIT_MAX_SECONDS
        while (done := self.attempt(*arguments)).returncode == EXIT_CLUSTER_UNAVAILABLE and time.monotonic() < deadline:
            print(f"retrying sterna {' '.join(arguments)}: {done.stderr.strip()}", flush=True)
            time.sleep(1)
        if done.returncode != 0:
            raise SystemExit(f"sterna {' '.join(arguments)} failed:\n{done.stdout}{done.stderr}")
        return done.stdout

    def submit(self, job: str, source: str, target: str, options: str, *arguments: str) -> None:
        """Applies a job file with the additional keys in `options`."""
        file = self.folder / f"{job}.toml"
        file.write_text(f'name = "{job}"\nsource.url = "{source}"\ntarget.url = "{target}"\n{options}\n')
        self.run("apply", "-f", str(file), *arguments)

    def status(self, job: str) -> dict[str, Any]:
        status: dict[str, Any] = json.loads(self.run("status", "-j", job, "-o", "json"))
        if status["phase"] == "Failed":
            raise SystemExit(self.run("status", "-j", job))
        return status

    def wait_phase(self, job: str, phase: str) -> None:
        wait_for(f"{job} to be {phase}", lambda: self.status(job)["phase"] == phase)
