"""Measures whole jobs on Skiff, Docker Swarm and Kubernetes, each on three test machines. It installs the peers."""

import argparse
import signal
import subprocess
import sys

from benchmarks.peers.runner import JOBS, Run, install, measure
from benchmarks.recording import recording
from benchmarks.results import SKIFF, Table

SYSTEMS = {"skiff": SKIFF, "swarm": "Docker Swarm", "kubernetes": "Kubernetes"}
# The title and the unit of each value.
ROWS = {
    "start": ("Start to the first served request", "s"),
    "replicas": ("100 replicas Ready", "s"),
    "update": ("Rolling update of 9 replicas", "s"),
    "update_failures": ("Failed requests in the update", ""),
    "reboot_failures": ("Failed requests in two reboots under one replica", ""),
    "power_cut": ("Power cut until full service", "s"),
    "power_cut_failures": ("Failed requests after the power cut", ""),
    "server_memory": ("Idle memory of the server", "MB"),
    "worker_memory": ("Idle memory of a worker", "MB"),
    "idle_cpu": ("Idle CPU of the cluster, in one core", "%"),
    "idle_writes": ("Disk writes of the cluster per idle hour", "MB"),
}
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
BUSY_CORES = 0.25


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=positive, default=3, help="clusters of each system (default: 3)")
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=list(SYSTEMS))
    parser.add_argument("--jobs", nargs="+", choices=JOBS, default=JOBS, help="start always runs")
    parser.add_argument("--idle-seconds", type=positive, default=300, help="length of the idle job (default: 300)")
    return parser.parse_args()


def stop(*_: object) -> None:
    """Exits through the cleanup of the machines, which a second signal must not cut short."""
    for number in STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    sys.exit("interrupted")


def add_run(table: Table, run: Run) -> None:
    system = SYSTEMS[run.system]
    for key, (title, unit) in ROWS.items():
        if key in run.values:
            table.add(title, unit, run.values[key], system)

    if run.version and system != SKIFF:
        table.note(f"{run.version}.")
    if run.other_work_cores > BUSY_CORES:
        table.note("The host was busy with other work.")
    if run.error:
        table.note(f"{system} stopped at {run.error}")


def main() -> int:
    arguments = parse_arguments()
    try:
        install()
    except subprocess.CalledProcessError:
        sys.exit("installing the peers failed: fix the error above, and run this again")

    for stop_signal in STOP_SIGNALS:
        signal.signal(stop_signal, stop)

    has_failed = False
    with recording("jobs", *SYSTEMS.values()) as table:
        for number in range(arguments.runs):
            # The order rotates, so a drift in the host's speed favours no system.
            first = number % len(arguments.systems)
            systems = arguments.systems[first:] + arguments.systems[:first]
            for run in measure(systems, arguments.jobs, arguments.idle_seconds):
                add_run(table, run)
                has_failed |= run.error is not None

    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
