"""Runs workloads through the Kubernetes API, with the same kubectl and manifests for Skiff and upstream."""

import base64
import contextlib
import http.client
import json
import re
import ssl
from abc import abstractmethod
from collections.abc import Callable
from typing import Any

from benchmarks.peers.machine import PeerMachine
from benchmarks.peers.orchestrator import Orchestrator
from benchmarks.peers.workload import PORT, PROBE, PROBE_PERIOD_SECONDS, PROBE_TIMEOUT_SECONDS, SURGE, Workload
from harness import bench


def _manifest(workload: Workload) -> str:
    container: dict[str, object] = {"name": "web", "image": bench.IMAGE, "command": workload.command}
    if workload.has_probe:
        container["readinessProbe"] = {
            "exec": {"command": ["/bin/sh", "-c", PROBE]},
            "periodSeconds": PROBE_PERIOD_SECONDS,
            "timeoutSeconds": PROBE_TIMEOUT_SECONDS,
        }

    pod: dict[str, object] = {"containers": [container]}
    if workload.machine:
        pod["nodeSelector"] = {"kubernetes.io/hostname": workload.machine}
    if workload.avoided_machine:
        other = {"key": "kubernetes.io/hostname", "operator": "NotIn", "values": [workload.avoided_machine]}
        required = {"nodeSelectorTerms": [{"matchExpressions": [other]}]}
        pod["affinity"] = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}}

    strategy = {"rollingUpdate": {"maxSurge": SURGE, "maxUnavailable": 0}}
    deployment = bench.workload("Deployment", workload.name, pod, replicas=workload.replicas, strategy=strategy)
    spec = {"selector": {"app": workload.name}, "ports": [{"port": PORT}]}
    service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": workload.name}, "spec": spec}
    return json.dumps({"apiVersion": "v1", "kind": "List", "items": [service, deployment]})


class KubernetesApi(Orchestrator):
    # The administrator's kubeconfig on the first machine.
    kubeconfig: str

    def wait_for_api(self) -> None:
        text = self.wait("the kubeconfig exists", self.server.path(self.kubeconfig).read_text)
        fields = re.findall(r'([\w-]+)-data"?: *"?([\w+/=]+)', text)
        pem = {key: base64.b64decode(data).decode() for key, data in fields}
        identity = self.bench.dir / "admin.pem"
        identity.write_text(pem["client-certificate"] + pem["client-key"])

        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._tls.load_verify_locations(cadata=pem["certificate-authority"])
        self._tls.load_cert_chain(identity)
        self.wait("the API is ready", lambda: self._read("/readyz"), pause=0.1)

    def wait_for_nodes(self) -> None:
        def schedulable() -> int:
            nodes = self._get("/api/v1/nodes")["items"]
            return sum(bench.is_ready(node) and not node["spec"].get("taints") for node in nodes)

        self.wait("all nodes accept pods", lambda: schedulable() == len(self.machines), pause=0.1)

    def _read(self, path: str) -> bytes:
        connection = http.client.HTTPSConnection(self.server.address, 6443, context=self._tls, timeout=30)
        with bench.network_of(self.bench.pid), contextlib.closing(connection):
            connection.request("GET", path)
            response = connection.getresponse()
            body = response.read()

        if response.status != 200:
            raise OSError(f"GET {path}: HTTP {response.status} {body.decode()}")
        return body

    def _get(self, path: str) -> Any:
        return json.loads(self._read(path))

    def _kubectl(self, workload: Workload, *arguments: str) -> None:
        self.server.run("kubectl", "--kubeconfig", self.kubeconfig, *arguments, "-f", "-", input=_manifest(workload))

    def create(self, workload: Workload) -> None:
        self._kubectl(workload, "apply", "--server-side", "--validate=false")

    def update(self, workload: Workload) -> None:
        self.create(workload)

    def delete(self, workload: Workload) -> None:
        self._kubectl(workload, "delete", "--wait=false")

    def drain(self, worker: PeerMachine) -> None:
        self.server.run("kubectl", "--kubeconfig", self.kubeconfig, "drain", worker.name)

    @abstractmethod
    def start_node(self, worker: PeerMachine) -> None:
        """Starts the daemons of a machine that has joined before."""

    def resume(self, worker: PeerMachine) -> None:
        def has_returned() -> bool:
            node = self._get(f"/api/v1/nodes/{worker.name}")
            return bool(node["status"]["nodeInfo"]["bootID"] == boot_id and bench.is_ready(node))

        boot_id = worker.path("/proc/sys/kernel/random/boot_id").read_text().strip()
        self.start_node(worker)
        self.wait(f"{worker.name} has returned", has_returned, pause=0.1)

        self.server.run("kubectl", "--kubeconfig", self.kubeconfig, "uncordon", worker.name)
        self.wait_for_nodes()

    def ready_replicas(self, workload: Workload) -> int:
        deployment = self._get(f"/apis/apps/v1/namespaces/default/deployments/{workload.name}")
        return int(deployment.get("status", {}).get("readyReplicas", 0))

    def locator(self, workload: Workload) -> Callable[[], str]:
        address: str = self._get(f"/api/v1/namespaces/default/services/{workload.name}")["spec"]["clusterIP"]
        return lambda: address
