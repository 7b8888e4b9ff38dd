"""What Skiff has used during a day, computed from the observations. The judge compares these with its limits."""

import collections
import itertools
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

from day.observations import Observations, Period, Process

_BACKUP_SECONDS = 30


@dataclass(frozen=True)
class Figure:
    name: str
    machine: str
    value: float


def _by_role(processes: Iterable[Process], value: Callable[[Process], float]) -> dict[tuple[str, str], float]:
    totals: dict[tuple[str, str], float] = collections.defaultdict(float)
    for process in processes:
        totals[process.machine, process.role] += value(process)
    return totals


def _increase(
    before: Iterable[Process], after: Iterable[Process], value: Callable[[Process], float]
) -> dict[tuple[str, str], float]:
    """A process that is new counts from zero."""
    former = {process.pid: value(process) for process in before}
    return _by_role(after, lambda process: value(process) - former.get(process.pid, 0))


def _cpu_seconds(process: Process) -> float:
    return process.cpu_seconds


_LEVELS: dict[str, Callable[[Process], float]] = {
    "memory, MiB": lambda process: process.memory_mib,
    "descriptors": lambda process: process.descriptors,
}


def _backs_up(seen: Observations, machine: str, period: Period) -> bool:
    """A server takes its scheduled backups at any time, and logs each when it is complete."""
    ends = (line.time for line in seen.journal if line.machine == machine and "took a backup" in line.text)
    return any(period.start <= end <= period.end + _BACKUP_SECONDS for end in ends)


def _cpu(seen: Observations) -> Iterator[Figure]:
    used: dict[str, float] = collections.defaultdict(float)
    for earlier, later in itertools.pairwise(seen.samples):
        # A hog's helper writes its flood of logs, which is no cost of the visitors' requests.
        period = Period(earlier.period.start, later.period.end)
        has_hog = any(action.faults and action.period.overlaps(period) for action in seen.actions)

        for (_, role), seconds in _increase(earlier.processes, later.processes, _cpu_seconds).items():
            used[role] += 0 if has_hog and role == "helper" else seconds
    for role, seconds in used.items():
        yield Figure(f"{role}: CPU time per request, ms", "all machines", 1000 * seconds / max(len(seen.requests), 1))

    for rest in seen.rests:
        for (machine, role), seconds in _increase(rest.before, rest.after, _cpu_seconds).items():
            if role != "server" or not _backs_up(seen, machine, rest.period):
                yield Figure(f"{role}: CPU time at rest, ms per second", machine, 1000 * seconds / rest.period.seconds)


def _levels(seen: Observations) -> Iterator[Figure]:
    # Each long-lived process is compared with itself, at the first and the last rest that it has lived through.
    lives: dict[int, list[Process]] = collections.defaultdict(list)
    for process in (process for rest in seen.rests for process in rest.after):
        lives[process.pid].append(process)

    for name, value in _LEVELS.items():
        for sample in seen.samples:
            for (machine, role), level in _by_role(sample.processes, value).items():
                yield Figure(f"{role}: peak {name}", machine, level)
        for first, *_, last in (life for life in lives.values() if len(life) > 1):
            yield Figure(f"{first.role}: growth of {name}", first.machine, value(last) - value(first))


def _log_volume(seen: Observations) -> Iterator[Figure]:
    lines = [line for line in seen.journal if line.time >= seen.period.start]
    for machine, count in collections.Counter(line.machine for line in lines).items():
        yield Figure("log lines per minute", machine, 60 * count / seen.period.seconds)

    for rest in seen.rests:
        machines = (line.machine for line in lines if rest.period.start <= line.time <= rest.period.end)
        for machine, count in collections.Counter(machines).items():
            yield Figure("log lines in a rest", machine, count)


def highest_figures(seen: Observations) -> dict[str, Figure]:
    """The highest value of each figure, over all machines and times."""
    figures = sorted([*_cpu(seen), *_levels(seen), *_log_volume(seen)], key=lambda figure: (figure.name, figure.value))
    return {figure.name: figure for figure in figures}
