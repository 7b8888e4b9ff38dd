"""The measured jobs, which are the same for every orchestrator. Each returns its values by the key of a table row."""

import contextlib
import dataclasses
import statistics
import time
from collections.abc import Callable

from benchmarks.peers.client import Request, failures, full_service_at, traffic
from benchmarks.peers.machine import PeerMachine
from benchmarks.peers.orchestrator import Orchestrator
from benchmarks.peers.workload import Workload

Values = dict[str, float]

CLIENT = Workload("client", 1, machine="m1")
HELLO = Workload("hello", 3)
# A hundred probe commands a second would saturate the peers on a small host.
MANY = Workload("many", 100)
WEB = Workload("web", 9, has_probe=True)

MEGABYTE = 1e6
_SETTLED_CORES = 0.3


def _traffic(cluster: Orchestrator, workload: Workload) -> contextlib.AbstractContextManager[list[Request]]:
    # A shell's child has the shell's command line until it calls exec.
    def client() -> list[int]:
        pids = cluster.containers(CLIENT, [cluster.server])
        return pids if len(pids) == 1 else []

    return traffic(cluster.wait("the client runs", client)[0], cluster.locator(workload))


def _wait_until_ready(cluster: Orchestrator, workload: Workload) -> None:
    def is_ready() -> bool:
        return cluster.ready_replicas(workload) == workload.replicas == len(cluster.containers(workload))

    cluster.wait(f"{workload.replicas} replicas of {workload.name} are ready", is_ready, pause=0.1)


def _wait_for_full_service(cluster: Orchestrator, requests: list[Request], since: float, workload: Workload) -> float:
    def recovered_at() -> float:
        return full_service_at(requests.copy(), since, workload.replicas) or 0

    return cluster.wait(f"all replicas of {workload.name} respond and no request fails", recovered_at, pause=0.5)


def _remove(cluster: Orchestrator, workload: Workload) -> None:
    """Deletes a workload, and waits until its cleanup cannot slow the next job."""

    def is_settled() -> bool:
        before = cluster.cpu_seconds()
        time.sleep(2)
        return cluster.cpu_seconds() - before < 2 * _SETTLED_CORES and not cluster.containers(workload)

    cluster.delete(workload)
    cluster.wait(f"{workload.name} is gone and the machines are idle", is_settled)


def start(cluster: Orchestrator) -> Values:
    started_at = time.monotonic()
    cluster.start()
    cluster.create(HELLO)
    cluster.create(CLIENT)

    with _traffic(cluster, HELLO) as requests:
        served = cluster.wait(
            "a request is served", lambda: [request.finished_at for request in requests if request.replica]
        )

    _wait_until_ready(cluster, HELLO)
    return {"start": min(served) - started_at}


def _written_bytes(cluster: Orchestrator) -> int:
    return sum(machine.written_bytes() for machine in cluster.machines)


def idle_meter(cluster: Orchestrator) -> Callable[[Orchestrator], Values]:
    """Returns a job that reports what the cluster has used since this call."""
    written_before = _written_bytes(cluster)
    cpu_before = cluster.cpu_seconds()
    started_at = time.monotonic()

    def read(cluster: Orchestrator) -> Values:
        seconds = time.monotonic() - started_at
        return {
            "idle_cpu": 100 * (cluster.cpu_seconds() - cpu_before) / seconds,
            "idle_writes": (_written_bytes(cluster) - written_before) / MEGABYTE * 3600 / seconds,
            "server_memory": cluster.server.memory_bytes() / MEGABYTE,
            "worker_memory": statistics.mean(worker.memory_bytes() for worker in cluster.workers) / MEGABYTE,
        }

    return read


def replicas(cluster: Orchestrator) -> Values:
    started_at = time.monotonic()
    cluster.create(MANY)
    _wait_until_ready(cluster, MANY)
    seconds = time.monotonic() - started_at

    _remove(cluster, MANY)
    return {"replicas": seconds}


def update(cluster: Orchestrator) -> Values:
    updated = dataclasses.replace(WEB, version="v2")
    cluster.create(WEB)
    _wait_until_ready(cluster, WEB)

    with _traffic(cluster, WEB) as requests:
        _wait_for_full_service(cluster, requests, 0, WEB)

        started_at = time.monotonic()
        cluster.update(updated)
        cluster.wait("the old version has exited", lambda: not cluster.containers(WEB), pause=0.1)
        _wait_until_ready(cluster, updated)
        finished_at = time.monotonic()

        _wait_for_full_service(cluster, requests, finished_at, updated)

    _remove(cluster, updated)
    return {"update": finished_at - started_at, "update_failures": len(failures(requests, started_at))}


def reboot(cluster: Orchestrator) -> Values:
    """Drains and reboots both workers in turn, each while it runs the only replica."""
    workload = Workload("single", 1, has_probe=True, avoided_machine=cluster.server.name, start_seconds=2)
    cluster.create(workload)
    _wait_until_ready(cluster, workload)
    workers = sorted(cluster.workers, key=lambda worker: not cluster.containers(workload, [worker]))

    with _traffic(cluster, workload) as requests:
        _wait_for_full_service(cluster, requests, 0, workload)
        started_at = time.monotonic()

        for worker in workers:
            _reboot_worker(cluster, worker, workload)
            _wait_for_full_service(cluster, requests, time.monotonic(), workload)

    _remove(cluster, workload)
    return {"reboot_failures": len(failures(requests, started_at))}


def _reboot_worker(cluster: Orchestrator, worker: PeerMachine, workload: Workload) -> None:
    cluster.drain(worker)
    cluster.wait(f"the replica has left {worker.name}", lambda: not cluster.containers(workload, [worker]))

    worker.sh("sync --file-system /var/lib")
    worker.power_off()
    worker.boot()
    cluster.resume(worker)


def power_cut(cluster: Orchestrator) -> Values:
    """The machine stays off, so this job is the last."""
    workload = dataclasses.replace(WEB, name="survivor")
    cluster.create(workload)
    _wait_until_ready(cluster, workload)

    # Schedulers spread replicas only roughly, and the loss should be the same for all.
    hosted = {worker: len(cluster.containers(workload, [worker])) for worker in cluster.workers}
    victim = min(hosted, key=lambda worker: abs(hosted[worker] - workload.replicas / len(cluster.machines)))
    assert hosted[victim], f"{victim.name} runs no replica to lose"

    with _traffic(cluster, workload) as requests:
        _wait_for_full_service(cluster, requests, 0, workload)
        cut_at = time.monotonic()
        victim.unplug()
        # A replica that responded while the plug was being pulled must not count as a survivor.
        recovered_at = _wait_for_full_service(cluster, requests, time.monotonic(), workload)

    return {
        "power_cut": recovered_at - cut_at,
        "power_cut_failures": len(failures(requests, cut_at)),
        "lost_replicas": hosted[victim],
    }
