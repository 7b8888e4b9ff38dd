"""Turns the observations and the verdict into text."""

import collections
import re
import statistics
from collections.abc import Iterator

from day.figures import highest_figures
from day.judge import LIMITS
from day.observations import Observations, Problem

_FAULTS_SHOWN = 15
_MEMORY_STEP_MIB = 10


def figures(seen: Observations) -> Iterator[str]:
    writes = sum(map(len, seen.acknowledged.values()))
    yield f"{seen.period.seconds:.0f} s, {len(seen.requests)} requests, {writes} acknowledged writes"

    yield f"\n{'VISITOR':36}{'REQUESTS':>9}{'FAILED':>8}{'P50 MS':>8}{'P99 MS':>8}"
    for kind in sorted(seen.visitor_kinds):
        if requests := [request for request in seen.requests if request.visitor == kind]:
            times = sorted(1000 * request.period.seconds for request in requests)
            failed = sum(bool(request.error) for request in requests)
            yield f"{kind:36}{len(times):9}{failed:8}{times[len(times) // 2]:8.0f}{times[len(times) * 99 // 100]:8.0f}"

    yield f"\n{'EVENT':45}{'COUNT':>8}{'LONGEST S':>10}{'P50 MS':>8}"
    periods = collections.defaultdict(list)
    for action in seen.actions:
        periods[action.name].append(action.period)
    for name, of_event in periods.items():
        during = (request.period for request in seen.requests if any(map(request.period.overlaps, of_event)))
        median_ms = statistics.median([1000 * period.seconds for period in during] or [0])
        yield f"{name:45}{len(of_event):8}{max(period.seconds for period in of_event):10.1f}{median_ms:8.1f}"

    yield f"\n{'FIGURE':45}{'HIGHEST':>8}{'LIMIT':>8}"
    for name, figure in highest_figures(seen).items():
        yield f"{name:45}{figure.value:8.1f}{LIMITS[name]:8}  {figure.machine}"


def faults(verdict: dict[str, list[str]]) -> Iterator[str]:
    for check, found in verdict.items():
        yield f"{check}: {len(found)}"
        # The first of the faults that differ only in their numbers stands for all of them.
        examples: dict[str, str] = {}
        for fault in found:
            examples.setdefault(re.sub(r"\d+", "", fault), fault)
        yield from (f"    {fault}" for fault in list(examples.values())[:_FAULTS_SHOWN])


def _memory_steps(seen: Observations) -> Iterator[tuple[float, str]]:
    shown: dict[int, float] = {}
    for sample in seen.samples:
        for process in sample.processes:
            if abs(process.memory_mib - shown.get(process.pid, 0)) >= _MEMORY_STEP_MIB:
                shown[process.pid] = process.memory_mib
                yield sample.period.end, f"MEMORY {process.machine} {process.role}: {process.memory_mib:.0f} MiB"


def timeline(seen: Observations) -> Iterator[str]:
    """The events, failed requests, problems, memory and journals in one order, in seconds since the sites opened."""
    entries = [(line.time, f"{line.machine} {line.text}") for line in [*seen.journal, *seen.alerts]]
    entries += _memory_steps(seen)
    for action in seen.actions:
        entries += [(action.period.start, f"BEGIN {action.name}"), (action.period.end, f"END {action.name}")]
    for request in seen.requests:
        if request.error:
            entries.append((request.period.end, f"FAILED {request.description}: {request.error}"))

    listed: set[Problem] = set()
    for sample in seen.samples:
        if sample.problems is not None:
            entries += [(sample.period.end, f"LISTED {problem}") for problem in set(sample.problems) - listed]
            entries += [(sample.period.end, f"CLEARED {problem}") for problem in listed - set(sample.problems)]
            listed = set(sample.problems)

    for time, text in sorted(entries, key=lambda entry: entry[0]):
        yield f"{time - seen.period.start:9.3f} {text}"
    for database, lines in seen.database_logs.items():
        yield from (f"{database} {line}" for line in lines)
