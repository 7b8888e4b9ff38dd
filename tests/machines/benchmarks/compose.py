"""Measures `compose up` beside Docker Compose, each on its own test machine.

An operation ends when the command has returned and every service answers on its published port with the new settings.
CPU is that of the whole machine: the client, the daemons and the containers.
"""

import argparse
import contextlib
import json
import tempfile
import time
from pathlib import Path

from benchmarks.recording import recording
from benchmarks.results import SKIFF
from harness.bench import Bench, http_get, network_of, wait_until
from harness.compose_hosts import NEEDS_DOCKER, Docker, Skiff, has_docker, server

SERVICES = 10
FIRST_PORT = 8100


def up(host, project, answers):
    """Deploys one service for each answer, and waits until all give theirs."""
    ports = dict(enumerate(answers, FIRST_PORT))
    services = {f"web{port}": server(project, answer, ports=[f"{port}:8080"]) for port, answer in ports.items()}
    host.write(project, "compose.yaml", json.dumps({"services": services}))
    host.compose(project, "up", "-d")

    def serving():
        return all(http_get(host.machine.address, port, timeout=0.2) == answer for port, answer in ports.items())

    with network_of(host.machine.bench.pid):
        wait_until("every service answers", serving, pause=0.01)


def measure(host, project):
    """Yields the name, seconds and CPU seconds of each operation on a new project."""
    answers = ["first"] * SERVICES
    operations = {
        f"`up` of {SERVICES} services": lambda: up(host, project, answers),
        "`up` without a change": lambda: up(host, project, answers),
        "`up` of one edit": lambda: up(host, project, ["second", *answers[1:]]),
        "`down`": lambda: host.compose(project, "down"),
    }
    for name, operation in operations.items():
        cpu = host.machine.cpu_seconds()
        start = time.monotonic()
        operation()
        seconds = time.monotonic() - start

        # Work that continues in the background counts as this operation's CPU.
        time.sleep(1)
        yield name, seconds, host.machine.cpu_seconds() - cpu


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    rounds = parser.parse_args().rounds
    if not has_docker():
        parser.error(NEEDS_DOCKER)

    with (
        recording("compose", SKIFF, "Docker") as table,
        contextlib.closing(Bench(Path(tempfile.mkdtemp(prefix="machines-")))) as bench,
    ):
        hosts = {SKIFF: Skiff(bench), "Docker": Docker(bench)}
        table.note(f"Docker {hosts['Docker'].get('/version')['Version']}.")
        for number in range(rounds):
            for column in reversed(hosts) if number % 2 else hosts:
                for name, seconds, cpu in measure(hosts[column], f"round{number}"):
                    table.add(name, "s", seconds, column, cpu)


if __name__ == "__main__":
    main()
