"""Samples the resources that a cluster uses, and compares early with late values."""

import contextlib
import dataclasses
import enum
import pathlib
import statistics
import subprocess
from collections.abc import Iterator

import servers
from accounts import Server
from raft_cluster import Cluster


class Tolerance(enum.Enum):
    """The growth that still counts as flat: a fraction of the early value, plus a constant."""

    MEMORY_MIB = (0.1, 4)
    FILE_DESCRIPTORS = (0, 4)
    CONNECTIONS = (0, 2)
    DIRECTORY_KIB = (0.25, 2048)
    OBJECTS = (0, 1)
    ROWS = (0, 5)
    TABLES_KIB = (0.25, 512)
    RETAINED_WAL_MIB = (0.25, 16)

    def limit(self, early: float) -> float:
        fraction, constant = self.value
        return early * (1 + fraction) + constant


@dataclasses.dataclass(frozen=True)
class Metric:
    name: str
    tolerance: Tolerance


Sample = dict[Metric, float]

POSTGRES_TABLES = ("FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace "
                   "WHERE nspname LIKE 'sterna%' AND relkind = 'r'")
MARIADB_TABLES = "FROM information_schema.tables WHERE table_schema LIKE 'sterna%'"
METADATA_TABLE_NAMES = {
    "postgres": f"SELECT c.oid::regclass {POSTGRES_TABLES}",
    "mariadb": f"SELECT concat(table_schema, '.', table_name) {MARIADB_TABLES}",
}
SERVER_QUERIES = {
    "postgres": [
        ("connections", Tolerance.CONNECTIONS, "count(*) FROM pg_stat_activity WHERE usename = 'migrator'"),
        ("replication slots", Tolerance.OBJECTS, "count(*) FROM pg_replication_slots"),
        ("retained WAL, MiB", Tolerance.RETAINED_WAL_MIB,
         "coalesce(max(pg_current_wal_lsn() - restart_lsn), 0) / 1048576 FROM pg_replication_slots"),
        ("publications", Tolerance.OBJECTS, "count(*) FROM pg_publication"),
        ("metadata schemas", Tolerance.OBJECTS, "count(*) FROM pg_namespace WHERE nspname LIKE 'sterna%'"),
        ("metadata tables", Tolerance.OBJECTS, f"count(*) {POSTGRES_TABLES}"),
        ("metadata, KiB", Tolerance.TABLES_KIB,
         f"coalesce(sum(pg_total_relation_size(c.oid)), 0) / 1024 {POSTGRES_TABLES}"),
    ],
    "mariadb": [
        ("connections", Tolerance.CONNECTIONS, "count(*) FROM information_schema.processlist WHERE user = 'migrator'"),
        ("metadata schemas", Tolerance.OBJECTS,
         "count(*) FROM information_schema.schemata WHERE schema_name LIKE 'sterna%'"),
        ("metadata tables", Tolerance.OBJECTS, f"count(*) {MARIADB_TABLES}"),
        ("metadata, KiB", Tolerance.TABLES_KIB,
         f"coalesce(sum(data_length + index_length), 0) / 1024 {MARIADB_TABLES}"),
    ],
}


def directory_kib(directory: pathlib.Path) -> float:
    return sum(path.lstat().st_blocks for path in directory.rglob("*")) / 2


def sample_cluster(cluster: Cluster) -> Iterator[tuple[Metric, float]]:
    # A stream and its connections move between workers, so only their sum is steady.
    worker_descriptors = 0
    for name, process in sorted(cluster.processes.items()):
        proc = pathlib.Path(f"/proc/{process.pid}")
        # VmRSS also counts pages of the binary, which the kernel loads and evicts as it likes.
        memory_kib = int((proc / "status").read_text().split("RssAnon:")[1].split()[0])
        yield Metric(f"{name} anonymous RSS, MiB", Tolerance.MEMORY_MIB), memory_kib / 1024
        descriptors = len(list((proc / "fd").iterdir()))
        if name in cluster.coordinators:
            yield Metric(f"{name} file descriptors", Tolerance.FILE_DESCRIPTORS), descriptors
        else:
            worker_descriptors += descriptors
    yield Metric("workers' file descriptors", Tolerance.FILE_DESCRIPTORS), worker_descriptors
    for name in (*cluster.processes, "client"):
        yield Metric(f"{name} state directory, KiB", Tolerance.DIRECTORY_KIB), directory_kib(cluster.folder / name)


def sample_server(server: Server, database: str) -> Iterator[tuple[Metric, float]]:
    def query(sql: str) -> list[str]:
        is_postgres = isinstance(server, servers.PostgreSQL)
        client = server.client(database) if is_postgres else server.client("--skip-column-names", database)
        return subprocess.run(client, input=sql, capture_output=True, text=True, check=True, timeout=60).stdout.split()

    tables = query(METADATA_TABLE_NAMES[server.engine])
    # The other metadata schemas hold the staging tables of reloads, which have the application's rows.
    queries = SERVER_QUERIES[server.engine] + [
        (f"rows in {table}", Tolerance.ROWS, f"count(*) FROM {table}") for table in tables if table.startswith("sterna.")]
    values = query("".join(f"SELECT {sql};" for _, _, sql in queries))
    for (name, tolerance, _), value in zip(queries, values, strict=True):
        yield Metric(f"{server.home.name} {name}", tolerance), float(value)


def take_sample(cluster: Cluster, databases: list[tuple[Server, str]]) -> Sample | None:
    """Returns None if a process, file or table disappeared while it was measured."""
    with contextlib.suppress(OSError, IndexError, subprocess.CalledProcessError):
        sample = dict(sample_cluster(cluster))
        for server, database in databases:
            sample.update(sample_server(server, database))
        return sample
    return None


def report_growth(early: list[Sample], late: list[Sample]) -> list[str]:
    """Prints the mean of each metric in both periods, and returns the names of those that grew too much."""
    grown = []
    print(f"\n{'':60}{'early':>10}{'late':>10}{'limit':>10}")
    for metric in sorted({metric for sample in early + late for metric in sample}, key=lambda metric: metric.name):
        before, after = (statistics.mean(sample.get(metric, 0) for sample in period) for period in (early, late))
        limit = metric.tolerance.limit(before)
        print(f"{metric.name:60}{before:10.1f}{after:10.1f}{limit:10.1f}{'  GREW' if after > limit else ''}")
        if after > limit:
            grown.append(metric.name)
    return grown
