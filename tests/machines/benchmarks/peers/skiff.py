"""A Skiff server and two agents, with default settings."""

from benchmarks.peers.kubernetes_api import KubernetesApi
from benchmarks.peers.machine import PeerMachine
from harness.bench import BINARY


class Skiff(KubernetesApi):
    kubeconfig = "/var/lib/skiff/server/admin.kubeconfig"

    def version(self) -> str:
        return str(self.server.skiff("--version").stdout.strip())

    def start(self) -> None:
        self.server.spawn(BINARY, "server")
        self.wait_for_api()

        lines = self.server.skiff("token", "create").stdout.splitlines()
        token = next(line for line in lines if line.startswith("K"))
        for worker in self.workers:
            worker.spawn(BINARY, "agent", "--server", self.server.address, "--token", token)

        self.server.skiff("image", "import", self.image)
        self.wait_for_nodes()

    def start_node(self, worker: PeerMachine) -> None:
        worker.spawn(BINARY, "agent", "--server", self.server.address)
