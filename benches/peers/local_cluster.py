"""A temporary Sterna cluster on 127.0.0.1: one coordinator and any number of worker processes."""

import json
import pathlib
import shutil
import subprocess
import time
from collections.abc import Callable
from typing import Any, Self

import servers

JOB = "bench"


def peak_mib(process: subprocess.Popen[bytes]) -> float:
    status = pathlib.Path(f"/proc/{process.pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) / 1024


class Cluster:
    def __init__(self, sterna: pathlib.Path, folder: pathlib.Path) -> None:
        self.sterna, self.folder = sterna, folder
        self.address = f"127.0.0.1:{servers.free_port()}"
        self.workers: list[subprocess.Popen[bytes]] = []
        self.killed_peak_mib = 0.0
        shutil.rmtree(folder / "state", ignore_errors=True)
        self.coordinator = self.start(
            "coordinator", "--name", "c1", "--listen", self.address, "--http", f"127.0.0.1:{servers.free_port()}",
            "--bootstrap-expect", "1", "--data-dir", str(folder / "state"))

    def start(self, *arguments: str) -> subprocess.Popen[bytes]:
        with open(self.folder / "cluster.log", "ab") as log:
            return subprocess.Popen([self.sterna, *arguments, "--join", self.address], stdout=log, stderr=log)

    def add_workers(self, count: int, slots: int) -> None:
        self.workers += [self.start("worker", "--slots", str(slots)) for _ in range(count)]

    def kill_oldest_worker(self) -> None:
        self.killed_peak_mib = self.worker_peak_mib()
        worker = self.workers.pop(0)
        worker.kill()
        worker.wait()

    def worker_peak_mib(self) -> float:
        return max(self.killed_peak_mib, *map(peak_mib, self.workers))

    def run(self, *arguments: str) -> str:
        done = subprocess.run([self.sterna, "-C", self.address, *arguments], capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise SystemExit(f"sterna {' '.join(arguments)} failed:\n{done.stdout[-2000:]}{done.stderr[-2000:]}")
        return done.stdout

    def apply(self, source: str, target: str, phase: str, sections: str = "") -> None:
        """Submits a job with additional job file sections, and waits until it reaches `phase`."""
        job = self.folder / "job.toml"
        job.write_text(f'version = 1\nname = "{JOB}"\n[source]\nurl = "{source}"\n[target]\nurl = "{target}"\n{sections}')
        self.run("apply", "-f", str(job), "--wait-for", phase)

    def status(self) -> dict[str, Any]:
        status: dict[str, Any] = json.loads(self.run("status", "-j", JOB, "-o", "json"))
        if status["phase"].lower() == "failed":
            raise SystemExit(self.run("status", "-j", JOB))
        return status

    def rows(self) -> int:
        """Returns the number of rows loaded so far, whether committed or not."""
        status = self.status()
        return int(status["rows_copied"] + status["rows_in_flight"])

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for processes in (self.workers, [self.coordinator]):
            for process in processes:
                process.terminate()
            for process in processes:
                process.wait()


def wait_until(condition: Callable[[], bool]) -> None:
    while not condition():
        time.sleep(0.25)
