"""Runs the parts of a plan, each with its output in a log."""

import os
import pwd
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from runner.cpu import CpuClock
from runner.plan import ROOT, Lane, Part, Stage
from runner.results import Result, count_tests

interrupted = threading.Event()
_running: set[subprocess.Popen[bytes]] = set()


def interrupt(number: int, _frame: object) -> None:
    """Starts no further part, and has the running ones stop and remove what they created."""
    interrupted.set()

    # The terminal has sent Ctrl-C to the parts too, and a second signal would cut their cleanup short.
    if number != signal.SIGINT:
        for process in list(_running):
            process.send_signal(signal.SIGINT)


def invoking_user() -> pwd.struct_passwd:
    """The owner of the source, who is not root under sudo."""
    return pwd.getpwuid(int(os.environ.get("SUDO_UID", "0")))


def run_part(part: Part, logs: Path) -> Result:
    user = pwd.getpwuid(0) if part.needs_root else invoking_user()
    identity = {"USER": user.pw_name, "LOGNAME": user.pw_name}
    if user != invoking_user():
        # Root must leave no cache in the user's home.
        identity["HOME"] = user.pw_dir

    # A shell ignores SIGINT in the background, but some tests interrupt their clients.
    command = ("env", "--default-signal=INT", *part.command)
    path = logs / f"{part.name}.log"

    clock = CpuClock()
    begun = time.monotonic()
    with path.open("w") as log:
        process = subprocess.Popen(
            command,
            cwd=ROOT,
            env=os.environ | identity,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            user=user.pw_uid,
            group=user.pw_gid,
            extra_groups=os.getgrouplist(user.pw_name, user.pw_gid),
        )

    _running.add(process)
    exit_code = process.wait()
    _running.remove(process)

    counts = count_tests(part, path.read_text(errors="replace"), exit_code)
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
