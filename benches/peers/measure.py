"""Measures one run of a cell: wall time, CPU time of the tool and each server, and background load."""

import dataclasses
import os
import pathlib
import resource
import statistics
import time

TICKS = os.sysconf("SC_CLK_TCK")
CORES = os.cpu_count()
QUIET = 0.15


@dataclasses.dataclass
class Outcome:
    """What a cell that runs `sterna clone` returns."""

    peak_mib: int
    verified: bool | None  # None if verification is off

    def __str__(self) -> str:
        return f"{self.peak_mib} MiB" + {True: ", verified", False: ", NOT VERIFIED", None: ""}[self.verified]


@dataclasses.dataclass
class Run:
    """One run of a cell, in seconds. `noise` is the CPU share used by unrelated processes."""

    wall: float
    tool: float
    source: float
    target: float
    noise: float
    size: int = 0  # bytes written to files
    outcome: Outcome | None = None

    @property
    def cpu(self):
        return self.tool + self.source + self.target


def machine():
    """Busy and stolen CPU seconds of the whole machine."""
    fields = [int(word) for word in pathlib.Path("/proc/stat").read_text().split("\n")[0].split()[1:]]
    user, nice, system, _idle, _wait, irq, soft, steal = fields[:8]
    return (user + nice + system + irq + soft + steal) / TICKS


def children():
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def own():
    used = resource.getrusage(resource.RUSAGE_SELF)
    return used.ru_utime + used.ru_stime


def measure(act, source, target):
    """Calls `act` and returns its measurements."""
    before = (machine(), children(), own(), source.cpu(), target.cpu())
    began = time.monotonic()
    result = act()
    wall = time.monotonic() - began
    after = (machine(), children(), own(), source.cpu(), target.cpu())
    busy, tool, self_, one, two = (b - a for a, b in zip(before, after))
    noise = max(0.0, busy - tool - self_ - one - two) / (wall * CORES)
    return Run(wall, tool, one, two, noise, outcome=result if isinstance(result, Outcome) else None)


def quiet(runs):
    """Returns the runs with little background load, or all runs if fewer than two qualify."""
    calm = [run for run in runs if run.noise <= QUIET]
    return calm if len(calm) >= 2 else runs


def worst_outcome(runs: list[Run]) -> Outcome | None:
    """Returns the highest peak memory, and whether every run was verified."""
    outcomes = [run.outcome for run in runs if run.outcome]
    if not outcomes:
        return None
    return Outcome(max(one.peak_mib for one in outcomes), outcomes[0].verified and all(one.verified for one in outcomes))


def median(runs, of):
    return statistics.median(of(run) for run in quiet(runs))


def ratio(runs, base, of):
    """Returns the median of the per-round ratios cell / base, preferring quiet rounds."""
    pairs = list(zip(runs, base))
    calm = [(a, b) for a, b in pairs if a.noise <= QUIET and b.noise <= QUIET]
    chosen = calm if len(calm) >= 2 else pairs
    return statistics.median(of(a) / max(of(b), 0.01) for a, b in chosen)
