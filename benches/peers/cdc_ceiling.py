#!/usr/bin/env python3
"""Measures the highest write rate that CDC and native replication follow when the data is ten times the cache.

Transactions alternate between a new order (22 row changes) and a payment (3), with uniformly random items and
customers. Each replica drains the same backlog alone, so that no writer competes for the CPUs. Its rate is the
ceiling: the lag grows without bound under a faster source.

InnoDB uses O_DIRECT, and PostgreSQL's table files are evicted from the operating system's cache continuously.
The block counts of the apply session, from /proc/PID/io, show how many of its reads reached the disk. They include
a MariaDB replica's relay log. I/O wait is the sampled time of that session in uninterruptible sleep.
"""

import argparse
import collections
import contextlib
import os
import pathlib
import random
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import replication
from replication import DATABASE, Replica, Server, native_replica, sterna_replica
from servers import ENGINES, cpu_of

# So many customers, with their share of the other tables, take about 10 MiB.
CUSTOMERS_PER_CACHE_MIB = {"postgres": 3_700, "mariadb": 4_200}
ITEMS_PER_CUSTOMER = 4
DISTRICTS = 100
LINES_PER_ORDER = 10
CHANGES_PER_TRANSACTION = (2 * LINES_PER_ORDER + 2 + 3) / 2
SAMPLE_SECONDS = 0.05
BLOCK_BYTES = {"postgres": 8192, "mariadb": 16384}
TABLES = {
    "district": "id int PRIMARY KEY, orders int, revenue bigint",
    "stock": "id int PRIMARY KEY, quantity int, sold int, info varchar(320)",
    "customer": "id int PRIMARY KEY, balance bigint, payments int, info varchar(640)",
    "orders": "id int PRIMARY KEY, district int, customer int",
    "order_line": "id int, line int, item int, quantity int, info varchar(32), PRIMARY KEY (id, line)",
    "payment": "id int PRIMARY KEY, customer int, amount int",
}
SQL = {
    "postgres": {
        "cache": "--shared-buffers={}MB",
        "settings": "",
        "options": "WITH (fillfactor = 90)",
        "rows": "generate_series(1, {}) seq",
        "backlog": "SET synchronous_commit = off;",
        "settle": "VACUUM ANALYZE; CHECKPOINT",
        "size": "SELECT sum(pg_total_relation_size(relid)) FROM pg_stat_user_tables",
        "sessions": "SELECT pid FROM pg_stat_activity WHERE datname = current_database()",
        "checksum": "SELECT sum(hashtextextended(t::text, 0)) FROM {} t",
    },
    "mariadb": {
        "cache": "--innodb-buffer-pool-size={}M",
        # Like a subscription, the replica does not wait for the disk at each commit.
        "settings": "SET GLOBAL innodb_flush_log_at_trx_commit = 2, GLOBAL sync_binlog = 0; SET sql_log_bin = 0;",
        "options": "",
        "rows": "seq_1_to_{}",
        "backlog": "",
        "settle": f"ANALYZE LOCAL TABLE {', '.join(TABLES)}",
        "size": "SELECT sum(data_length + index_length) FROM information_schema.tables WHERE table_schema = database()",
        "sessions": "SELECT tid FROM information_schema.processlist",
        "checksum": "CHECKSUM TABLE {}",
    },
}
COLUMNS = ("Engine", "Replication", "Data / cache", "Transactions/s", "Row changes/s", "Seconds", "Apply CPU, s",
           "Apply I/O wait, s", "Decoder CPU, s", "Sterna CPU, s", "Blocks read", "Blocks from disk")

Usage = collections.Counter[str]


def create_shop(server: Server, customers: int) -> None:
    sql = SQL[server.engine]
    contents = {
        "district": (DISTRICTS, "seq, 0, 0"),
        "stock": (customers * ITEMS_PER_CUSTOMER, "seq, 1000, 0, repeat(md5(concat(seq)), 10)"),
        "customer": (customers, "seq, 0, 0, repeat(md5(concat(seq)), 20)"),
        "orders": (customers, f"seq, seq % {DISTRICTS} + 1, seq"),
        "order_line": (customers, "seq, 0, seq, 1, md5(concat(seq))"),
        "payment": (customers, "seq, seq, 1"),
    }
    script = [sql["settings"]]
    for table, (rows, values) in contents.items():
        script += [f"CREATE TABLE {table} ({TABLES[table]}) {sql['options']};",
                   f"INSERT INTO {table} SELECT {values} FROM {sql['rows'].format(rows)};"]
    script += [f"CREATE INDEX {table}_by_customer ON {table} (customer);" for table in ("orders", "payment")]
    replication.create_tables(server, 1)
    server.sql("\n".join([*script, sql["settle"]]), DATABASE)


def transactions(customers: int, count: int) -> Iterator[str]:
    rng = random.Random(1)
    for no in range(customers + 1, customers + 1 + count):
        district, customer, amount = rng.randint(1, DISTRICTS), rng.randint(1, customers), rng.randint(1, 5000)
        if no % 2:
            items = rng.sample(range(1, customers * ITEMS_PER_CUSTOMER + 1), LINES_PER_ORDER)
            lines = ",".join(f"({no}, {line}, {item}, 1, '{item:032}')" for line, item in enumerate(items))
            yield (f"BEGIN; UPDATE district SET orders = orders + 1 WHERE id = {district};"
                   f"INSERT INTO orders VALUES ({no}, {district}, {customer}); INSERT INTO order_line VALUES {lines};"
                   f"UPDATE stock SET quantity = quantity - 1, sold = sold + 1 WHERE id IN {tuple(items)}; COMMIT;")
        else:
            yield (f"BEGIN; UPDATE district SET revenue = revenue + {amount} WHERE id = {district};"
                   f"UPDATE customer SET balance = balance - {amount}, payments = payments + 1 WHERE id = {customer};"
                   f"INSERT INTO payment VALUES ({no}, {customer}, {amount}); COMMIT;")


def read_threads(server: Server, name: str) -> Iterator[tuple[str, str]]:
    """Yields the id and the /proc file `name` of each thread and child process of the server."""
    pid = server.process.pid
    threads = [(pid, thread) for thread in os.listdir(f"/proc/{pid}/task")]
    threads += [(child, child) for child in pathlib.Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
    for process, thread in threads:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            yield thread, pathlib.Path(f"/proc/{process}/task/{thread}/{name}").read_text()


def thread_usage(server: Server) -> dict[str, Usage]:
    """Returns `cpu_ns` and the I/O counters of each thread."""
    usage: dict[str, Usage] = collections.defaultdict(collections.Counter)
    for thread, text in read_threads(server, "schedstat"):
        usage[thread]["cpu_ns"] = int(text.split()[0])
    for thread, text in read_threads(server, "io"):
        usage[thread].update({name: int(value) for name, value in (line.split(":") for line in text.splitlines())})
    return usage


def busiest_session(server: Server, database: str, before: dict[str, Usage]) -> tuple[str, Usage]:
    """Returns the session that has used the most CPU time since `before`, and its usage."""
    after, sessions = thread_usage(server), server.sql(SQL[server.engine]["sessions"], database).split()
    return max(((thread, after[thread] - before[thread]) for thread in sessions), key=lambda it: it[1]["cpu_ns"])


def buffered_files(server: Server, database: str) -> list[pathlib.Path]:
    """Returns the table and index files that the server reads through the operating system's cache."""
    if server.engine != "postgres":
        return []
    paths = server.sql("SELECT pg_relation_filepath(oid) FROM pg_class WHERE relnamespace = 'public'::regnamespace",
                       database).split()
    return [file for path in paths for segment in ("", ".*") for file in (server.home / "data").glob(path + segment)]


def evict(files: list[pathlib.Path]) -> None:
    """Drops the files' clean pages, and starts to write the dirty ones, which a later call drops."""
    for path in files:
        with path.open("rb", buffering=0) as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def drain(source: Server, target: Server, replica: Replica, count: int) -> list[str]:
    """Applies the backlog of `count` transactions, and returns the columns from the rate on."""
    files = buffered_files(target, replica.database)
    evict(files)
    source_before, target_before = thread_usage(source), thread_usage(target)
    own_before = cpu_of(replica.pid) if replica.pid else 0
    blocked: collections.Counter[str] = collections.Counter()
    samples = 0
    with ThreadPoolExecutor(1) as pool:
        draining = pool.submit(replication.catch_up, target, replica)
        while not draining.done():
            evict(files)
            time.sleep(SAMPLE_SECONDS)
            blocked.update(thread for thread, stat in read_threads(target, "stat") if ") D " in stat)
            samples += 1
    seconds = draining.result()
    own_cpu = f"{cpu_of(replica.pid) - own_before:.1f}" if replica.pid else ""
    thread, applier = busiest_session(target, replica.database, target_before)
    _, decoder = busiest_session(source, DATABASE, source_before)
    if not applier["read_bytes"]:
        raise SystemExit(f"{replica.name} read nothing from disk: set TMPDIR to a directory on a disk")
    rates = (count / seconds, count * CHANGES_PER_TRANSACTION / seconds)
    times = (seconds, applier["cpu_ns"] / 1e9, seconds * blocked[thread] / samples, decoder["cpu_ns"] / 1e9)
    blocks = (applier[name] // BLOCK_BYTES[target.engine] for name in ("rchar", "read_bytes"))
    return [*(f"{it:,.0f}" for it in rates), *(f"{it:.1f}" for it in times), own_cpu, *(f"{it:,}" for it in blocks)]


def checksums(server: Server, database: str) -> list[str]:
    return [server.sql(SQL[server.engine]["checksum"].format(table), database).split()[-1] for table in TABLES]


def run_engine(engine: str, options: argparse.Namespace, stack: contextlib.ExitStack) -> None:
    home = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="sterna-ceiling-")))
    home.chmod(0o755)
    sql, customers = SQL[engine], options.cache * CUSTOMERS_PER_CACHE_MIB[engine]
    source = ENGINES[engine](home / "source", True)
    stack.callback(source.stop)
    target = ENGINES[engine](home / "target", False, sql["cache"].format(options.cache))
    stack.callback(target.stop)
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda server: create_shop(server, customers), (source, target)))
    target.renew("copied")
    job = sterna_replica(options.sterna, home, "Sterna", source.url(DATABASE), target.url("copied"))
    sterna = stack.enter_context(job)
    native = native_replica(source, target, source.port)

    backlog = [sql["backlog"], *transactions(customers, options.transactions), "UPDATE t0 SET v = 1 WHERE id = 0;"]
    source.sql("\n".join([*backlog, sql["settle"]]), DATABASE)
    expected = checksums(source, DATABASE)
    for replica in (native, sterna):
        target.sql(sql["settle"], replica.database)
        ratio = int(target.sql(sql["size"], replica.database)) / (options.cache << 20)
        figures = drain(source, target, replica, options.transactions)
        replica.stop()
        if checksums(target, replica.database) != expected:
            raise SystemExit(f"{engine}, {replica.name}: the target differs from the source")
        print(f"| {engine} | {replica.name} | {ratio:.1f} | {' | '.join(figures)} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sterna", required=True, help="the binary to measure")
    parser.add_argument("--engines", nargs="+", choices=SQL, default=list(SQL))
    parser.add_argument("--cache", type=int, default=32, help="the target's cache in MiB")
    parser.add_argument("--transactions", type=int, default=10_000, help="size of the backlog")
    parser.add_argument("--timeout", type=int, default=300, help="seconds allowed for the copy and for each replica")
    options = parser.parse_args()
    if options.cache < 8 or options.transactions < 2:
        parser.error("at least 8 MiB of cache and two transactions are required")
    replication.DEADLINE_SECONDS = options.timeout
    print(f"| {' | '.join(COLUMNS)} |\n{'|---' * len(COLUMNS)}|", flush=True)
    for engine in options.engines:
        with contextlib.ExitStack() as stack:
            run_engine(engine, options, stack)


if __name__ == "__main__":
    main()
