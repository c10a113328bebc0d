#!/usr/bin/env python3
"""Measures the replication lag of one table while another, of 5 million rows, is reloaded. Writes ten
heartbeat rows per second and polls the target, so the result does not rely on Sterna's metrics."""

import argparse
import pathlib
import re
import statistics
import subprocess
import tempfile
import threading
import time

import servers
import sets

DATABASE = "reload_bench"


class Beat(threading.Thread):
    """Writes heartbeats and records (time, age of the oldest row missing from the target)."""

    def __init__(self, source, target):
        super().__init__(daemon=True)
        self.source, self.target, self.lags, self.over = source, target, [], False

    def run(self):
        written = []
        while not self.over:
            self.source.sql(f"INSERT INTO beat VALUES ({len(written) + 1})", DATABASE)
            written.append(time.time())
            time.sleep(0.1)
            asked = time.time()
            there = int(self.target.sql("SELECT COUNT(*) FROM beat", DATABASE))
            self.lags.append((asked, asked - written[there] if there < len(written) else 0))

    def between(self, begin, end):
        return [lag for at, lag in self.lags if begin <= at < end]


def until(log, pattern, job):
    while not (found := re.search(pattern, log.read_text())):
        if job.poll() is not None:
            raise SystemExit(log.read_text())
        time.sleep(0.2)
    return found


def measure(options, folder, source, target):
    sets.make(source, DATABASE, sets.sbtest(options.engine, options.scale))
    source.sql("CREATE TABLE beat (id INT PRIMARY KEY)", DATABASE)
    target.renew(DATABASE)
    log = folder / "output"
    clone = [options.sterna, "clone", source.url(DATABASE), target.url(DATABASE), "--follow", "--no-governor",
             "--progress", "plain", "--state-dir", folder / "state"]
    with log.open("w") as output, subprocess.Popen(clone, stdout=output, stderr=output) as job:
        try:
            address, name = until(log, r"-C (\S+) .* -j (\S+)", job).groups()
            until(log, "in sync", job)
            beat = Beat(source, target)
            beat.start()
            time.sleep(10)
            begin = time.time()
            sterna = [options.sterna, "-C", address]
            subprocess.run([*sterna, "reload", "-j", name, "-t", "sbtest1"], check=True, capture_output=True)
            subprocess.run([*sterna, "wait", "-j", f"{name}/sbtest1"], check=True, capture_output=True)
            end = time.time()
            time.sleep(3)
            beat.over = True
            beat.join()
            subprocess.run([*sterna, "complete", "-j", name], check=True, capture_output=True)
            if job.wait() != 0:
                raise SystemExit(log.read_text())
        finally:
            job.kill()
    before, during = beat.between(0, begin), beat.between(begin, end + 3)
    print(f"{options.engine}: reloaded in {end - begin:.0f} s; the other table's lag at most {max(before):.2f} s "
          f"before, {max(during):.2f} s during the reload (median {statistics.median(during):.2f} s, {len(during)} samples)")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("engine", choices=["mariadb", "postgres"])
    parser.add_argument("--scale", type=float, default=1.0, help="size of the table")
    parser.add_argument("--sterna", default=pathlib.Path(__file__).resolve().parents[2] / "target/release/sterna")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="sterna-reload-") as name:
        folder = pathlib.Path(name)
        folder.chmod(0o755)
        source = servers.ENGINES[options.engine](folder / "source", True)
        target = servers.ENGINES[options.engine](folder / "target", False)
        try:
            measure(options, folder, source, target)
        finally:
            source.stop()
            target.stop()


if __name__ == "__main__":
    main()
