"""A Docker Swarm manager and two workers, with an overlay network.

Services use DNS round robin. Swarm's virtual IPs and routing mesh need IPVS, which not every kernel has.
"""

import contextlib
import http.client
import json
import shlex
import socket
from collections.abc import Callable
from typing import Any

from benchmarks.peers.machine import PeerMachine
from benchmarks.peers.orchestrator import Orchestrator, in_parallel
from benchmarks.peers.workload import PROBE, PROBE_PERIOD_SECONDS, PROBE_TIMEOUT_SECONDS, SURGE, Workload
from harness.bench import IMAGE, Bench, resolve

_SOCKET = "/run/test-docker.sock"
_CONFIGURATION = "/etc/docker/daemon.json"
_NETWORK = "apps"
_EMBEDDED_DNS = "127.0.0.11"


def _docker(machine: PeerMachine, *arguments: object) -> None:
    machine.run("docker", f"--host=unix://{_SOCKET}", *arguments)


def _get(machine: PeerMachine, path: str) -> Any:
    with contextlib.closing(http.client.HTTPConnection("docker")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(30)
        connection.sock.connect(str(machine.path(_SOCKET)))
        connection.request("GET", path)
        response = connection.getresponse()
        body = response.read()

    if response.status != 200:
        raise OSError(f"GET {path}: HTTP {response.status} {body.decode()}")
    return json.loads(body)


class Swarm(Orchestrator):
    def __init__(self, bench: Bench) -> None:
        super().__init__(bench)
        for machine in self.machines:
            machine.write(_CONFIGURATION, json.dumps({"hosts": [f"unix://{_SOCKET}"]}))

    def version(self) -> str:
        docker = self.server.run("dockerd", "--version").stdout.split()[2].rstrip(",")
        containerd = self.server.run("containerd", "--version").stdout.split()[2]
        return f"Docker {docker}, containerd {containerd}"

    def start(self) -> None:
        in_parallel(self._start_daemon, self.machines)

        _docker(self.server, "swarm", "init", "--advertise-addr", self.server.address)
        token = _get(self.server, "/swarm")["JoinTokens"]["Worker"]
        join = ("swarm", "join", "--token", token, f"{self.server.address}:2377")
        in_parallel(lambda worker: _docker(worker, *join), self.workers)
        _docker(self.server, "network", "create", "--driver=overlay", _NETWORK)

        self._wait_for_nodes()

    def _wait_for_nodes(self) -> None:
        def ready_nodes() -> int:
            return sum(node["Status"]["State"] == "ready" for node in _get(self.server, "/nodes"))

        self.wait("all nodes are ready", lambda: ready_nodes() == len(self.machines))

    def _start_daemon(self, machine: PeerMachine) -> None:
        # Otherwise each task would first try to pull its image, which Kubernetes does not do either.
        machine.variables += ("DOCKER_SERVICE_PREFER_OFFLINE_IMAGE=1",)
        machine.spawn("dockerd")
        self.wait("Docker serves", lambda: _get(machine, "/version"))
        _docker(machine, "load", "--input", self.image)

    def create(self, workload: Workload) -> None:
        flags = [
            f"--name={workload.name}",
            f"--replicas={workload.replicas}",
            f"--network={_NETWORK}",
            "--endpoint-mode=dnsrr",
            f"--update-parallelism={SURGE}",
            "--update-order=start-first",
        ]
        if workload.has_probe:
            flags += [
                f"--health-cmd={PROBE}",
                f"--health-interval={PROBE_PERIOD_SECONDS}s",
                f"--health-timeout={PROBE_TIMEOUT_SECONDS}s",
            ]
        if workload.machine:
            flags.append(f"--constraint=node.hostname=={workload.machine}")
        if workload.avoided_machine:
            flags.append(f"--constraint=node.hostname!={workload.avoided_machine}")

        _docker(self.server, "service", "create", "--detach", "--no-resolve-image", *flags, IMAGE, *workload.command)

    def update(self, workload: Workload) -> None:
        arguments = f"--args={shlex.join(workload.command)}"
        _docker(self.server, "service", "update", "--detach", "--no-resolve-image", arguments, workload.name)

    def delete(self, workload: Workload) -> None:
        _docker(self.server, "service", "rm", workload.name)

    def drain(self, worker: PeerMachine) -> None:
        _docker(self.server, "node", "update", "--availability=drain", worker.name)

    def resume(self, worker: PeerMachine) -> None:
        self._start_daemon(worker)
        self.wait("the worker has rejoined", lambda: _get(worker, "/info")["Swarm"]["LocalNodeState"] == "active")
        self._wait_for_nodes()
        _docker(self.server, "node", "update", "--availability=active", worker.name)

    def ready_replicas(self, workload: Workload) -> int:
        # A task with a health check counts as running only once it is healthy.
        services = {service["Spec"]["Name"]: service for service in _get(self.server, "/services?status=true")}
        return int(services[workload.name]["ServiceStatus"]["RunningTasks"])

    def locator(self, workload: Workload) -> Callable[[], str]:
        return lambda: str(resolve(workload.name, _EMBEDDED_DNS, timeout=1))
