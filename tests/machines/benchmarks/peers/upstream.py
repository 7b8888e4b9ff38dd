"""Upstream Kubernetes with containerd, and with the certificates and flags that kubeadm generates.

No registry is reachable, so the control plane and kube-proxy are plain processes. There is no CoreDNS, and the pod
network is a bridge with static routes. A real cluster starts later and uses more memory than this one.
"""

import json
import re

from benchmarks.peers.kubernetes_api import KubernetesApi
from benchmarks.peers.machine import PeerMachine
from benchmarks.peers.orchestrator import in_parallel
from harness.bench import Bench

_DIRECTORY = "/etc/kubernetes"
_CA = f"{_DIRECTORY}/pki/ca.crt"
_SOCKET = "/run/containerd/containerd.sock"
_POD_RANGE = "10.244.0.0/16"
_PAUSE_IMAGE = "pause:test"

_CONTAINERD = f"""version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/{_PAUSE_IMAGE}"
# Lowering an OOM score needs CAP_SYS_RESOURCE, which root lacks on some test hosts.
restrict_oom_score_adj = true
cni.bin_dir = "/usr/lib/cni"
cni.conf_dir = "{_DIRECTORY}/cni"
"""
_KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"x509": {"clientCAFile": _CA}},
    "containerRuntimeEndpoint": f"unix://{_SOCKET}",
    # Without an address, the kubelet would record a warning event for each pod.
    "clusterDNS": ["10.96.0.10"],
    "clusterDomain": "cluster.local",
    "failSwapOn": False,
}


def _pod_subnet(machine: PeerMachine) -> str:
    return f"10.244.{machine.octet}.0/24"


class Upstream(KubernetesApi):
    kubeconfig = f"{_DIRECTORY}/super-admin.conf"

    def __init__(self, bench: Bench) -> None:
        super().__init__(bench)
        self._pause = bench.image(_PAUSE_IMAGE, Entrypoint=["sleep", "1000000"])
        self._release = re.findall(r"v[\d.]+", self.server.run("kubelet", "--version").stdout)[0]
        self._etcd_release = self.server.run("etcd", "--version").stdout.split()[2]

        self._configure_kubeadm()
        for machine in self.machines:
            self._configure_node(machine)

    def _configure_kubeadm(self) -> None:
        init = {
            "kind": "InitConfiguration",
            "localAPIEndpoint": {"advertiseAddress": self.server.address},
            "nodeRegistration": {"criSocket": f"unix://{_SOCKET}"},
        }
        cluster = {
            "kind": "ClusterConfiguration",
            "kubernetesVersion": self._release,
            # kubeadm chooses the flags of etcd by this version.
            "etcd": {"local": {"imageTag": f"{self._etcd_release}-0"}},
        }
        documents = [json.dumps({"apiVersion": "kubeadm.k8s.io/v1beta4", **document}) for document in (init, cluster)]

        # The host's own cluster, if it has one, must not show through the machine's /etc.
        for machine in self.machines:
            machine.sh(f"mkdir -p /var/lib/kubernetes {_DIRECTORY}; mount --bind /var/lib/kubernetes {_DIRECTORY}")
        self.server.write(f"{_DIRECTORY}/kubeadm.yaml", "\n---\n".join(documents))

    def _configure_node(self, machine: PeerMachine) -> None:
        ipam = {"type": "host-local", "subnet": _pod_subnet(machine)}
        bridge = {"type": "bridge", "isDefaultGateway": True, "hairpinMode": True, "ipam": ipam}
        network = {"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]}
        machine.write(f"{_DIRECTORY}/cni/pods.conflist", json.dumps(network))
        machine.write(f"{_DIRECTORY}/containerd.toml", _CONTAINERD)
        machine.write(f"{_DIRECTORY}/kubelet.json", json.dumps(_KUBELET))

        machine.sh("echo 1 >/proc/sys/net/ipv4/ip_forward")
        for other in self.machines:
            if other is not machine:
                machine.run("ip", "route", "add", _pod_subnet(other), "via", other.address)

    def version(self) -> str:
        containerd = self.server.run("containerd", "--version").stdout.split()[2]
        return f"Kubernetes {self._release[1:]}, etcd {self._etcd_release}, containerd {containerd}"

    def start(self) -> None:
        for machine in self.machines:
            machine.spawn("containerd", "--config", f"{_DIRECTORY}/containerd.toml")

        self._kubeadm("init phase certs all")
        in_parallel(self._kubeadm, [f"init phase {name}" for name in ("etcd local", "control-plane all")])
        self._spawn_static_pod("etcd")
        self._spawn_static_pod("kube-apiserver")
        self._kubeadm("init phase kubeconfig all")
        in_parallel(self._prepare_node, self.machines)

        # Clients that started before the API would lose time in their back-off.
        self.wait_for_api()
        self._spawn_static_pod("kube-controller-manager")
        self._spawn_static_pod("kube-scheduler")
        for machine in self.machines:
            self._spawn_node(machine)
        self.wait_for_nodes()

    def start_node(self, worker: PeerMachine) -> None:
        worker.sh(f"mount --bind /var/lib/kubernetes {_DIRECTORY}")
        self._configure_node(worker)
        worker.spawn("containerd", "--config", f"{_DIRECTORY}/containerd.toml")
        self.wait("containerd listens", worker.path(_SOCKET).exists)
        self._spawn_node(worker)

    def _kubeadm(self, arguments: str) -> str:
        return str(self.server.run("kubeadm", *arguments.split(), f"--config={_DIRECTORY}/kubeadm.yaml").stdout)

    def _spawn_static_pod(self, program: str) -> None:
        manifest = self.server.path(f"{_DIRECTORY}/manifests/{program}.yaml").read_text()
        self.server.spawn(program, *re.findall(r"^ +- (--\S+)$", manifest, re.MULTILINE))

    def _prepare_node(self, machine: PeerMachine) -> None:
        users = {"node": f"system:node:{machine.name} --org=system:nodes", "proxy": "system:kube-proxy"}
        for name, user in users.items():
            machine.write(f"{_DIRECTORY}/{name}.conf", self._kubeadm(f"kubeconfig user --client-name={user}"))
        if machine is not self.server:
            machine.write(_CA, self.server.path(_CA).read_text())

        self.wait("containerd listens", machine.path(_SOCKET).exists)
        for archive in (self._pause, self.image):
            machine.run("ctr", "--address", _SOCKET, "--namespace=k8s.io", "images", "import", archive)

    def _spawn_node(self, machine: PeerMachine) -> None:
        machine.spawn(
            "kubelet",
            f"--config={_DIRECTORY}/kubelet.json",
            f"--kubeconfig={_DIRECTORY}/node.conf",
            f"--node-ip={machine.address}",
        )
        machine.spawn(
            "kube-proxy",
            f"--kubeconfig={_DIRECTORY}/proxy.conf",
            f"--cluster-cidr={_POD_RANGE}",
            # The size of the conntrack table belongs to the host.
            "--conntrack-max-per-core=0",
        )
