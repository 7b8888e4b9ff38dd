"""Runs jobs on new clusters, and records their values or the reason why one stopped."""

import contextlib
import dataclasses
import http.client
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Collection, Iterator
from pathlib import Path

from benchmarks.peers import jobs
from benchmarks.peers.machine import TOOLS
from benchmarks.peers.orchestrator import Orchestrator
from benchmarks.peers.skiff import Skiff
from benchmarks.peers.swarm import Swarm
from benchmarks.peers.upstream import Upstream
from harness.bench import BINARY, ROOT, Bench, CommandFailed

JOBS = ("start", "idle", "replicas", "update", "reboot", "power-cut")

_ORCHESTRATORS: dict[str, Callable[[Bench], Orchestrator]] = {"skiff": Skiff, "swarm": Swarm, "kubernetes": Upstream}
_BUSY_JOBS = {"replicas": jobs.replicas, "update": jobs.update, "reboot": jobs.reboot, "power-cut": jobs.power_cut}
# Lets the previous cluster's start or removal finish.
_PAUSE_SECONDS = 3
_JOB_ERRORS = (AssertionError, CommandFailed, OSError, http.client.HTTPException, subprocess.TimeoutExpired)


def install() -> None:
    subprocess.run([ROOT / "tests/tools/peers", TOOLS], check=True, stdout=sys.stderr)


def _cache_programs() -> None:
    """Reads all programs into the page cache, so that no start waits for the host's disk."""
    subprocess.run(["cat", BINARY, *(TOOLS / "bin").iterdir()], check=True, stdout=subprocess.DEVNULL)


def _other_work_cores() -> float:
    """The host's CPU use in user mode over a second. The kernel may still be removing the previous machines."""

    def user_seconds() -> float:
        _, user, nice = Path("/proc/stat").read_text().split()[:3]
        return (int(user) + int(nice)) / os.sysconf("SC_CLK_TCK")

    before = user_seconds()
    time.sleep(1)
    return round(user_seconds() - before, 2)


@dataclasses.dataclass
class Run:
    """The jobs of one cluster."""

    system: str
    version: str = ""
    # The host's CPU use before the cluster's start or after its end, whichever is higher.
    other_work_cores: float = 0
    values: dict[str, float] = dataclasses.field(default_factory=dict)
    error: str | None = None


class _Contender:
    """One system's cluster and its results. After an error, it skips the remaining jobs."""

    def __init__(self, system: str, cleanup: contextlib.ExitStack) -> None:
        self.run = Run(system)
        self.cleanup = cleanup.enter_context(contextlib.ExitStack())
        self.bench = self.cleanup.enter_context(contextlib.closing(Bench(Path(tempfile.mkdtemp(prefix="machines-")))))

        with self._recording_errors("boot"):
            self.cluster = _ORCHESTRATORS[system](self.bench)
            self.run.version = self.cluster.version()

    @contextlib.contextmanager
    def _recording_errors(self, step: str) -> Iterator[None]:
        try:
            yield
        except _JOB_ERRORS as error:
            self.run.error = f"{step}: {error}"
            for machine in self.bench.machines.values():
                end = machine.log().splitlines()[-20:]
                print(f"== The log of {machine.name} ends:", *end, sep="\n", file=sys.stderr)

    def do(self, name: str, job: Callable[[Orchestrator], jobs.Values]) -> None:
        if self.run.error:
            return

        with self._recording_errors(name):
            values = {key: round(value, 3) for key, value in job(self.cluster).items()}
            self.run.values |= values
            print(time.strftime("%T"), self.run.system, values, file=sys.stderr)


def _idle_together(contenders: list[_Contender], seconds: int) -> None:
    running = [contender for contender in contenders if not contender.run.error]
    # Work that follows the start is not idle cost.
    time.sleep(seconds / 10)

    meters = [jobs.idle_meter(contender.cluster) for contender in running]
    time.sleep(seconds)
    for contender, meter in zip(running, meters, strict=True):
        contender.do("idle", meter)


def measure(systems: list[str], selected: Collection[str], idle_seconds: int) -> list[Run]:
    """The clusters idle together, and take turns at the other jobs."""
    _cache_programs()
    other_work_cores = _other_work_cores()

    with contextlib.ExitStack() as cleanup:
        contenders = [_Contender(system, cleanup) for system in systems]
        for contender in contenders:
            time.sleep(_PAUSE_SECONDS)
            contender.do("start", jobs.start)

        if "idle" in selected:
            _idle_together(contenders, idle_seconds)

        for contender in contenders:
            time.sleep(_PAUSE_SECONDS)
            for name in (name for name in _BUSY_JOBS if name in selected):
                contender.do(name, _BUSY_JOBS[name])
            contender.cleanup.close()

    other_work_cores = max(other_work_cores, _other_work_cores())
    return [dataclasses.replace(contender.run, other_work_cores=other_work_cores) for contender in contenders]
