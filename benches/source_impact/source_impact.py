"""Measures the impact of a copy on a busy source, the cost of automatic throttling on an idle
source, and the accuracy of a rate limit. Prints two Markdown tables."""

import argparse
import json
import pathlib
import re
import shutil
import signal
import statistics
import subprocess
import sys
import threading
import time

sys.path.insert(0, str(pathlib.Path(__file__).parent.parent / "peers"))
import servers  # noqa: E402

SERIES = {"mariadb": "seq_{first}_to_{last}", "postgres": "generate_series({first}, {last}) AS s(seq)"}
# Unmeasured warm-up, in seconds. The workload starts before the copy, as in production. With
# automatic throttling, the copy starts slowly and needs longer to reach a steady rate.
BEFORE_COPY, WITH_COPY = 1.5, {"governor": 10, "no governor": 3}
# `sterna clone` prints its admin address after this many seconds.
ADDRESS_DELAY = 8
# About 8 GB, including logs and the target.
ROWS_MAX = 8_000_000
KINDS = {"alone": None, "governor": [], "no governor": ["--no-governor"]}


def make(server):
    """Creates the table to copy, in a separate database."""
    server.renew("big")
    server.sql("CREATE TABLE t (id BIGINT PRIMARY KEY, grp INT NOT NULL, v VARCHAR(200) NOT NULL)", "big")


def fill(server, first, last):
    """Inserts rows with ids from `first` to `last`, about 210 bytes each."""
    text = "CONCAT(MD5(seq), MD5(seq + 1), REPEAT(MD5(seq + 2), 4))"
    if server.engine == "postgres":
        text = re.sub(r"MD5\((.*?)\)", r"md5((\1)::text)", text)
    series = SERIES[server.engine].format(first=first, last=last)
    # Binary logging would double the space used.
    unlogged = "SET sql_log_bin = 0; " if server.engine == "mariadb" else ""
    server.sql(f"{unlogged}INSERT INTO t SELECT seq, seq % 1000, {text} FROM {series}", "big")
    server.sql("ANALYZE TABLE t" if server.engine == "mariadb" else "VACUUM ANALYZE t", "big")


class Sysbench:
    name = "MariaDB, sysbench oltp_read_write"

    def __init__(self, server, threads, size):
        server.renew("sbtest")
        self.command = ["sysbench", "oltp_read_write", "--db-driver=mysql", "--mysql-host=127.0.0.1",
                        f"--mysql-port={server.port}", "--mysql-user=root", "--tables=4", f"--table-size={size}",
                        f"--threads={threads}", "--percentile=99"]
        subprocess.run([*self.command, "prepare"], check=True, stdout=subprocess.DEVNULL)

    def run(self, seconds):
        """Returns transactions per second and the p99 latency in ms."""
        done = subprocess.run([*self.command, f"--time={seconds}", "run"], check=True, text=True,
                              stdout=subprocess.PIPE).stdout
        tps = float(re.search(r"transactions:.*\((\S+) per sec", done).group(1))
        return tps, float(re.search(r"99th percentile:\s+(\S+)", done).group(1))


class Pgbench:
    name = "PostgreSQL, pgbench"

    def __init__(self, server, threads, size):
        server.renew("bench")
        self.home = server.home
        self.command = [server.bin / "pgbench", "-h", "127.0.0.1", "-p", str(server.port), "-U", "postgres"]
        scale = str(max(1, size // 10_000))
        subprocess.run([*self.command, "-i", "-q", "-s", scale, "bench"], check=True, capture_output=True)
        self.command += ["-n", "-c", str(threads), "-j", "1"]

    def run(self, seconds):
        log = self.home / "tx"
        done = subprocess.run([*self.command, "-T", str(seconds), "-l", f"--log-prefix={log}", "bench"],
                              check=True, text=True, capture_output=True).stdout
        tps = float(re.search(r"tps = (\S+)", done).group(1))
        times = []
        for file in self.home.glob("tx.*"):
            times += [int(line.split()[2]) for line in file.read_text().splitlines()]
            file.unlink()
        return tps, statistics.quantiles(times, n=100)[98] / 1000


class Copy:
    """`sterna clone` of the big table."""

    def __init__(self, sterna, source, target, home):
        self.sterna, self.source, self.target, self.home = sterna, source, target, home
        self.output = home / "output"
        self.process = None
        # The bottleneck that `sterna status` last reported.
        self.limited_by = None

    def clear(self):
        """Empties the target, after rolling back prepared transactions left by a stopped copy."""
        if self.target.engine == "mariadb":
            for line in self.target.sql("XA RECOVER FORMAT='SQL'").splitlines():
                name = line.split("\t")[3]
                self.target.sql(f"XA ROLLBACK {name}")
        else:
            for name in self.target.sql("SELECT gid FROM pg_prepared_xacts").splitlines():
                self.target.sql(f"ROLLBACK PREPARED '{name}'", "copy")
        self.target.renew("copy")

    def begin(self, *more):
        self.clear()
        shutil.rmtree(self.home / "state", ignore_errors=True)
        command = [self.sterna, "clone", self.source.url("big"), self.target.url("copy"), "--state-dir",
                   self.home / "state", "--progress", "plain", "--verify", "none", "--no-replay", *more]
        with open(self.output, "w", encoding="utf-8") as output:
            self.process = subprocess.Popen(command, stdout=output, stderr=output)
        return self.process

    def timed_run(self, *more):
        process = self.begin(*more)
        began = time.monotonic()
        if process.wait() != 0:
            raise SystemExit(self.output.read_text())
        return time.monotonic() - began

    def rows(self):
        """Returns (pid, time in seconds, rows copied), or None if the status is unavailable."""
        address = re.search(r"sterna -C (\S+)", self.output.read_text())
        if not address or self.process.poll() is not None:
            return None
        reply = subprocess.run([self.sterna, "-C", address.group(1), "status", "-j", "copy", "-o", "json"],
                               capture_output=True, text=True, check=False)
        if reply.returncode != 0:
            return None
        status = json.loads(reply.stdout)
        self.limited_by = status.get("limited_by")
        return self.process.pid, status["now_ms"] / 1000, status["rows_copied"] + status["rows_in_flight"]

    def pace(self, work):
        """Runs `work` and returns its result and the copy's rows per second. The rate is measured
        once the copy has printed its address, and is None if the copy finishes too early."""
        over, first = threading.Event(), []

        def poll():
            while not first and not over.wait(0.1):
                first.extend(filter(None, [self.rows()]))

        poller = threading.Thread(target=poll)
        poller.start()
        done = work()
        over.set()
        poller.join()
        last = self.rows()
        if not first or not last:
            return done, None
        (copy, began, before), (still, ended, after) = first[0], last
        if copy != still or ended - began < 1:
            return done, None
        return done, (after - before) / (ended - began)

    def stop(self):
        if self.process and self.process.poll() is None:
            self.process.terminate()
            self.process.wait()


class RepeatedCopy(threading.Thread):
    """Restarts the copy whenever it finishes."""

    def __init__(self, copy, more):
        super().__init__(daemon=True)
        self.copy, self.more, self.enough = copy, more, threading.Event()

    def run(self):
        while not self.enough.is_set():
            if self.copy.begin(*self.more).wait() != 0 and not self.enough.is_set():
                print(self.copy.output.read_text(), file=sys.stderr)
                return

    def end(self):
        self.enough.set()
        # The thread may be about to start another copy.
        while self.is_alive():
            self.copy.stop()
            self.join(0.2)
        # Clean up now, so that the cost does not affect the next measurement.
        self.copy.clear()


def log_result(*what):
    """Prints a single measurement to stderr. The tables show only medians."""
    print(*what, sep="; ", file=sys.stderr, flush=True)


def measure_busy_source(load, copy, seconds, rounds):
    """Measures the workload alone and during a throttled copy, in alternating rounds. The
    unthrottled copy runs last, because it leaves the servers with background work."""
    seen = {kind: [] for kind in KINDS}
    paces = {kind: [] for kind in KINDS}
    # Alternate the order to avoid bias.
    turns = [("alone", "governor")[:: 1 - turn % 2 * 2] for turn in range(rounds)]
    for kind in [kind for turn in turns for kind in turn] + ["no governor"]:
        more = KINDS[kind]
        again = None if more is None else RepeatedCopy(copy, more)
        if again:
            threading.Timer(BEFORE_COPY, again.start).start()
        load.run(round(BEFORE_COPY + WITH_COPY[kind]) if again else 4)
        if not again:
            seen[kind].append(load.run(seconds))
            log_result(load.name, kind, seen[kind][-1])
            continue
        result, pace = copy.pace(lambda: load.run(seconds))
        again.end()
        seen[kind].append(result)
        paces[kind] += [pace] if pace else []
        copied = "the copy finished during the measurement" if pace is None else f"{pace:,.0f} rows/s copied"
        log_result(load.name, kind, result, copied, copy.limited_by)
    for kind, results in seen.items():
        tps, p99 = (statistics.median(values) for values in zip(*results))
        # Compare within a round, because the machine's speed varies over time.
        apart = [[one / other - 1 for one, other in zip(*pair)] for pair in zip(results, seen["alone"])]
        loss, longer = (f" ({statistics.median(values):+.1%})" if kind != "alone" else "" for values in zip(*apart))
        pace = f"{statistics.median(paces[kind]):,.0f}" if paces[kind] else ""
        print(f"| {load.name} | {kind} | {tps:,.0f}{loss} | {p99:.2f}{longer} | {pace} |", flush=True)


def measure_idle_source(name, copy, rows, rounds, seconds):
    """Measures the cost of automatic throttling on an idle source, and rate limit accuracy."""
    times = {kind: [] for kind in KINDS if kind != "alone"}
    for turn in range(rounds):
        # Alternate the order to avoid bias.
        for kind in sorted(times, reverse=turn % 2 == 1):
            times[kind].append(copy.timed_run(*KINDS[kind]))
            log_result(name, "idle", kind, f"{times[kind][-1]:.2f} s")
    one, two = (statistics.median(times[kind]) for kind in ("governor", "no governor"))
    # Choose a rate below the unthrottled one, at which the copy outlasts the measurement.
    rate = max(1, int(min(rows / (seconds + 12), rows / one * 0.7)) // 1000) * 1000
    copy.begin("--set", f"throttle.max_rate.rows={rate}/s")
    _, pace = copy.pace(lambda: time.sleep(ADDRESS_DELAY + seconds))
    copy.stop()
    kept = f"{pace:,.0f} ({pace / rate - 1:+.1%})" if pace else "?"
    log_result(name, "idle", f"{rate:,} rows/s limit", kept)
    return (f"| {name} | {rows / one:,.0f} ({two / one - 1:+.1%}) | {rows / two:,.0f} | {rate:,} | {kept} |")


def main():
    parse = argparse.ArgumentParser(description=__doc__)
    parse.add_argument("--sterna", type=pathlib.Path, default=pathlib.Path("target/release/sterna"))
    parse.add_argument("--dir", type=pathlib.Path, default=pathlib.Path("/dev/shm"))
    parse.add_argument("--engine", choices=["mariadb", "postgres"], action="append")
    parse.add_argument("--rows", type=int, default=3_000_000, help="rows to copy; increased for a busy source")
    parse.add_argument("--size", type=int, default=100_000, help="rows in each workload table")
    parse.add_argument("--seconds", type=int, default=10, help="duration of each measurement; must exceed 7")
    parse.add_argument("--rounds", type=int, default=3)
    parse.add_argument("--threads", type=int, default=2)
    parse.add_argument("--only", choices=["beside", "alone"], help="only the busy (beside) or idle (alone) source")
    options = parse.parse_args()
    home = options.dir / "sterna-impact"
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    kinds = {"mariadb": (servers.MariaDB, Sysbench), "postgres": (servers.PostgreSQL, Pgbench)}
    idle = []
    if options.only != "alone":
        print("| workload | concurrent copy | transactions/s | p99, ms | rows/s copied |\n|---|---|---|---|---|", flush=True)
    for engine in options.engine or kinds:
        server, load = kinds[engine]
        started = []
        try:
            for role in ("source", "target"):
                started.append(server(home / f"{engine}-{role}", role == "source"))
            source, target = started
            make(source)
            fill(source, 1, options.rows)
            copy = Copy(options.sterna.resolve(), source, target, home)
            # Stop the copy before the servers.
            started.insert(0, copy)
            speed = options.rows / copy.timed_run()
            if options.only != "beside":
                name = load.name.split(",")[0]
                idle.append(measure_idle_source(name, copy, options.rows, options.rounds + 1, options.seconds))
            if options.only != "alone":
                # Add enough rows for the copy to outlast the measurement, even at its idle speed.
                rows = min(ROWS_MAX, int(speed * (WITH_COPY["no governor"] + options.seconds + 2)))
                if rows > options.rows:
                    fill(source, options.rows + 1, rows)
                measure_busy_source(load(source, options.threads, options.size), copy, options.seconds, options.rounds)
        finally:
            for one in started:
                one.stop()
            shutil.rmtree(home, ignore_errors=True)
    if idle:
        print("\n| idle source | rows/s with the governor | without | limit, rows/s | measured rows/s |\n"
              "|---|---|---|---|---|")
        print("\n".join(idle))


main()
