"""Looks at the cluster as its owner can: with `skiff status`, the list of pods, and `ps` and the journal of a machine."""

import collections
import contextlib
import json
import os
import re
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException
from pathlib import Path
from typing import Any

from day.applications import is_service
from day.machines import Production
from day.observations import Line, Observations, Period, Problem, Process, Sample
from harness.bench import BINARY, CommandFailed
from harness.small_machine import SmallMachine

_PERIOD_SECONDS = 3
_TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")


def _role(name: str, arguments: list[str]) -> str | None:
    """Commands and builds have none: they do what a user has requested, and exit."""
    if name == "skiff-dataplane":
        return "proxy"
    if name.startswith("skiff-"):
        return "helper"
    return "server" if name == "skiff" and arguments[1:2] == ["server"] else None


def _process(machine: str, pid: int, arguments: list[str]) -> Process | None:
    folder = Path(f"/proc/{pid}")
    name, _, rest = (folder / "stat").read_text().partition("(")[2].rpartition(")")
    if not (role := _role(name, arguments)):
        return None

    user_ticks, system_ticks = map(int, rest.split()[11:13])
    memory_kib = sum(map(int, re.findall(r"Pss_Anon: +(\d+)", (folder / "smaps_rollup").read_text())))
    descriptors = len(os.listdir(folder / "fd"))
    return Process(machine, role, pid, (user_ticks + system_ticks) / _TICKS_PER_SECOND, memory_kib / 1024, descriptors)


def _runs(pods: list[Any]) -> dict[str, frozenset[str]]:
    runs = collections.defaultdict(set)
    for pod in filter(is_service, pods):
        metadata = pod["metadata"]
        service = f"{metadata['namespace']}/{metadata['labels']['compose.skiff.dev/service']}"
        runs[service].add(metadata["name"])
        if restarts := sum(status["restartCount"] for status in pod["status"].get("containerStatuses", [])):
            runs[f"{service}/crashes"].add(f"{metadata['name']}: {restarts}")
    return {subject: frozenset(found) for subject, found in runs.items()}


def _parse_problems(problems: list[Any]) -> tuple[Problem, ...]:
    def parse(one: Any) -> Problem:
        name = one["subject"]["name"]
        owner = one["subject"].get("namespace") or name
        return Problem(one["kind"], one["severity"], f"{one['summary']}: {one['evidence']}", owner, name)

    return tuple(map(parse, problems))


def _journal(machine: SmallMachine) -> Iterator[Line]:
    text = machine.run("journalctl", "--no-hostname", "--output=short-monotonic", "--identifier=skiff").stdout
    logged = 0.0
    for line in text.splitlines():
        # The further lines of a message have no time.
        if stamp := re.match(r"\[ *([\d.]+)\] ", line):
            logged = float(stamp[1])
        yield Line(logged, machine.name, line[stamp.end() :] if stamp else line)


class Watcher:
    def __init__(self, production: Production, seen: Observations) -> None:
        self._production = production
        self._seen = seen
        self._turn = threading.RLock()

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Takes samples during the block, and collects the journals and alerts after it."""
        stop = threading.Event()

        def repeat() -> None:
            while not stop.wait(_PERIOD_SECONDS):
                self.sample()

        self.sample()
        with ThreadPoolExecutor(1) as pool:
            sampling = pool.submit(repeat)
            try:
                yield
            finally:
                stop.set()
            sampling.result()

        self.sample()
        self._seen.journal += [line for server in self._production.servers for line in _journal(server)]
        for message in self._production.receiver.messages():
            problems = _parse_problems(message["problems"])
            self._seen.alerts.append(Line(message["received"], message["server"], json.dumps(message), problems))

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        with self._turn:
            yield

    def sample(self) -> None:
        with self._turn:
            started = time.monotonic()
            found = (self.processes(), self._containers(), self._problems())
            self._seen.samples.append(Sample(Period(started, time.monotonic()), *found))

    def processes(self) -> tuple[Process, ...]:
        found = []
        for server in self._production.servers:
            for pid, arguments in server.processes().items():
                # The process may have exited since the listing.
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                    found.append(_process(server.name, pid, arguments))
        return tuple(filter(None, found))

    def _containers(self) -> dict[str, frozenset[str]] | None:
        for server in self._production.servers:
            try:
                pods = self._production.cluster.get("/api/v1/pods?labelSelector=compose.skiff.dev/service", server)
            except (OSError, HTTPException):
                continue

            return _runs(pods["items"])
        return None

    def _problems(self) -> tuple[Problem, ...] | None:
        bench = self._production.bench
        try:
            status = bench.run(BINARY, "status", "-o", "json", "--kubeconfig", self._production.laptop.kubeconfig)
        except CommandFailed:
            return None

        return _parse_problems(json.loads(status.stdout)["health"]["problems"])
