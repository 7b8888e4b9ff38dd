"""What a machine that is no node reaches: the tunnel, the cluster's ranges, and the nodes' ports."""

import contextlib
import http.client
import json
import re
import socket
import ssl
import struct

import pytest

from harness.bench import (
    BINARY,
    CLUSTER_DNS,
    PATIENT_SECONDS,
    ROOT,
    SUBNET,
    Cluster,
    Machine,
    ingress,
    network_of,
    service,
    wait_until,
    web_pod,
    workload,
)
from harness.connectivity import NODE_PORT, WEB, is_blocked, pod_address, pod_on, reaches_both_pods
from harness.tools import require_variable

VXLAN_PORT = 4789
VXLAN = ["--overlay=vxlan"]


def start_web(cluster):
    ports = [{"port": 80, "targetPort": 8080, "nodePort": NODE_PORT}]
    cluster.apply(workload("DaemonSet", "web", web_pod()), service("web", WEB, type="NodePort", ports=ports))
    cluster.wait_for_pods(2)
    wait_for_members(cluster)
    return cluster


def wait_for_members(cluster):
    for machine in cluster.machines:
        for client in [(pod_on(machine), WEB), (machine.pid, WEB), (cluster.bench.pid, machine.address, NODE_PORT)]:
            wait_until(f"{client} reaches both pods from {machine.name}", lambda c=client: reaches_both_pods(*c))


@pytest.fixture(scope="module")
def cluster(module_bench):
    return start_web(Cluster(module_bench, agents=1, server_flags=VXLAN, agent_flags=VXLAN))


def arrives(sender, destination, datagram, receiver, port):
    """Whether a datagram from the network of one process reaches a port in that of another."""
    family = socket.AF_INET6 if ":" in destination[0] else socket.AF_INET
    with network_of(receiver), socket.socket(type=socket.SOCK_DGRAM) as listener:
        listener.bind(("", port))
        listener.settimeout(0.5)
        with network_of(sender), socket.socket(family, socket.SOCK_DGRAM) as client:
            client.sendto(datagram, destination)
        with contextlib.suppress(TimeoutError):
            return bool(listener.recv(100))
    return False


def frame(machine, device, network, address):
    """A VXLAN packet for a device, with a datagram to port 9 of an address."""
    addresses = socket.inet_aton("192.0.2.1") + socket.inet_aton(address)
    start = struct.pack("!HHIBB", 0x4500, 30, 0, 64, socket.IPPROTO_UDP)
    checksum = struct.pack("!H", -int.from_bytes(start + addresses, "big") % 0xFFFF)
    mac = machine.sh(f"cat /sys/class/net/{device}/address").stdout.replace(":", "")

    headers = struct.pack("!II", 1 << 27, network << 8) + bytes.fromhex(f"{mac} 020000000099 0800")
    return headers + start + checksum + addresses + struct.pack("!4H", 9, 9, 10, 0) + b"hi"


def enters_tunnel(sender, node, address=None, port=VXLAN_PORT):
    packet = frame(node, "skiff.vx", 95, pod_address(node))
    return arrives(sender, (address or node.address, port), packet, pod_on(node), 9)


def assert_tunnel_is_for_members(cluster, address=None):
    s1, a1 = cluster.machines
    wait_until("a member enters the tunnel", lambda: enters_tunnel(s1.pid, a1, address))
    assert not enters_tunnel(cluster.bench.pid, a1, address)


def assert_routes_are_closed(cluster, *further):
    s1, a1 = cluster.machines
    cluster.bench.sh(f"ip route replace 10.0.0.0/8 via {a1.address}")
    for destination in [(pod_address(a1), 8080), (WEB, 80), (CLUSTER_DNS, 53), *further]:
        wait_until(f"a node reaches {destination}", lambda d=destination: connects(a1.pid, *d))
        assert not connects(cluster.bench.pid, *destination), destination
    assert not arrives(cluster.bench.pid, (pod_address(s1), 9), b"hi", pod_on(s1), 9)


def connects(pid, address, port):
    with network_of(pid), socket.socket() as client:
        client.settimeout(0.5)
        return client.connect_ex((address, port)) == 0


def test_neither_an_outsider_nor_a_pod_enters_the_tunnel(cluster):
    s1, a1 = cluster.machines
    assert_tunnel_is_for_members(cluster)
    assert not enters_tunnel(pod_on(s1), a1)
    assert not enters_tunnel(pod_on(a1), a1)

    a1.sh("nft flush ruleset")
    wait_until("the table is restored", lambda: "table skiff-members" in a1.log())
    assert_tunnel_is_for_members(cluster)


def test_another_vxlan_network_on_the_same_port_stays_open(cluster):
    a1 = cluster["a1"]
    a1.sh(f"ip link add other up type vxlan id 96 dstport {VXLAN_PORT}; ip address add 192.0.2.2/24 dev other")
    packet = frame(a1, "other", 96, "192.0.2.2")
    wait_until("it receives", lambda: arrives(cluster.bench.pid, (a1.address, VXLAN_PORT), packet, a1.pid, 9))
    a1.sh("ip link delete other")


def test_a_neighbour_cannot_route_to_pods_or_cluster_ips(cluster):
    added = {"apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR", "metadata": {"name": "more"}}
    cluster.apply({**added, "spec": {"cidrs": ["10.97.0.0/16"]}})
    more = service("more", "10.97.0.5", selector={"app": "web"})
    wait_until("the range is usable", lambda: cluster.apply(more) is None)

    assert_routes_are_closed(cluster, ("10.97.0.5", 80))


def anonymous_status(address, port, path):
    """The TLS alert, or else the HTTP status of a path, or without one the first byte received."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    with context.wrap_socket(socket.create_connection((address, port), PATIENT_SECONDS)) as connection:
        try:
            if path is None:
                return connection.recv(1)
            connection.sendall(f"GET {path} HTTP/1.1\r\nHost: {address}\r\n\r\n".encode())
            with http.client.HTTPResponse(connection) as response:
                response.begin()
                return response.status
        except ssl.SSLError as error:
            return error.reason


def open_tcp_ports(address):
    for port in range(1, 65536):
        with socket.socket() as client:
            client.settimeout(PATIENT_SECONDS)
            if client.connect_ex((address, port)) == 0:
                yield port


def test_only_documented_ports_respond_and_they_demand_credentials(cluster):
    page = (ROOT / "docs/reference/ports.md").read_text()
    sites_and_health = {80, 443, NODE_PORT, 10256}
    paths = {
        6443: ["/api/v1/pods", "/metrics", "/v2/", "/v2/_catalog", "/skiff/health"],
        10250: ["/pods", "/metrics", "/stats/summary"],
    }
    cluster.apply(ingress("web"))

    for machine, listeners in zip(cluster.machines, ["Servers|Nodes", "Nodes"], strict=True):
        documented = {int(port) for port in re.findall(rf"^\| (\d+)/tcp \| (?:{listeners}) ", page, re.MULTILINE)}
        wait_until("the site is served", lambda m=machine: connects(cluster.bench.pid, m.address, 443))

        with network_of(cluster.bench.pid):
            assert set(open_tcp_ports(machine.address)) == documented | {NODE_PORT}
            for port in documented - sites_and_health:
                for path in paths.get(port, [None]):
                    status = anonymous_status(machine.address, port, path)
                    # Layer sharing checks the certificate after the handshake, and closes the connection.
                    rejections = [b""] if port == 6445 else [401, 403, "TLSV13_ALERT_CERTIFICATE_REQUIRED"]
                    assert status in rejections, (port, path)

        # An open UDP port need not respond, so the sockets are listed. The cluster's ranges are closed.
        bound = {line.split()[3] for line in machine.sh("ss -Hlun").stdout.splitlines()}
        assert {name for name in bound if not name.startswith(("10.42.", "10.43."))} == {f"0.0.0.0:{VXLAN_PORT}"}


@pytest.mark.long
def test_the_tunnel_follows_restarts_joins_and_removals(bench):
    cluster = start_web(Cluster(bench, agents=1, server_flags=VXLAN, agent_flags=VXLAN))
    s1, a1 = cluster.machines
    a1.stop()
    assert_tunnel_is_for_members(cluster)

    with s1.paused():
        a1.sh("nft flush ruleset")
        a1.start()
        wait_until("the table returns without a server", lambda: a1.sh("nft list table ip skiff-members"))
        assert_tunnel_is_for_members(cluster)

    a1.power_off()
    a1.boot().start()
    wait_until("the pod runs again", a1.web_servers)
    assert_tunnel_is_for_members(cluster)

    a2 = bench.boot("a2")
    assert not enters_tunnel(a2.pid, a1)
    a2.start("agent", "--server", f"{s1.address}:6443", "--token", cluster.token(), *VXLAN)
    wait_until("the new node is admitted", lambda: enters_tunnel(a2.pid, a1))
    a2.stop()
    cluster.kubectl("delete", "node", "a2")
    wait_until("the removed node is shut out", lambda: not enters_tunnel(a2.pid, a1))


@pytest.mark.long
def test_a_service_does_not_lead_into_the_tunnel(cluster):
    s1, a1 = cluster.machines
    ports = [{"name": f"p{n}", "protocol": "UDP", "port": n, "nodePort": 30000 + n} for n in (1, 2)]
    targets = [{"name": "p1", "protocol": "UDP", "port": VXLAN_PORT}, {"name": "p2", "protocol": "UDP", "port": 9}]
    subsets = [{"addresses": [{"ip": a1.address}], "ports": targets}]
    cluster.apply(
        service("node", "10.43.0.110", type="NodePort", selector=None, ports=ports),
        {"apiVersion": "v1", "kind": "Endpoints", "metadata": {"name": "node"}, "subsets": subsets},
    )

    for sender, node in [(cluster.bench.pid, s1), (pod_on(s1), a1)]:
        wait_until("the Service works", lambda s=sender, n=node: arrives(s, (n.address, 30002), b"hi", a1.pid, 9))
        assert not enters_tunnel(sender, a1, node.address, 30001)


class TunnelsOverIpv6(Machine):
    def start(self, *arguments, **options):
        self.sh(f"ip address add fd29::{self.octet}/64 dev eth0 nodad")
        super().start(*arguments, *VXLAN, f"--node-ip=fd29::{self.octet},{self.address}", **options)


@pytest.mark.long
def test_a_tunnel_over_ipv6_is_closed(bench):
    bench.sh("ip address add fd29::1/64 dev bridge0 nodad")
    cluster = start_web(Cluster(bench, agents=1, kind=TunnelsOverIpv6))
    wait_until("the outsider reaches the machine", lambda: bench.sh("busybox ping -c 1 fd29::12"))
    assert_tunnel_is_for_members(cluster, "fd29::12")


@pytest.mark.long
def test_direct_routes_admit_a_node_with_several_addresses_and_listed_sources(bench):
    class TwoAddresses(Machine):
        def _connect(self):
            super()._connect()
            self.sh(f"ip address add {SUBNET}.{100 + self.octet}/24 dev eth0")

    cluster = start_web(Cluster(bench, agents=1, agent_flags=[f"--node-ip={SUBNET}.112"], kind=TwoAddresses))
    a1 = cluster["a1"]
    assert "using VXLAN" not in a1.log()
    assert_routes_are_closed(cluster)
    wait_until("the status names the flag", lambda: "--pod-network-from" in str(cluster.get("/skiff/health")))

    a1.stop()
    a1.start(*a1.arguments, f"--pod-network-from={SUBNET}.0/30")
    wait_until("a listed source reaches the pod", lambda: not is_blocked(bench.pid, pod_address(a1), 8080))


@pytest.mark.long
def test_wireguard_closes_the_ranges(bench):
    flags = ["--overlay=wireguard"]
    assert_routes_are_closed(start_web(Cluster(bench, agents=1, server_flags=flags, agent_flags=flags)))


@pytest.mark.long
def test_the_pods_of_a_cni_plugin_are_closed_too(bench):
    ipam = {"type": "host-local", "routes": [{"dst": "0.0.0.0/0"}]}
    plugin = {"cniVersion": "0.3.1", "name": "pods", "type": "ptp", "capabilities": {"ipRanges": True}, "ipam": ipam}
    (bench.dir / "10.conf").write_text(json.dumps(plugin))
    flags = [*VXLAN, "--cni-dir=/usr/lib/cni", f"--cni-conf-dir={bench.dir}"]
    cluster = start_web(Cluster(bench, agents=1, server_flags=flags, agent_flags=flags))

    assert_routes_are_closed(cluster)
    assert_tunnel_is_for_members(cluster)
    assert not enters_tunnel(pod_on(cluster["s1"]), cluster["a1"])


@pytest.mark.long
def test_an_upgrade_closes_the_tunnel_and_keeps_the_pods(bench):
    previous = require_variable("SKIFF_RELEASE_0_4")
    cluster = start_web(Cluster(bench, agents=1, server_flags=VXLAN, agent_flags=VXLAN, binary=previous))
    pods = cluster.web_servers()

    for machine in cluster.machines:
        wait_until("the release admits outsiders", lambda m=machine: enters_tunnel(bench.pid, m))
        machine.restart(binary=BINARY)
        cluster.wait_for_agent(machine)
        assert not enters_tunnel(bench.pid, machine)
        wait_for_members(cluster)
    assert cluster.web_servers() == pods
