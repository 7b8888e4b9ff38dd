"""Measures `skiff install` and `skiff cluster create` on new namespace machines with systemd. Run it as root:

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
from harness.workstation import boot_hosts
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


def measure_creation() -> dict[str, float]:
    """The seconds that three servers take over SSH, and those of them between the first and the last copied byte."""
    with contextlib.closing(Bench(Path(tempfile.mkdtemp(prefix="machines-")))) as bench:
        workstation, _ = boot_hosts(bench, "s1", "s2", "s3")
        begun = time.monotonic()
        with workstation.spawn_skiff("cluster", "create", "s1", "s2", "s3") as process:
            lines = [(time.monotonic(), line) for line in process.stdout]
            assert process.wait() == 0, "".join(line for _, line in lines)

        copying = [moment for moment, line in lines if "copying the binary" in line]
        return {"three servers over SSH": time.monotonic() - begun, "of which copying": copying[-1] - copying[0]}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=5, help="number of clusters to install (default: 5)")
    count: int = parser.parse_args().runs
    if count < 1:
        parser.error("--runs must be at least 1")
    runs = [measure() | measure_creation() for _ in range(count)]
    print(f"install to Ready with {BINARY}, {count} runs")
    for role in runs[0]:
        seconds = [run[role] for run in runs]
        print(f"{role}: median {statistics.median(seconds):.2f} s, range {min(seconds):.2f} to {max(seconds):.2f} s")


if __name__ == "__main__":
    main()
