"""The interface between the jobs and a cluster of three machines."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

from benchmarks.peers.machine import PeerMachine
from benchmarks.peers.workload import Workload
from harness.bench import Bench, wait_until

TIMEOUT_SECONDS = 600

T = TypeVar("T")


def in_parallel(action: Callable[[T], object], items: Iterable[T]) -> None:
    with ThreadPoolExecutor() as pool:
        list(pool.map(action, items))


class Orchestrator(ABC):
    """The first machine runs the control plane, and all three run containers."""

    def __init__(self, bench: Bench) -> None:
        self.bench = bench
        self.image: Path = bench.image()
        self.machines: list[PeerMachine] = [bench.boot(name, PeerMachine) for name in ("m1", "m2", "m3")]
        self.server = self.machines[0]
        self.workers = self.machines[1:]

    @abstractmethod
    def version(self) -> str:
        """The versions of the main programs."""

    @abstractmethod
    def start(self) -> None:
        """Forms a cluster from empty disks, loads the image, and waits until all machines accept containers."""

    @abstractmethod
    def create(self, workload: Workload) -> None:
        """Submits a workload and its service. Like `update` and `delete`, it does not wait for the containers."""

    @abstractmethod
    def update(self, workload: Workload) -> None:
        """Starts a rolling update to this version."""

    @abstractmethod
    def delete(self, workload: Workload) -> None:
        """Deletes a workload and its service."""

    @abstractmethod
    def drain(self, worker: PeerMachine) -> None:
        """Runs the system's command that moves a machine's containers away."""

    @abstractmethod
    def resume(self, worker: PeerMachine) -> None:
        """Starts the daemons of a drained machine after its boot, and waits until it accepts containers."""

    @abstractmethod
    def ready_replicas(self, workload: Workload) -> int:
        """The count that the orchestrator reports, over all versions."""

    @abstractmethod
    def locator(self, workload: Workload) -> Callable[[], str]:
        """A function that returns the address for one request. It is called in a container's network namespace."""

    def containers(self, workload: Workload, machines: list[PeerMachine] | None = None) -> list[int]:
        """The pids of this version's containers, from the machines' process tables."""
        return [
            pid
            for machine in machines or self.machines
            for pid, command in machine.processes().items()
            if command == workload.command
        ]

    def cpu_seconds(self) -> float:
        return float(sum(machine.cpu_seconds() for machine in self.machines))

    def wait(self, what: str, condition: Callable[[], T], pause: float = 0.05) -> T:
        """Returns the first true result of `condition`, and fails at once if a daemon exits."""

        def checked() -> T:
            for machine in self.machines:
                machine.check_daemons()
            return condition()

        result: T = wait_until(what, checked, TIMEOUT_SECONDS, pause)
        return result
