#!/usr/bin/env python3
"""Compares what CDC and native replication cost the target: time, log volume and table growth.

The table has rows of 600 bytes and five secondary indexes. Each transaction of the backlog increments an
unindexed counter in one random row.
"""

import argparse
import contextlib
import pathlib
import random
import tempfile

from replication import DATABASE, Server, catch_up, create_tables, native_replica, sterna_replica
from servers import ENGINES

COLUMNS = ("id int PRIMARY KEY, email varchar(60) NOT NULL UNIQUE, token char(32), team int, seen int, "
           "name varchar(40), bio varchar(600), logins int")
VALUES = ("seq, concat(md5(concat(seq)), '@example.org'), md5(concat(seq, 't')), seq % 997, seq * 7 % 100003, "
          "md5(concat(seq, 'n')), repeat(md5(concat(seq, 'b')), 15), 0")
SQL = {
    "postgres": {
        # Keep checkpoints and vacuum out of the log volume.
        "settings": "ALTER SYSTEM SET autovacuum = off; ALTER SYSTEM SET full_page_writes = off; "
                    "ALTER SYSTEM SET checkpoint_timeout = '1h'; SELECT pg_reload_conf()",
        "options": "WITH (fillfactor = 85)",
        "rows": "generate_series(1, {}) seq",
        "backlog": "SET synchronous_commit = off;",
        "sizes": "SELECT pg_current_wal_insert_lsn() - '0/0'; SELECT pg_total_relation_size('account')",
    },
    "mariadb": {
        # Like a subscription, the replica does not wait for the disk at each commit.
        "settings": "SET GLOBAL innodb_flush_log_at_trx_commit = 2, GLOBAL sync_binlog = 0",
        "options": "",
        "rows": "seq_1_to_{}",
        "backlog": "",
        "sizes": "SELECT variable_value FROM information_schema.global_status WHERE variable_name = "
                 "'innodb_lsn_current'; SELECT file_size FROM information_schema.innodb_sys_tablespaces "
                 "WHERE name = concat(database(), '/account')",
    },
}


def create_accounts(server: Server, rows: int) -> None:
    sql = SQL[server.engine]
    server.sql(sql["settings"])
    create_tables(server, 1)
    indexes = "".join(f"CREATE INDEX by_{name} ON account ({name});" for name in ("token", "team", "seen", "name"))
    server.sql(f"CREATE TABLE account ({COLUMNS}) {sql['options']};"
               f"INSERT INTO account SELECT {VALUES} FROM {sql['rows'].format(rows)}; {indexes}", DATABASE)


def run_engine(engine: str, options: argparse.Namespace, stack: contextlib.ExitStack) -> None:
    home = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="sterna-apply-")))
    home.chmod(0o755)
    servers, sql = [], SQL[engine]
    for name in ("source", "target"):
        server = ENGINES[engine](home / name, name == "source")
        stack.callback(server.stop)
        create_accounts(server, options.rows)
        servers.append(server)
    source, target = servers
    target.renew("copied")
    job = sterna_replica(options.sterna, home, "Sterna", source.url(DATABASE), target.url("copied"))
    sterna = stack.enter_context(job)
    native = native_replica(source, target, source.port)

    rng = random.Random(1)
    updates = (f"UPDATE account SET logins = logins + 1 WHERE id = {rng.randint(1, options.rows)};"
               for _ in range(options.updates))
    source.sql("\n".join([sql["backlog"], *updates, "UPDATE t0 SET v = 1 WHERE id = 0;"]), DATABASE)
    for replica in (native, sterna):
        before = target.sql(sql["sizes"], replica.database).split()
        seconds = catch_up(target, replica)
        after = target.sql(sql["sizes"], replica.database).split()
        replica.stop()
        if int(target.sql("SELECT sum(logins) FROM account", replica.database)) != options.updates:
            raise SystemExit(f"{engine}, {replica.name}: the target differs from the source")
        log, growth = ((int(new) - int(old)) / 1e6 for old, new in zip(before, after, strict=True))
        print(f"| {engine} | {replica.name} | {seconds:.1f} | {log:.1f} | {growth:.1f} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sterna", required=True, help="the binary to measure")
    parser.add_argument("--engines", nargs="+", choices=SQL, default=list(SQL))
    parser.add_argument("--rows", type=int, default=300_000, help="size of the table")
    parser.add_argument("--updates", type=int, default=100_000, help="size of the backlog")
    options = parser.parse_args()
    print("| Engine | Replication | Seconds | WAL or redo log, MB | Table growth, MB |")
    print("|---|---|---|---|---|", flush=True)
    for engine in options.engines:
        with contextlib.ExitStack() as stack:
            run_engine(engine, options, stack)


if __name__ == "__main__":
    main()
