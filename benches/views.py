#!/usr/bin/env python3
"""Clones each SOURCE into its empty TARGET and counts the views that return the same rows.

Rows are read with psql, mariadb and Python's sqlite3, and compared as multisets. Fractional
numbers are compared to 10 digits. The exit status is 1 if a migrated view returns other rows.
"""

import argparse
import os
import re
import sqlite3
import subprocess
import sys
from collections import Counter
from contextlib import closing
from decimal import Decimal
from urllib.parse import unquote, urlsplit

Row = tuple[str, ...]
NULL = "NULL"
COPY_ESCAPES = {"n": "\n", "r": "\r", "t": "\t", "0": "\0", "N": NULL}


def query(url: str, sql: str) -> list[Row]:
    if url.startswith("sqlite:"):
        with closing(sqlite3.connect(url.removeprefix("sqlite:"))) as connection:
            rows = connection.execute(sql).fetchall()
        return [tuple(NULL if cell is None else str(cell) for cell in row) for row in rows]
    parts = urlsplit(url)
    if url.startswith("postgres"):
        command = ["psql", "-Xq", url, "-c", f"COPY ({sql}) TO STDOUT"]
    else:
        setup = "SET time_zone = '+00:00', sql_mode = concat(@@sql_mode, ',ANSI_QUOTES');"
        command = ["mariadb", "--no-defaults", "--default-character-set=utf8mb4", "-NB"]
        command += [f"-h{parts.hostname}", f"-P{parts.port or 3306}", f"-u{parts.username}"]
        command += [parts.path[1:], "-e", setup + sql]
    env = {"MYSQL_PWD": unquote(parts.password or ""), **os.environ, "PGTZ": "UTC"}
    output = subprocess.check_output(command, env=env).decode(errors="replace")
    return [tuple(map(unescape, line.split("\t"))) for line in output.split("\n")[:-1]]


def unescape(cell: str) -> str:
    return re.sub(r"\\(.)", lambda match: COPY_ESCAPES.get(match[1], match[1]), cell)


def views(url: str) -> dict[str, str]:
    """Returns the definition of each view by name."""
    sql = "SELECT name, sql FROM sqlite_schema WHERE type = 'view'"
    if not url.startswith("sqlite:"):
        schema = "current_schema()" if url.startswith("postgres") else "database()"
        sql = "SELECT table_name, view_definition FROM information_schema.views"
        sql += f" WHERE table_schema = {schema}"
    return {row[0]: row[1] for row in query(url, sql)}


def normalize(cell: str) -> str:
    if re.fullmatch(r"-?\d+\.\d+(e[-+]?\d+)?", cell):
        return f"{Decimal(f'{float(cell):.10g}'):f}"
    if timestamp := re.fullmatch(r"([-\d]{10} [:\d]{8})(\.\d+)?(\+00)?", cell):
        return timestamp[1] + (timestamp[2] or "").rstrip("0.")
    return {"t": "1", "f": "0"}.get(cell, cell)


def sort_lists(row: Row) -> Row:
    return tuple(",".join(sorted(re.split(", ?", cell))) for cell in row)


def compare(source: str, target: str, view: str, definition: str) -> str:
    sql = 'SELECT * FROM "' + view.replace('"', '""') + '"'
    left, right = ([tuple(map(normalize, row)) for row in query(url, sql)] for url in (source, target))
    if Counter(left) == Counter(right):
        return "equal" if left else "empty"
    is_unordered = "group_concat" in definition.lower() and "order by" not in definition.lower()
    if is_unordered and Counter(map(sort_lists, left)) == Counter(map(sort_lists, right)):
        return "equal but for GROUP_CONCAT order"
    return "wrong"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sterna", default="sterna", help="the binary to run")
    parser.add_argument("urls", nargs="+", metavar="SOURCE TARGET")
    args = parser.parse_args()
    if len(args.urls) % 2:
        parser.error("every source needs a target")
    totals: Counter[str] = Counter()
    for pair, (source, target) in enumerate(zip(args.urls[::2], args.urls[1::2], strict=True), 1):
        # Sample databases have triggers and enums. The comparison finds any effect on their views.
        clone = [args.sterna, "clone", source, target, "--accept=changed-results:*"]
        subprocess.run(clone, stdout=sys.stderr, check=True)
        migrated = views(target)
        for view, definition in sorted(views(source).items()):
            result = compare(source, target, view, definition) if view in migrated else "not migrated"
            totals[result] += 1
            print(f"{pair}\t{view}\t{result}")
    print("; ".join(f"{count} {result}" for result, count in totals.most_common()))
    return int(totals["wrong"] > 0)


if __name__ == "__main__":
    sys.exit(main())
