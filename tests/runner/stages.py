"""Runs the parts of a plan, each with its output in a log."""

import os
import pwd
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from runner.cpu import CpuClock
from runner.plan import ROOT, Lane, Part, Stage
from runner.results import Result, count_tests

# Set on Ctrl-C. The terminal signals the running parts too, and they remove what they created.
interrupted = threading.Event()


def invoking_user() -> pwd.struct_passwd:
    """The owner of the source, who is not root under sudo."""
    return pwd.getpwuid(int(os.environ.get("SUDO_UID", "0")))


def run_part(part: Part, logs: Path) -> Result:
    user = pwd.getpwuid(0) if part.needs_root else invoking_user()
    # Root must leave no cache in the user's home.
    home = {"HOME": user.pw_dir} if user != invoking_user() else {}
    # A shell ignores SIGINT in the background, but some tests interrupt their clients.
    command = ("env", "--default-signal=INT", *part.command)
    path = logs / f"{part.name}.log"

    clock = CpuClock()
    begun = time.monotonic()
    with path.open("w") as log:
        exit_code = subprocess.call(
            command,
            cwd=ROOT,
            env=os.environ | home,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            user=user.pw_uid,
            group=user.pw_gid,
            extra_groups=os.getgrouplist(user.pw_name, user.pw_gid),
        )

    counts = count_tests(path.read_text(errors="replace"), exit_code)
    result = Result(part.name, *counts, time.monotonic() - begun, clock.stop())
    print(result.row(), flush=True)

    return result


def run_stages(stages: list[Stage], logs: Path) -> list[Result]:
    def run_lane(lane: Lane) -> list[Result]:
        return [run_part(part, logs) for part in lane if not interrupted.is_set()]

    results = []
    for stage in stages:
        with ThreadPoolExecutor(len(stage)) as pool:
            results += [result for lane in pool.map(run_lane, stage) for result in lane]

    return results
