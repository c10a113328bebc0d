"""Compares Sterna with dump tools in the `backup` and `restore` studies. Parallel dump tools use two
threads or jobs, and all files are written under one directory."""

import pathlib
import shutil

from cells import Cell, read_all, shell, words

THREADS = 2


def place(bench, name):
    """Returns the directory of a tool's backup of this data set."""
    return bench.folder / f"{name}.{bench.database}.{sum(table.rows for table in bench.tables)}"


def size(path):
    """Bytes of all files in a folder."""
    return sum(file.stat().st_size for file in pathlib.Path(path).rglob("*") if file.is_file())


def sterna(command, *options):
    """`backup` or `restore` with an archive in a folder."""
    def act(bench):
        state = bench.folder / "state"
        shutil.rmtree(state, ignore_errors=True)
        archive = f"file://{place(bench, 'sterna')}"
        ends = {"backup create": (bench.source.url(bench.database), archive),
                "restore": (archive, bench.target.url(bench.database))}[command]
        shell(f"{bench.sterna} {command} {' '.join(ends)} --progress none --state-dir {state} {' '.join(options)}")

    return act


def mydumper(bench, files="mydumper", options="-c"):
    """With gzip, the only compression that every version has."""
    shell(f"mydumper -u root -h 127.0.0.1 -P {bench.source.port} -B {bench.database} -t {THREADS} -r 200000 "
          f"--no-locks {options} -o {place(bench, files)}")


def mydumper_zstd(bench):
    """Plain files, compressed afterwards."""
    mydumper(bench, "mydumper-zstd", "")
    shell(f"find {place(bench, 'mydumper-zstd')} -type f -print0 | xargs -0 -n 1 -P {THREADS} zstd -q -1 --rm")


def mysqldump(bench):
    out = words(["mysqldump", "--no-defaults", "-uroot", "-h127.0.0.1", f"-P{bench.source.port}", "--single-transaction",
                 bench.database])
    folder = place(bench, "mysqldump")
    folder.mkdir()
    shell(f"{out} | zstd -q -1 -o {folder}/all.sql.zst")


def myloader(bench):
    shell(f"myloader -u root -h 127.0.0.1 -P {bench.target.port} -B {bench.database} -o -t {THREADS} "
          f"-d {place(bench, 'mydumper')}")


def pg_dump(bench):
    shell(f"{bench.source.bin}/pg_dump -Fd -Z1 -j{THREADS} -f {place(bench, 'pg_dump')} '{bench.source.url(bench.database)}'")


def pg_restore(bench):
    shell(f"{bench.target.bin}/pg_restore -j{THREADS} -d '{bench.target.url(bench.database)}' {place(bench, 'pg_dump')}")


def writes(name, act, files, needs=""):
    """Returns a backup cell, which deletes the previous backup before each run."""
    def prepare(bench):
        shutil.rmtree(place(bench, files), ignore_errors=True)

    return Cell(name, act, needs, prepare, whole=False, size=lambda bench: size(place(bench, files)))


def reads(name, act, files, write, needs=""):
    """Returns a restore cell, which creates the backup once and empties the target for each run."""
    def prepare(bench):
        if not place(bench, files).exists():
            write(bench)
        bench.target.renew(bench.database)

    return Cell(name, act, needs, prepare)


WRITE = [Cell("limit: read", read_all, prepare=lambda bench: None, whole=False),
         Cell("limit: read | zstd -1", lambda bench: read_all(bench, "| zstd -q -1 > /dev/null"), "zstd",
              prepare=lambda bench: None, whole=False),
         writes("sterna backup create", sterna("backup create"), "sterna"),
         writes("sterna backup create --verify none", sterna("backup create", "--verify", "none"), "sterna")]
READ = [reads("sterna restore", sterna("restore"), "sterna", sterna("backup create")),
        reads("sterna restore --verify none", sterna("restore", "--verify", "none"), "sterna", sterna("backup create"))]
STUDIES = {
    "backup": {
        "mariadb-mariadb": [
            *WRITE,
            writes("mydumper, gzip", mydumper, "mydumper", "mydumper"),
            writes("mydumper, then zstd -1", mydumper_zstd, "mydumper-zstd", "mydumper"),
            writes("mysqldump | zstd -1", mysqldump, "mysqldump", "mysqldump"),
        ],
        "postgres-postgres": [*WRITE, writes("pg_dump -Fd -Z1", pg_dump, "pg_dump")],
    },
    # The first cell is the baseline for ratios.
    "restore": {
        "mariadb-mariadb": [reads("myloader", myloader, "mydumper", mydumper, "myloader"), *READ],
        "postgres-postgres": [reads("pg_restore", pg_restore, "pg_dump", pg_dump), *READ],
    },
}
