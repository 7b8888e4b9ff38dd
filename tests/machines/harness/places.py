"""Machines in different places. The bench's bridge is their internet, and has no route to their private networks."""

import re

from harness.bench import (
    SUBNET,
    Cluster,
    Machine,
    http_get,
    ingress,
    network_of,
    service,
    wait_until,
    web_pod,
    workload,
)
from harness.systemd_machine import SystemdMachine

WIREGUARD = ("--overlay", "wireguard")

SITE_IP = "10.43.0.80"
AT_HOME = {"key": "kubernetes.io/hostname", "operator": "In", "values": ["home1", "home2"]}


class Router(Machine):
    """Masquerades the network NETWORK.0/24, admits nothing from outside, and does no hairpin NAT."""

    def serve(self, network):
        self.network, self.inside = network, []
        self.sh(
            f"ip link add lan0 up type bridge; ip address add {network}.1/24 dev lan0; "
            "echo 1 >/proc/sys/net/ipv4/ip_forward"
        )
        # A packet that the router accepted itself would take the port from a later mapping.
        self.run(
            "nft",
            """table ip router {
                chain inbound { type nat hook prerouting priority -100; }
                chain outbound { type nat hook postrouting priority 100; oifname eth0 masquerade; }
                chain own { type filter hook input priority 0; ct state new meta l4proto { tcp, udp } drop; }
                chain through {
                    type filter hook forward priority 0; iifname eth0 ct state new ct status ! dnat drop;
                }
            }""",
        )
        return self

    def attach(self, name, kind):
        """Boots the next machine of this router's network."""
        router = self

        class Attached(kind):
            def _connect(self):
                router.sh(f"ip link delete {name}", check=False)
                router.bench.sh(f"ip link add {name} netns {router.pid} type veth peer name eth0 netns {self.pid}")
                router.sh(f"ip link set {name} master lan0 up; ip neighbour flush dev lan0")
                self.address = f"{router.network}.{2 + router.inside.index(name)}"
                self.sh(
                    f"ip address add {self.address}/24 dev eth0; ip link set eth0 up; "
                    f"ip route add default via {router.network}.1"
                )

        self.inside.append(name)
        return self.bench.boot(name, Attached)

    def forward(self, port):
        """Forwards a TCP port to the first machine."""
        self.run("nft", f"add rule ip router inbound iifname eth0 tcp dport {port} dnat to {self.network}.2")

    def map(self, machine):
        """Gives a machine an external address of its own, with 1:1 NAT."""
        machine.external = f"{SUBNET}.{machine.octet}"
        self.sh(f"ip address add {machine.external}/24 dev eth0")
        self.run(
            "nft",
            f"add rule ip router inbound iifname eth0 ip daddr {machine.external} dnat to {machine.address}; "
            f"insert rule ip router outbound oifname eth0 ip saddr {machine.address} snat to {machine.external}",
        )

    def renumber(self):
        """Replaces the outer address. The kernel drops the mappings of the old one."""
        old, self.address = self.address, f"{SUBNET}.{int(self.address.split('.')[3]) + 50}"
        self.sh(
            f"ip address delete {old}/24 dev eth0; ip address add {self.address}/24 dev eth0; "
            f"ip route replace default via {SUBNET}.1"
        )


class Places:
    """A public machine, one behind 1:1 NAT, and two behind home routers, which have the same private address."""

    def __init__(self, bench, kind=SystemdMachine):
        self.bench, self._routers = bench, {}
        self.public = bench.boot("public", kind)
        self.cloud = self._behind_router("cloud", "10.0.0", kind)
        self.router(self.cloud).map(self.cloud)
        self.home1 = self._behind_router("home1", "192.168.1", kind)
        self.home2 = self._behind_router("home2", "192.168.1", kind)
        self.machines = [self.public, self.cloud, self.home1, self.home2]

    def _behind_router(self, name, network, kind):
        self._routers[name] = self.bench.boot(f"r-{name}", Router).serve(network)
        return self._routers[name].attach(name, kind)

    def router(self, machine):
        return self._routers[machine.name]

    def assert_all_pairs(self, cluster, app, machines=None):
        """Waits until each `web_pod` of an app on these machines gets the page of every other."""
        names = {machine.name for machine in machines or self.machines}
        pods = {name: pod for name, pod in cluster.pods(app).items() if pod["spec"].get("nodeName") in names}
        assert {pod["spec"]["nodeName"] for pod in pods.values()} == names

        for name, pod in pods.items():
            node = pod["spec"]["nodeName"]
            with network_of(self.bench.machines[node].web_servers()[name]):
                for other_name, other in pods.items():
                    address = other["status"]["podIP"]
                    wait_until(
                        f"the pod on {node} reaches the one on {other['spec']['nodeName']}",
                        lambda address=address, page=other_name: http_get(address, 8080, timeout=1) == page,
                    )


class SpreadCluster(Cluster):
    """A WireGuard cluster of machines of the kind Machine. The first of `machines` is its only server."""

    def __init__(self, bench, machines):
        self.bench, self.machines = bench, list(machines)
        self.servers, self.agents = self.machines[:1], self.machines[1:]
        server = self.servers[0]
        server.start("server", *self.flags(server))
        self._load_credentials()
        wait_until("the server has its node", lambda: self.get("/api/v1/nodes")["items"])

        created = server.skiff("token", "create").stderr
        join_flags = re.search(r"skiff install agent (.*)", created)[1].split()
        for agent in self.agents:
            agent.start("agent", *join_flags, *self.flags(agent))
        self.wait_for_nodes()
        server.skiff("image", "import", bench.image())

    @staticmethod
    def flags(machine):
        return [*WIREGUARD, *(["--node-external-ip", machine.external] if hasattr(machine, "external") else [])]

    def tunnels(self, machine):
        """The tunnels that a node reports: `lan` or `nat` by peer name."""
        report = self.get(f"/api/v1/nodes/{machine.name}")["metadata"]["annotations"].get("skiff.dev/tunnels", "")
        return dict(entry.split("=") for entry in report.split(",") if entry.endswith(("=lan", "=nat")))


def start(places, machines=None):
    return deploy(SpreadCluster(places.bench, machines or places.machines))


def deploy(cluster):
    """Starts a pod of `web` on each node, and the one pod of `site` on home1, or else on home2."""
    site = web_pod(prefer="home1")
    required = {"nodeSelectorTerms": [{"matchExpressions": [AT_HOME]}]}
    site["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] = required
    ports = [{"port": 80, "targetPort": 8080, "nodePort": 30080}]

    cluster.apply(
        workload("DaemonSet", "web", web_pod()),
        workload("Deployment", "site", site),
        service("site", SITE_IP, type="NodePort", ports=ports),
        ingress("site"),
    )
    cluster.wait_for_pods(len(cluster.machines), "web")
    cluster.wait_for_pods(1, "site")
    return cluster


def pod_on(machine, app="web"):
    """The name and pid of an app's pod."""
    return next((name, pid) for name, pid in machine.web_servers().items() if name.startswith(app))


def wait_for_page(pid, page, address, port=80, host=None):
    with network_of(pid):
        wait_until(f"{address}:{port} serves {page}", lambda: http_get(address, port, host, timeout=2) == page)
