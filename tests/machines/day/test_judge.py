"""The judge accepts a good day, and each of its checks finds the fault that is planted in such a day."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from day import judge
from day.observations import Action, Disconnect, Line, Observations, Period, Problem, Process, Request, Rest, Sample

ROLES = ("proxy", "server", "helper")
DEPLOY = Period(21, 29)
RESTART = Period(41, 49)
CALM = Period(61, 62)
SERVER_DOWN = Problem("ServerDown", "warning", "server s1 is down")
DISK_FULL = Problem("DiskFull", "warning", "the disk of s1 is full", "s1")
HOG_DOWN = Problem("WorkloadDown", "critical", "the hog is down", "hog")
EARLY_CHECKS = [f"FATAL:  the database system is {state}" for state in ("starting up", "not yet accepting connections")]
WORKER_DOWN = Problem("WorkloadDown", "critical", "the worker is down", "shop", "worker")

Plant = Callable[[Observations], object]


def processes(time: float) -> tuple[Process, ...]:
    pids = {"proxy": 1, "helper": 2, "server": 3 if time < RESTART.end else 4}
    return tuple(Process("s1", role, pids[role], time / 10_000, 2, 10) for role in ROLES)


def sample(time: float) -> Sample:
    pod = "old" if time < DEPLOY.end else "new"
    return Sample(
        Period(time, time), processes(time), {"notes/web": frozenset({pod}), "notes/db": frozenset({"db"})}, ()
    )


def good_day() -> Observations:
    """A deploy replaces a pod and closes a WebSocket, and Skiff reports a restart of a server and a hog."""
    samples = [sample(time) for time in range(0, 101, 10)]
    samples.insert(5, replace(sample(44), problems=(SERVER_DOWN,)))
    samples.insert(6, replace(sample(45), containers=None, problems=None))
    samples[3] = replace(samples[3], problems=(Problem("WorkloadDegraded", "notice", "a pod is starting"),))
    samples[-3] = replace(samples[-3], problems=(DISK_FULL, HOG_DOWN, WORKER_DOWN))

    return Observations(
        period=Period(0, 100),
        visitor_kinds={"reader"},
        requests=[Request(CALM, "reader", "GET /", protocol) for protocol in judge.PROTOCOLS] * 10,
        disconnects=[Disconnect(Period(25, 31), "notes/web")],
        actions=[
            Action(DEPLOY, "deploy", frozenset({"notes/web"})),
            Action(RESTART, "restart", frozenset({"s1/server"}), frozenset({"ServerDown"})),
            Action(Period(71, 75), "hog", faults=frozenset({"hog", "DiskFull s1", "WorkloadDown shop/worker"})),
        ],
        alerts=[Line(85, "s1", "resolved", (DISK_FULL, HOG_DOWN))],
        samples=samples,
        rests=[Rest(Period(time, time + 8), processes(time), processes(time + 8)) for time in (51, 91)],
        acknowledged={"rows": {"a"}},
        stored={"rows": {"a", "not acknowledged"}},
        database_logs={"notes/db": [*EARLY_CHECKS, "LOG:  checkpoint complete"]},
        journal=[Line(-1, "s1", "starting")] * 1000 + [Line(25, "s1", "deployed")],
    )


def in_samples(since: float, change: Callable[[Sample], Sample]) -> Plant:
    def plant(seen: Observations) -> None:
        seen.samples = [change(one) if one.period.start >= since else one for one in seen.samples]

    return plant


def with_run(service: str, run: str) -> Callable[[Sample], Sample]:
    return lambda one: replace(one, containers=one.containers and {**one.containers, service: frozenset({run})})


def changed(found: tuple[Process, ...], role: str, **values: float) -> tuple[Process, ...]:
    return tuple(replace(process, **values) if process.role == role else process for process in found)


def in_last_sample(role: str, **values: float) -> Plant:
    return in_samples(100, lambda one: replace(one, processes=changed(one.processes, role, **values)))


def in_last_rest(role: str, **values: float) -> Plant:
    def plant(seen: Observations) -> None:
        seen.rests[-1] = replace(seen.rests[-1], after=changed(seen.rests[-1].after, role, **values))

    return plant


def logged(line: str) -> Plant:
    return lambda seen: seen.database_logs["notes/db"].append(line)


# The check, a part of its sentence, and the fault.
FAULTS: list[tuple[str, str, Plant]] = [
    (
        "requests",
        "during restart: HTTP 502",
        lambda seen: seen.requests.append(Request(RESTART, "reader", "POST /", "HTTP/2", "HTTP 502")),
    ),
    ("websockets", "during restart", lambda seen: seen.disconnects.append(Disconnect(RESTART, "notes/web"))),
    ("writes", "rows lacks 1 of 2", lambda seen: seen.acknowledged["rows"].add("b")),
    ("writes", "uploads lacks 1 of 1", lambda seen: seen.acknowledged.update(uploads={"a"})),
    ("events", "backup failed: no space", lambda seen: seen.actions.append(Action(CALM, "backup", error="no space"))),
    ("restarts", "notes/db changed", in_samples(30, with_run("notes/db", "db again"))),
    ("restarts", "notes/web changed", in_samples(50, with_run("notes/web", "newer"))),
    ("restarts", "notes/web/crashes changed", in_samples(30, with_run("notes/web/crashes", "new: 1"))),
    ("restarts", "s1/proxy changed", in_last_sample("proxy", pid=9)),
    ("restarts", "s1/server changed", in_last_sample("server", pid=9)),
    ("database_logs", "signal 9", logged("LOG:  server process (PID 80) was terminated by signal 9: Killed")),
    ("database_logs", "FATAL", logged("FATAL:  the database system is in recovery mode")),
    ("database_logs", "InnoDB", logged("[Note] InnoDB: Starting crash recovery from checkpoint LSN=45093")),
    ("database_logs", "AOF", logged("# !!! Warning: short read while loading the AOF file appendonly.aof!!!")),
    ("alerts", "during restart: s1 is down", lambda seen: seen.alerts.append(Line(45, "s2", "s1 is down"))),
    ("alerts", "too early", lambda seen: seen.alerts.append(Line(65, "s1", "too early", (DISK_FULL,)))),
    (
        "alerts",
        "with a victim",
        lambda seen: seen.alerts.append(Line(73, "s1", "with a victim", (DISK_FULL, replace(HOG_DOWN, owner="shop")))),
    ),
    (
        "status",
        "listed DiskFull",
        in_samples(100, lambda one: replace(one, problems=(replace(DISK_FULL, owner="s2"),))),
    ),
    (
        "status",
        "listed WorkloadDown",
        in_samples(100, lambda one: replace(one, problems=(replace(WORKER_DOWN, name="web"),))),
    ),
    ("status", "listed ServerDown", in_samples(100, lambda one: replace(one, problems=(SERVER_DOWN,)))),
    (
        "status",
        "listed SiteDown",
        in_samples(44, lambda one: replace(one, problems=(Problem("SiteDown", "critical", ""),))),
    ),
    ("status", "failed at 100.0 s", in_samples(100, lambda one: replace(one, problems=None))),
    ("resources", "log lines per minute", lambda seen: seen.journal.extend([Line(70, "s1", "again")] * 1000)),
    ("resources", "log lines in a rest", lambda seen: seen.journal.extend([Line(95, "s1", "again")] * 50)),
    ("evidence", "no crawler was served", lambda seen: seen.visitor_kinds.add("crawler")),
    (
        "evidence",
        "no request used HTTP/2",
        lambda seen: setattr(seen, "requests", [one for one in seen.requests if one.protocol != "HTTP/2"]),
    ),
    ("evidence", "no write to rows", lambda seen: seen.acknowledged.clear()),
    ("evidence", "the log of notes/db", lambda seen: seen.database_logs["notes/db"].clear()),
    ("evidence", "journals", lambda seen: seen.journal.clear()),
    ("evidence", "no proxy was measured", lambda seen: seen.rests.clear()),
]
for role in ROLES:
    FAULTS += [
        ("resources", f"{role}: CPU time per request", in_last_sample(role, cpu_seconds=10)),
        ("resources", f"{role}: CPU time at rest", in_last_rest(role, cpu_seconds=2)),
        ("resources", f"{role}: peak memory", in_last_sample(role, memory_mib=500)),
        ("resources", f"{role}: growth of memory", in_last_rest(role, memory_mib=90)),
        ("resources", f"{role}: peak descriptors", in_last_sample(role, descriptors=5000)),
        ("resources", f"{role}: growth of descriptors", in_last_rest(role, descriptors=200)),
    ]


def test_a_good_day_has_no_fault() -> None:
    assert judge.verdict(good_day()) == {}


def test_a_scheduled_backup_excuses_only_its_server() -> None:
    for role, machine, is_excused in [("server", "s1", True), ("server", "s2", False), ("proxy", "s1", False)]:
        seen = good_day()
        in_last_rest(role, cpu_seconds=2)(seen)
        seen.journal.append(Line(102, machine, "took a backup"))

        assert (judge.verdict(seen) == {}) == is_excused, (role, machine)


@pytest.mark.parametrize(("check", "sentence", "plant"), FAULTS, ids=[sentence for _, sentence, _ in FAULTS])
def test_a_planted_fault_fails_only_its_check(check: str, sentence: str, plant: Plant) -> None:
    seen = good_day()
    plant(seen)

    verdict = judge.verdict(seen)
    assert list(verdict) == [check] and sentence in verdict[check][0], verdict


def test_every_check_and_limit_has_a_planted_fault() -> None:
    assert {check for check, _, _ in FAULTS} == {check.__name__ for check in judge.CHECKS}
    assert [name for name in judge.LIMITS if not any(sentence in name for _, sentence, _ in FAULTS)] == []
