"""The verdict on a day, as a pure function of the observations. Each check yields a sentence for each fault."""

import itertools
import re
from collections.abc import Callable, Iterator

from day.figures import highest_figures
from day.observations import Action, Observations, Period, Problem, Sample

# Each is several times what the unoptimized build needs on a busy host, and far below what a spin or a leak reaches.
LIMITS = {
    "proxy: CPU time per request, ms": 6,
    "proxy: CPU time at rest, ms per second": 30,
    "proxy: peak memory, MiB": 100,
    "proxy: growth of memory, MiB": 30,
    "proxy: peak descriptors": 2000,
    "proxy: growth of descriptors": 60,
    "server: CPU time per request, ms": 20,
    "server: CPU time at rest, ms per second": 150,
    "server: peak memory, MiB": 150,
    "server: growth of memory, MiB": 60,
    "server: peak descriptors": 500,
    "server: growth of descriptors": 40,
    "helper: CPU time per request, ms": 1,
    "helper: CPU time at rest, ms per second": 30,
    "helper: peak memory, MiB": 20,
    "helper: growth of memory, MiB": 5,
    "helper: peak descriptors": 500,
    "helper: growth of descriptors": 20,
    "log lines per minute": 100,
    "log lines in a rest": 30,
}
PROTOCOLS = {"HTTP/1.1", "HTTP/2", "WebSocket"}
# Skiff reports a shortage for five minutes after its end, and resolves the alert some time later.
AFTERMATH_SECONDS = 480

_DATABASE_FAULTS = re.compile(
    "|".join(
        (
            # PostgreSQL rejects the health checks that come before it is ready, or while it recovers.
            r"FATAL:(?!  the database system is (starting up|not yet accepting connections))",
            r"PANIC:|terminated by signal|not properly shut down",
            # MariaDB.
            r"\[ERROR\]|crash recovery|Aborted connection",
            # Redis.
            r"crashed by signal|short read|Bad file format|Error writing",
        )
    )
)


def _actions_in(seen: Observations, period: Period) -> list[Action]:
    return [action for action in seen.actions if action.period.overlaps(period)]


def _may_restart(seen: Observations, subject: str, period: Period) -> bool:
    return any(subject in action.restarts for action in _actions_in(seen, period))


def _is_real(seen: Observations, problem: Problem, period: Period) -> bool:
    actions = _actions_in(seen, Period(period.start - AFTERMATH_SECONDS, period.end))
    names = {problem.owner, f"{problem.kind} {problem.owner}", f"{problem.kind} {problem.owner}/{problem.name}"}
    return any(names & action.faults for action in actions)


def _when(seen: Observations, period: Period) -> str:
    names = " and ".join(action.name for action in _actions_in(seen, period)) or "no event"
    return f"at {period.start - seen.period.start:.1f} s, during {names}"


def requests(seen: Observations) -> Iterator[str]:
    for request in seen.requests:
        if request.error:
            yield f"{request.description} ({request.protocol}) failed {_when(seen, request.period)}: {request.error}"


def websockets(seen: Observations) -> Iterator[str]:
    for disconnect in seen.disconnects:
        if not _may_restart(seen, disconnect.service, disconnect.period):
            yield f"a WebSocket to {disconnect.service} was closed {_when(seen, disconnect.period)}"


def writes(seen: Observations) -> Iterator[str]:
    for store, acknowledged in seen.acknowledged.items():
        if lost := acknowledged - seen.stored.get(store, set()):
            yield f"{store} lacks {len(lost)} of {len(acknowledged)} acknowledged writes, such as {min(lost)}"


def events(seen: Observations) -> Iterator[str]:
    for action in seen.actions:
        if action.error:
            yield f"{action.name} failed: {action.error}"


def _runs(sample: Sample) -> dict[str, frozenset[str]]:
    runs = dict(sample.containers or {})
    for process in sample.processes:
        if process.role != "helper":
            subject = f"{process.machine}/{process.role}"
            runs[subject] = runs.get(subject, frozenset()) | {f"pid {process.pid}"}
    return runs


def restarts(seen: Observations) -> Iterator[str]:
    for earlier, later in itertools.pairwise(sample for sample in seen.samples if sample.containers is not None):
        period = Period(earlier.period.start, later.period.end)
        before = _runs(earlier)
        after = _runs(later)

        for subject in sorted(before.keys() | after.keys()):
            old, new = (set(runs.get(subject, ())) for runs in (before, after))
            # After an upgrade, the previous proxy runs beside the new one until its connections have ended.
            has_drained = subject.endswith("/proxy") and set() < new < old
            if old != new and not has_drained and not _may_restart(seen, subject, period):
                change = f"from {sorted(before.get(subject, ()))} to {sorted(after.get(subject, ()))}"
                yield f"{subject} changed {change} {_when(seen, period)}"


def database_logs(seen: Observations) -> Iterator[str]:
    for database, lines in seen.database_logs.items():
        faults = [line for line in lines if _DATABASE_FAULTS.search(line)]
        # A database opens a restore point as it would open its files after a power cut.
        recoveries = [line for line in faults if "not properly shut down" in line]
        expected = sum(f"{database}/recovery" in action.restarts for action in seen.actions)
        for line in recoveries[:expected]:
            faults.remove(line)
        yield from (f"{database} logged: {line}" for line in faults)


def alerts(seen: Observations) -> Iterator[str]:
    for alert in seen.alerts:
        period = Period(alert.time, alert.time)
        if not alert.problems or not all(_is_real(seen, problem, period) for problem in alert.problems):
            yield f"an alert arrived {_when(seen, period)}: {alert.text}"


def status(seen: Observations) -> Iterator[str]:
    for sample in seen.samples:
        expected = {kind for action in _actions_in(seen, sample.period) for kind in action.problems}
        if (sample.problems is None or sample.containers is None) and "ServerDown" not in expected:
            yield f"`status` or the list of pods failed {_when(seen, sample.period)}"

        for problem in sample.problems or ():
            is_expected = problem.kind in expected or _is_real(seen, problem, sample.period)
            if problem.severity != "notice" and not is_expected:
                yield f"`status` listed {problem.kind} {_when(seen, sample.period)}: {problem.summary}"


def resources(seen: Observations) -> Iterator[str]:
    for name, figure in highest_figures(seen).items():
        if figure.value > LIMITS[name]:
            yield f"{name} is {figure.value:.1f} on {figure.machine}, above the limit of {LIMITS[name]}"


def evidence(seen: Observations) -> Iterator[str]:
    """The other checks would pass a day on which nothing was observed."""
    served = [request for request in seen.requests if not request.error]
    for kind in sorted(seen.visitor_kinds - {request.visitor for request in served}):
        yield f"no {kind} was served"
    for protocol in sorted(PROTOCOLS - {request.protocol for request in served}):
        yield f"no request used {protocol}"
    for store in sorted(seen.stored.keys() - seen.acknowledged.keys()):
        yield f"no write to {store} was acknowledged"
    for database in (name for name, lines in seen.database_logs.items() if not lines):
        yield f"the log of {database} is empty"
    if not seen.journal:
        yield "the journals are empty"

    figures = highest_figures(seen)
    for role in ("proxy", "server", "helper"):
        if f"{role}: CPU time at rest, ms per second" not in figures:
            yield f"no {role} was measured at rest"


CHECKS: tuple[Callable[[Observations], Iterator[str]], ...] = (
    requests,
    websockets,
    writes,
    events,
    restarts,
    database_logs,
    alerts,
    status,
    resources,
    evidence,
)


def verdict(seen: Observations) -> dict[str, list[str]]:
    """The faults by the name of their check. A good day has none."""
    faults = {check.__name__: list(check(seen)) for check in CHECKS}
    return {name: found for name, found in faults.items() if found}
