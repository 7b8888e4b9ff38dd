"""`skiff cluster encrypt` on running clusters, and the network tests of `cluster create`, `add` and `remove`."""

import contextlib
import itertools
import socket
import time
from collections.abc import Iterator

import pytest

from harness.bench import (
    BINARY,
    BUSYBOX,
    Bench,
    Cluster,
    Machine,
    Traffic,
    http_get,
    ingress,
    network_of,
    service,
    wait_until,
    web_pod,
    workload,
)
from harness.places import pod_on
from harness.rented import Capture, Provider, Rented, firewall
from harness.tools import require_variable

pytestmark = pytest.mark.long

WIREGUARD_PORT = "udp dport 51830"
PROBLEM = "is not encrypted"
SECRET = b"a-cookie"
ECHO_PORT = 7000


def deploy(cluster: Cluster) -> str:
    """Starts `web` on each node, and returns the address of `site` on a1, which also runs an echo server."""
    site = web_pod(nodeName="a1")
    command = site["containers"][0]["command"]
    command[2] = f"nc -ll -p {ECHO_PORT} -e cat & {command[2]}"
    cluster.apply(workload("DaemonSet", "web", web_pod()), workload("Deployment", "site", site))
    cluster.apply(service("site", "10.43.0.80"), ingress("site"))

    cluster.wait_for_pods(len(cluster.machines) + 1)
    (pod,) = cluster.pods("site").values()
    return str(pod["status"]["podIP"])


def connect(pid: int, address: str) -> socket.socket:
    with network_of(pid):
        connection: socket.socket = wait_until("it connects", lambda: socket.create_connection((address, ECHO_PORT), 2))
    connection.settimeout(10)
    return connection


def echo(connection: socket.socket) -> None:
    """The message fills several packets."""
    message = SECRET * 1000
    connection.sendall(message)
    with connection.makefile("rb") as responses:
        if responses.read(len(message)) != message:
            raise ConnectionResetError


def is_readable(machine: Machine, address: str) -> bool:
    with Capture(machine.bench, SECRET) as capture, connect(pod_on(machine)[1], address) as connection:
        echo(connection)
    return bool(capture.found)


def status(cluster: Cluster) -> str:
    return str(cluster["s1"].skiff("status", check=False).stdout)


@contextlib.contextmanager
def uninterrupted(cluster: Cluster, address: str) -> Iterator[None]:
    """A pod keeps its connection to another node, with no gap of more than 2 s."""
    pid = pod_on(cluster["a2"])[1]
    times: list[float] = []

    def exchange() -> None:
        echo(connection)
        times.append(time.monotonic())

    with connect(pid, address) as connection, Traffic(pid, exchange, pause=0.01) as traffic:
        yield
        traffic.wait_for_successes(20)

    gap = max(later - earlier for earlier, later in itertools.pairwise(times))
    print(f"the longest gap was {gap:.2f} s")
    assert traffic.failures == [] and gap <= 2


@pytest.mark.alone
@pytest.mark.parametrize("kind", [Rented, Machine])
def test_a_running_cluster_switches_without_a_restart(bench: Bench, kind: type[Machine]) -> None:
    cluster = Cluster(bench, kind=kind)
    s1, _, a2 = cluster.machines
    deny = "type filter hook input priority 0; policy drop; iif lo accept; ct state established,related accept"
    a2.run("nft", f"table inet own {{ chain in {{ {deny}; }}; }}")
    address = deploy(cluster)
    pods = cluster.web_servers()
    assert is_readable(a2, address)
    wait_until("only public addresses are a problem", lambda: (PROBLEM in status(cluster)) == (kind is Rented))

    visitors = Traffic(bench.pid, lambda: http_get(s1.address, host="site", timeout=5))
    with uninterrupted(cluster, address), visitors, connect(s1.pid, address) as from_node:
        assert "work on 3 nodes, encrypted" in s1.skiff("cluster", "encrypt").stdout
        # On a direct route, its source is one that WireGuard does not carry. It must not hang.
        with contextlib.suppress(*([ConnectionResetError] if kind is Machine else [])):
            echo(from_node)
    assert visitors.failures == []
    assert not is_readable(a2, address)
    wait_until("the problem ends", lambda: PROBLEM not in status(cluster))

    with uninterrupted(cluster, address), connect(s1.pid, address) as from_node:
        s1.skiff("cluster", "encrypt", "--off")
        echo(from_node)
    assert is_readable(a2, address) and PROBLEM not in status(cluster)

    with uninterrupted(cluster, address):
        rival = s1.spawn(BINARY, "cluster", "encrypt")
        s1.skiff("cluster", "encrypt")
        assert rival.wait(120) == 0
    assert not is_readable(a2, address)
    assert cluster.web_servers() == pods


def test_a_failed_or_interrupted_switch_divides_nothing_and_a_finished_one_lasts(bench: Bench) -> None:
    cluster = Cluster(bench, kind=Rented)
    s1, a1, a2 = cluster.machines
    address = deploy(cluster)

    with firewall(bench, f"ip daddr {a2.address} {WIREGUARD_PORT}"):
        failed = s1.skiff("cluster", "encrypt", check=False)
        assert failed.returncode == 1 and "a1: WireGuard does not reach a2; allow UDP port 51830" in failed.stderr
        assert is_readable(a2, address)

    # One command ends after its first step, and the next after its first write of the second.
    s1.skiff("cluster", "encrypt", "--prepare")
    a1.restart()
    assert is_readable(a2, address)
    cluster.kubectl("annotate", "--overwrite", "node", "s1", "skiff.dev/encryption=on")
    wait_until("all nodes follow", lambda: "work on 3 nodes, encrypted" in s1.skiff("cluster", "check").stdout)

    with firewall(bench, "udp dport 4789"):
        assert "uses WireGuard again" in s1.skiff("cluster", "encrypt", "--off", check=False).stderr
        s1.skiff("cluster", "check")

    a3 = bench.boot("a3", Rented)
    a3.start("agent", "--server", s1.address, "--token", cluster.token())
    cluster.wait_for_pods(4, "web")
    assert not is_readable(a3, address)

    cluster.kubectl("annotate", "nodes", "--all", "skiff.dev/encryption-")
    a1.restart()
    cluster.wait_for_agent(a1)
    assert not is_readable(a2, address)
    assert "nowhere is not a Ready node" in s1.skiff("cluster", "check", "nowhere", check=False).stderr


def test_an_older_node_prevents_the_switch(bench: Bench) -> None:
    cluster = Cluster(bench, kind=Rented)
    s1, _, a2 = cluster.machines
    a3 = bench.boot("a3", Rented)
    a3.start("agent", "--server", s1.address, "--token", cluster.token(), binary=require_variable("SKIFF_RELEASE_0_4"))
    cluster.machines.append(a3)
    address = deploy(cluster)

    assert "a3: its release cannot switch" in s1.skiff("cluster", "encrypt", check=False).stderr
    assert is_readable(a2, address) and is_readable(a3, address)

    a3.restart(binary=BINARY)
    cluster.wait_for_agent(a3)
    assert "work on 4 nodes, encrypted" in s1.skiff("cluster", "encrypt").stdout


def test_create_keeps_vxlan_if_only_that_is_open_and_add_names_the_closed_port(bench: Bench) -> None:
    provider = Provider(bench)
    skiff = provider.laptop.skiff
    s1, s2, s3 = provider.hosts
    s1.run("nft", "table ip own { chain in { type filter hook input priority 0; tcp dport 443 drop; }; }")
    s2.run(BUSYBOX, "httpd", "-p", "80", "-h", "/srv")

    with firewall(bench, WIREGUARD_PORT):
        created = skiff("cluster", "create", "s1", "s2")
    assert "work on 2 nodes\n" in created.stdout and "allow UDP port 51830" in created.stderr
    assert "s1 cannot serve sites: port 443 does not respond" in created.stderr
    assert "s2 cannot serve sites: another program has port 80" in created.stderr
    wait_until("status has the problem", lambda: PROBLEM in skiff("status", check=False).stdout)
    assert "work on 2 nodes\n" in skiff("cluster", "create", "s1", "s2").stdout, "an existing cluster stays as it is"

    with firewall(bench, f"ip saddr {s2.address} ip daddr {s3.address} udp dport 4789"):
        failed = skiff("cluster", "add", "s3", check=False)
    assert failed.returncode == 1 and "all hosts are ready" not in failed.stdout
    assert "s3: a pod cannot reach a pod on s2" in failed.stderr and "allow UDP port 4789" in failed.stderr
    assert "work on 3 nodes" in skiff("cluster", "add", "s3").stdout


def test_one_host_is_encrypted_and_a_server_stays_while_an_agent_needs_it(bench: Bench) -> None:
    provider = Provider(bench)
    skiff = provider.laptop.skiff
    _, s2, s3 = provider.hosts
    assert "work on 1 node, encrypted" in skiff("cluster", "create", "s1").stdout
    assert "work on 2 nodes, encrypted" in skiff("cluster", "add", "s3").stdout

    with firewall(bench, f"ip saddr {s3.address} ip daddr {s2.address} tcp dport 6443"):
        assert "work on 3 nodes, encrypted" in skiff("cluster", "add", "--server", "s2").stdout
        rejected = skiff("cluster", "remove", "s1", check=False)
        assert rejected.returncode == 1 and "s1 is the ONLY SERVER that s3 can reach" in rejected.stderr

    advice = skiff("drill").stdout
    assert "skiff dns enable" in advice and "--virtual-ip" not in advice
    skiff("cluster", "remove", "s1")
    assert "work on 2 nodes, encrypted" in skiff("cluster", "check").stdout


def test_a_repeated_create_still_encrypts_and_needs_no_vxlan(bench: Bench) -> None:
    provider = Provider(bench, count=2)
    with firewall(bench, "tcp dport 6443"):
        assert provider.laptop.skiff("cluster", "create", "s1", "s2", check=False).returncode == 1

    with firewall(bench, "udp dport 4789"):
        assert "work on 2 nodes, encrypted" in provider.laptop.skiff("cluster", "create", "s1", "s2").stdout
