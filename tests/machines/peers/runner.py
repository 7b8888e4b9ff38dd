"""Runs jobs on a new cluster, and records their values or the reason why one stopped."""

import contextlib
import http.client
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Collection
from pathlib import Path

from bench import BINARY, ROOT, Bench, CommandFailed
from peers import jobs
from peers.machine import TOOLS
from peers.orchestrator import Orchestrator
from peers.results import Run
from peers.skiff import Skiff
from peers.swarm import Swarm
from peers.upstream import Upstream

JOBS = ("start", "idle", "replicas", "update", "power-cut")

_ORCHESTRATORS: dict[str, Callable[[Bench], Orchestrator]] = {"skiff": Skiff, "swarm": Swarm, "kubernetes": Upstream}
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


def _run_jobs(run: Run, bench: Bench, selected: Collection[str], idle_seconds: int) -> None:
    functions: dict[str, Callable[[Orchestrator], jobs.Values]] = {
        "start": jobs.start,
        "idle": lambda cluster: jobs.idle(cluster, idle_seconds),
        "replicas": jobs.replicas,
        "update": jobs.update,
        "power-cut": jobs.power_cut,
    }

    step = "boot"
    try:
        cluster = _ORCHESTRATORS[run.system](bench)
        run.version = cluster.version()
        for step in (job for job in JOBS if job == "start" or job in selected):
            values = {key: round(value, 3) for key, value in functions[step](cluster).items()}
            run.values |= values
            print(time.strftime("%T"), run.system, values, file=sys.stderr)
    except _JOB_ERRORS as error:
        run.error = f"{step}: {error}"
        for machine in bench.machines.values():
            print(f"== The log of {machine.name} ends:", *machine.log().splitlines()[-20:], sep="\n", file=sys.stderr)


def measure(system: str, selected: Collection[str], idle_seconds: int) -> Run:
    _cache_programs()
    run = Run(system, other_work_cores=_other_work_cores())

    with contextlib.closing(Bench(Path(tempfile.mkdtemp(prefix="machines-")))) as bench:
        _run_jobs(run, bench, selected, idle_seconds)

    run.other_work_cores = max(run.other_work_cores, _other_work_cores())
    return run
