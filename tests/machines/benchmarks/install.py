"""Measures the time from `skiff install` to a Ready node, on new namespace machines with systemd. Run it as root:

SKIFF_BINARY=$PWD/target/release/skiff tests/machines/benchmark install --runs 10
"""

import argparse
import contextlib
import statistics
import tempfile
import time
from pathlib import Path

from harness.bench import BINARY, Bench
from harness.systemd_machine import SystemdMachine
from installation.test_install import join_flags


def time_install(machine: SystemdMachine, *flags: str) -> float:
    begun = time.monotonic()
    machine.skiff("install", *flags)
    return time.monotonic() - begun


def measure() -> dict[str, float]:
    """The seconds that a first server takes, and then an agent that joins it."""
    with contextlib.closing(Bench(Path(tempfile.mkdtemp(prefix="machines-")))) as bench:
        server, agent = bench.boot("s1", SystemdMachine), bench.boot("a1", SystemdMachine)
        return {"server": time_install(server, "server"), "agent": time_install(agent, *join_flags(server))}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=5, help="number of clusters to install (default: 5)")
    count: int = parser.parse_args().runs
    if count < 1:
        parser.error("--runs must be at least 1")
    runs = [measure() for _ in range(count)]
    print(f"install to Ready with {BINARY}, {count} runs")
    for role in ("server", "agent"):
        seconds = [run[role] for run in runs]
        print(f"{role}: median {statistics.median(seconds):.2f} s, range {min(seconds):.2f} to {max(seconds):.2f} s")


if __name__ == "__main__":
    main()
