#!/usr/bin/env python3
"""Compares Sterna with alternative tools and native baselines on private servers with equal
settings. Every cell runs once per round. See README.md."""

import argparse
import contextlib
import copy
import dataclasses
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import tempfile

import cells
import dumps
import measure
import servers
import sets
import tpch
from link import Link

ROOT = pathlib.Path(__file__).resolve().parents[2]
STUDIES = {**cells.STUDIES, **dumps.STUDIES}
SETS = [*sets.SETS, "tpch"]


def arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--pair", action="append", choices=cells.PAIRS, help="only this pair (may be repeated)")
    parser.add_argument("--set", action="append", choices=SETS, help="only this data set (may be repeated)")
    parser.add_argument("--cell", action="append", help="only cells whose name matches this regex (may be repeated)")
    parser.add_argument("--study", choices=STUDIES, help="run a study instead: two-phase commit overhead, "
                        "scaling with slots and workers, or backup and restore")
    parser.add_argument("--scale", type=float, default=1.0, help="size of the data sets")
    parser.add_argument("--latency", type=float, default=0, help="round-trip time to each server, in ms")
    parser.add_argument("--runs", type=int, default=5, help="number of rounds")
    parser.add_argument("--slow", action="store_true", help="include tools that take minutes")
    parser.add_argument("--dir", type=pathlib.Path, help="keep server data here instead of in a temporary directory")
    parser.add_argument("--sterna", type=pathlib.Path, default=ROOT / "target/release/sterna", help="the binary")
    parser.add_argument("--before", type=pathlib.Path, help="a second Sterna binary to compare with; it runs "
                        "each Sterna cell in the same round")
    parser.add_argument("--report", type=pathlib.Path, default=ROOT / "target/peers.md", help="report file")
    return parser.parse_args()


def data_sets(options: argparse.Namespace, pair: str) -> list[str]:
    """Returns the requested data sets that can be generated for the pair."""
    names = options.set or SETS
    if "tpch" in names and pair == tpch.PAIR:
        if shutil.which(tpch.GENERATOR):
            return names
        print(f"not measured, {tpch.GENERATOR} is missing: tpch", file=sys.stderr)
    return [name for name in names if name != "tpch"]


def chosen(options, pair, name):
    copies = cells.TPCH if name == "tpch" else cells.PAIRS[pair]
    known = STUDIES[options.study].get(pair, []) if options.study else copies
    if options.slow and not options.study:
        known = known + cells.SLOW.get(pair, [])
    wanted = [cell for cell in known if not options.cell or any(re.search(part, cell.name) for part in options.cell)]
    missing = [cell for cell in wanted if cell.needs and not shutil.which(cell.needs)]
    for cell in missing:
        print(f"not measured, {cell.needs} is missing: {cell.name}", file=sys.stderr)
    found = []
    for cell in wanted:
        if options.before and cell.name.startswith("sterna"):
            found.append(with_build(cell, options.before))
        if cell not in missing:
            found.append(cell)
    return found


def with_build(cell, binary):
    """Returns a copy of a Sterna cell that uses another binary."""
    def by_it(step):
        return lambda bench: step(dataclasses.replace(bench, sterna=binary))

    return dataclasses.replace(cell, name=f"before: {cell.name}", prepare=by_it(cell.prepare), act=by_it(cell.act))


def check_rows(bench, cell):
    """Exits if a table on the target has the wrong row count."""
    counts = bench.target.sql("".join(f"SELECT COUNT(*) FROM {table.name};" for table in bench.tables), bench.database)
    for table, found in zip(bench.tables, map(int, counts.split()), strict=True):
        if found != table.rows:
            raise SystemExit(f"{cell.name}: {found} rows of {table.rows} in {table.name}")


def behind_link(server: servers.Server, latency: float, links: contextlib.ExitStack) -> servers.Server:
    """Returns `server` as seen through a link with the given latency. A file has no link."""
    distant = copy.copy(server)
    if isinstance(server, servers.Server):
        distant.port = links.enter_context(Link(server.port, latency)).port
    return distant


def run_pair(options, folder, pair, name):
    """Runs all rounds for one engine pair and data set. Returns the tables, and the runs by cell name."""
    one, two = pair.split("-")
    database = f"{name}_bench"
    source = servers.ENGINES[one](folder / f"{one}-source", True)
    target = servers.ENGINES[two](folder / f"{two}-target", False)
    links = contextlib.ExitStack()
    try:
        if name == "tpch":
            tables = tpch.make(source, database, options.scale)
        else:
            tables = sets.SETS[name](one, options.scale)
            sets.make(source, database, tables)
        bench = cells.Bench(source, target, database, tables, folder, options.sterna)
        distant = dataclasses.replace(bench, source=behind_link(source, options.latency, links),
                                      target=behind_link(target, options.latency, links))
        runs = {cell.name: [] for cell in chosen(options, pair, name)}
        for turn in range(options.runs):
            for cell in chosen(options, pair, name):
                cell.prepare(bench)
                with cell.workload(bench):
                    run = measure.measure(lambda c=cell: c.act(distant), source, target)
                run.size = cell.size(bench)
                runs[cell.name].append(run)
                print(f"{pair} {name} {turn + 1}/{options.runs} {cell.name}: {run.wall:.2f} s, CPU {run.tool:.1f} + "
                      f"{run.source:.1f} + {run.target:.1f} s, background load {run.noise:.0%}"
                      f"{f', {run.outcome}' if run.outcome else ''}", file=sys.stderr)
                if cell.whole:
                    check_rows(bench, cell)
        return tables, runs
    finally:
        links.close()
        source.stop()
        target.stop()


def format_table(pair, name, tables, runs):
    """Formats one table of the report."""
    if not runs:
        return f"## {pair}, {name}: nothing to measure\n"
    peers = [cell for cell in runs if not cell.startswith(("sterna", "before:", "limit:", "load,"))]
    base = min(peers, key=lambda cell: measure.median(runs[cell], lambda run: run.wall), default=next(iter(runs)))
    lines = [f"## {pair}, {name} ({sum(t.rows for t in tables):,} rows)", "",
             f"| cell | wall s, median [min-max] | quiet runs | ratio to `{base}` | CPU: tool | source | target | "
             "tool's share | MB written | peak memory, verdict |", "|---|---|---|---|---|---|---|---|---|---|"]
    for cell, of in runs.items():
        walls = [run.wall for run in of]
        calm = sum(run.noise <= measure.QUIET for run in of)
        cpu = {end: measure.median(of, lambda run, end=end: getattr(run, end)) for end in ("tool", "source", "target")}
        part = cpu["tool"] / max(sum(cpu.values()), 0.01)
        lines.append(f"| {cell} | {measure.median(of, lambda r: r.wall):.2f} [{min(walls):.2f}-{max(walls):.2f}] | "
                     f"{calm} of {len(of)} | {measure.ratio(of, runs[base], lambda r: r.wall):.2f} | "
                     f"{cpu['tool']:.1f} | {cpu['source']:.1f} | {cpu['target']:.1f} | {part:.0%} | "
                     f"{f'{of[-1].size / 1e6:.1f}' if of[-1].size else ''} | {measure.worst_outcome(of) or ''} |")
    return "\n".join(lines) + "\n"


def main():
    options = arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    if not options.sterna.exists():
        raise SystemExit(f"{options.sterna} does not exist; run cargo build --release")
    if options.before and not options.before.exists():
        raise SystemExit(f"{options.before} does not exist")
    version = subprocess.run([options.sterna, "--version"], capture_output=True, text=True, check=True).stdout.strip()
    temporary = None if options.dir else tempfile.TemporaryDirectory(prefix="sterna-peers-")
    folder = options.dir or pathlib.Path(temporary.name)
    folder.mkdir(parents=True, exist_ok=True)
    folder.chmod(0o755)
    parts = [f"# {version} compared with other tools: {options.runs} rounds, scale {options.scale}, "
             f"{options.latency:g} ms latency, {measure.CORES} cores, {cells.STREAMS} streams in the baselines\n"]
    unverified = []
    for pair in options.pair or (cells.STUDIED if options.study else cells.PAIRS):
        for name in data_sets(options, pair):
            tables, runs = run_pair(options, folder, pair, name)
            parts.append(format_table(pair, name, tables, runs))
            unverified += [f"{pair} {name} {cell}" for cell, of in runs.items()
                           if (outcome := measure.worst_outcome(of)) and outcome.verified is False]
            options.report.parent.mkdir(parents=True, exist_ok=True)
            options.report.write_text("\n".join(parts))
            print(parts[-1])
    if temporary:
        temporary.cleanup()
    if unverified:
        raise SystemExit(f"not verified: {'; '.join(unverified)}")


if __name__ == "__main__":
    main()
