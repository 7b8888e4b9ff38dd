"""One healthy server holds the virtual IP, and clients without one find another server."""

import json
import re
import signal
import socket
import statistics
import time
from types import SimpleNamespace

import pytest

from harness.bench import (
    BINARY,
    GATEWAY,
    SUBNET,
    Cluster,
    Traffic,
    http_get,
    network_of,
    service,
    wait_until,
)
from harness.tools import require_variable
from harness.virtual_ip import FLAGS, VIP, deploy_site, get, holders, settled, wait_for_site

INGRESS = "/apis/networking.k8s.io/v1/namespaces/default/ingresses/web"
# Longer than the address lasts without a renewal.
EXPIRY_SECONDS = 6


def wait_for_move(cluster, former):
    wait_until(f"the address leaves {former.name}", lambda: settled(cluster, 2) is not former)


def ingress_addresses(cluster):
    return [entry["ip"] for entry in cluster.get(INGRESS)["status"]["loadBalancer"].get("ingress", [])]


def skiff(cluster, *arguments, **options):
    """Runs the CLI on the operator's machine."""
    variables = [f"XDG_CACHE_HOME={cluster.bench.dir}/cache", f"KUBECONFIG={cluster.kubeconfig}"]
    return cluster.bench.run("env", *variables, BINARY, *arguments, **options)


def restart_with(server, *flags):
    if server.is_running():
        server.stop()
    server.start("server", *flags)


def test_an_unusable_address_is_an_error_and_a_free_one_serves_the_api(bench):
    server = bench.boot("s1")
    for address, reason in [
        (GATEWAY, "already in use by the machine with the MAC address 02:00:00:00:00:01"),
        (server.address, "already in use by this machine"),
        ("192.0.2.200", "outside the subnets of this machine"),
        (f"{SUBNET}.255", "broadcast address"),
        ("10.43.0.5", "in --service-cidr"),
        ("127.0.0.2", "not a routable"),
    ]:
        done = server.skiff("server", "--virtual-ip", address, check=False)
        assert done.returncode != 0 and reason in done.stderr, done.stderr

    server.start("server", "--no-agent", *FLAGS)
    wait_until("the join command has it", lambda: f"--server {VIP}:6443" in server.skiff("token", "create").stderr)
    issued = server.skiff("kubeconfig", "create", "ann", "--clusterrole", "view").stdout
    assert f"https://{VIP}:6443" in issued

    user = SimpleNamespace(bench=bench, kubeconfig=bench.dir / "ann")
    user.kubeconfig.write_text(issued)
    wait_until("the kubeconfig works", lambda: skiff(user, "get", "pods"))


@pytest.mark.long
@pytest.mark.alone
def test_a_running_cluster_adds_changes_and_removes_the_address(bench):
    cluster = Cluster(bench, servers=3, agents=0)
    first = cluster["s1"]
    deploy_site(cluster)

    restart_with(first, *FLAGS)
    settled(cluster)
    wait_for_site(bench)
    wait_until("the Ingress has it", lambda: ingress_addresses(cluster)[:1] == [VIP])
    assert VIP in cluster.get("/api/v1/namespaces/kube-public/configmaps/cluster-info")["data"]["kubeconfig"]
    assert VIP not in json.dumps(cluster.get("/api/v1/nodes"))
    assert get(cluster, "/v2/") == {}
    assert not cluster.get("/skiff/admin/settings", cluster["s2"])["problems"]
    assert f"ok: the virtual IP {VIP} is on s" in first.skiff("doctor", check=False).stdout
    claim = json.dumps(service("other", "10.43.0.81", externalIPs=[VIP]))
    assert "virtual IP" in cluster.kubectl("apply", "-f", "-", input=claim, check=False).stderr

    restart_with(first, "--virtual-ip", cluster["s2"].address)
    assert first.service.wait(60) != 0
    assert "already in use by the server s2" in first.log()
    settled(cluster, 2)

    changed = f"{SUBNET}.201"
    restart_with(first, "--virtual-ip", changed)
    settled(cluster, address=changed)
    wait_for_site(bench, changed)
    wait_until("the old address is gone", lambda: not holders(cluster))

    restart_with(first)
    wait_until("it is removed", lambda: not holders(cluster, changed) and changed not in ingress_addresses(cluster))


@pytest.mark.long
@pytest.mark.alone
def test_one_holder_remains_after_each_fault(bench):
    cluster = Cluster(bench, servers=3, agents=0, server_flags=FLAGS)
    deploy_site(cluster)

    holder = settled(cluster)
    holder.stop()
    assert [machine for machine in holders(cluster) if machine is not holder], "it moves before the server exits"
    holder.start()

    holder = settled(cluster)
    holder.stop(signal.SIGKILL)
    wait_for_move(cluster, holder)
    holder.start()

    holder = settled(cluster)
    with holder.paused():
        wait_for_move(cluster, holder)

    for is_holder in (True, False):
        holder = settled(cluster)
        with next(server for server in cluster.servers if (server is holder) == is_holder).partitioned():
            wait_until("each side has a holder", lambda: len(holders(cluster)) == 2)
            wait_for_site(bench)

    holder = settled(cluster)
    with holder.dropping("ip daddr { " + ",".join(s.address for s in cluster.servers if s is not holder) + " }"):
        wait_for_move(cluster, holder)

    holder = settled(cluster)
    next(server for server in cluster.servers if server is not holder).skiff("member", "rm", holder.name)
    wait_for_move(cluster, holder)


@pytest.mark.long
@pytest.mark.alone
def test_sites_outlive_the_quorum_and_the_last_server(bench):
    cluster = Cluster(bench, agents=0, server_flags=FLAGS)
    first = settled(cluster, 1)
    for name in ("s2", "s3"):
        cluster.machines.append(bench.boot(name))
        cluster[name].start("server", "--join", VIP, "--token", cluster.token("--server"))
        cluster.wait_for_nodes()
    deploy_site(cluster)
    wait_until("all servers vote", lambda: "learner" not in first.skiff("member", "ls").stdout)
    wait_for_site(bench)

    holder = settled(cluster)
    other, survivor = (server for server in cluster.machines if server is not holder)
    with holder.partitioned(), other.partitioned():
        wait_for_site(bench)
    with network_of(bench.pid):
        wait_until("all pods get requests again", lambda: len({http_get(VIP, 8000) for _ in range(30)}) == 3)

    holder = settled(cluster)
    other, survivor = (server for server in cluster.machines if server is not holder)
    other.power_off()
    holder.power_off()
    wait_for_site(bench)

    with Traffic(bench.pid, lambda: http_get(VIP), pause=0.1) as traffic:
        survivor.stop()
        traffic.wait_for_successes(EXPIRY_SECONDS * 10)
        survivor.start()
        traffic.wait_for_successes(EXPIRY_SECONDS * 10)
    assert not traffic.failures and survivor.is_running()


@pytest.mark.long
@pytest.mark.alone
def test_the_address_moves_after_a_power_cut(bench):
    """Prints the time from the cut of the link to the first TCP connection to the API."""
    cluster = Cluster(bench, servers=3, agents=0, server_flags=FLAGS)
    seconds = []
    for _ in range(8):
        holder = settled(cluster)
        lease = get(cluster, "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/skiff-leader")
        started = time.monotonic()
        bench.run("ip", "link", "set", holder.name, "nomaster")
        with network_of(bench.pid):
            wait_until("the API accepts", lambda: socket.create_connection((VIP, 6443), timeout=0.05), pause=0).close()
        seconds.append(time.monotonic() - started)
        print(f"{holder.name}: {seconds[-1]:.2f} s; the leader was {lease['spec']['holderIdentity']}")

        holder.power_off()
        wait_for_move(cluster, holder)
        holder.boot().start()
        cluster.wait_for_agent(holder)

    print(f"median {statistics.median(seconds):.2f} s, maximum {max(seconds):.2f} s")


@pytest.mark.long
@pytest.mark.alone
def test_an_ipv6_address_moves_but_never_from_a_foreign_machine(bench):
    address = "fd29::200"
    cluster = Cluster(bench, servers=3, agents=0)
    bench.sh("ip address add fd29::1/64 dev bridge0 nodad")
    for server in cluster.servers:
        server.sh(f"ip address add fd29::{server.octet}/64 dev eth0 nodad")

    restart_with(cluster["s1"], "--virtual-ip", "fd29::1")
    assert cluster["s1"].service.wait(60) != 0
    assert "MAC address 02:00:00:00:00:01" in cluster["s1"].log()

    for count, server in enumerate(cluster.servers, 1):
        restart_with(server, "--virtual-ip", address)
        wait_until(
            f"{server.name} can hold it",
            lambda n=count: len(get(cluster, "/skiff/addresses", address)["virtualIP"]["candidates"]) == n,
        )
    holder = settled(cluster, address=address)
    assert address not in holder.sh("ip route get fd29::1").stdout
    holder.stop(signal.SIGKILL)
    successor = settled(cluster, 2, address)
    holder.start()
    settled(cluster, 3, address)

    bench.sh(f"ip address add {address}/64 dev bridge0 nodad")
    successor.power_off()
    wait_until("it is reported", lambda: "already in use" in json.dumps(cluster.get("/skiff/addresses", holder)))
    assert not holders(cluster, address)
    bench.sh(f"ip address delete {address}/64 dev bridge0")
    settled(cluster, 2, address)


@pytest.mark.long
@pytest.mark.alone
def test_a_healthy_cluster_keeps_its_holder_and_logs_nothing(bench):
    cluster = Cluster(bench, servers=3, agents=0, server_flags=FLAGS)
    deploy_site(cluster)
    wait_for_site(bench)
    settled(cluster)

    with Traffic(bench.pid, lambda: http_get(VIP), pause=0.1) as traffic:
        traffic.wait_for_successes(30)
        offsets = {server: len(server.log()) for server in cluster.servers}
        traffic.wait_for_successes(EXPIRY_SECONDS * 20)

    assert not traffic.failures
    for server, offset in offsets.items():
        assert not re.search("WARN|virtual IP|avoids", server.log()[offset:])


@pytest.mark.long
@pytest.mark.alone
def test_older_servers_run_beside_the_holder(bench):
    """Release 0.2 has no virtual IP."""
    release = require_variable("SKIFF_RELEASE_0_2")
    cluster = Cluster(bench, servers=3, agents=0, binary=release)
    first, second, _ = cluster.servers

    first.stop()
    first.start("server", *FLAGS, binary=BINARY)
    assert settled(cluster, 1) is first
    second.restart(binary=BINARY)
    settled(cluster, 2)

    first.stop()
    first.start("server", binary=release)
    assert settled(cluster, 1) is second
    cluster.wait_for_agent(first)


@pytest.mark.long
@pytest.mark.alone
def test_clients_try_the_next_server(bench):
    cluster = Cluster(bench, servers=3, agents=0)
    first = cluster["s1"]
    wait_until("all servers vote", lambda: "learner" not in skiff(cluster, "member", "ls").stdout)

    with first.paused():
        assert "s3" in skiff(cluster, "get", "nodes").stdout
    first.power_off()
    assert "down" in skiff(cluster, "member", "ls").stdout

    before = skiff(cluster, "token", "list").stdout.splitlines()
    created = skiff(cluster, "token", "create")
    assert first.address not in created.stderr
    assert len(skiff(cluster, "token", "list").stdout.splitlines()) == len(before) + 1

    agent = bench.boot("a1")
    (agent.dir / "hosts").write_text("".join(f"{server.address} cluster.test\n" for server in cluster.servers))
    agent.sh(f"mount --bind {agent.dir}/hosts /etc/hosts")
    agent.start("agent", "--server", "cluster.test", "--token", created.stdout.strip())
    wait_until("the agent joins by the name", lambda: cluster.get("/api/v1/nodes/a1", cluster["s2"]))

    for server in cluster.servers:
        server.power_off()
    assert "also tried" in skiff(cluster, "get", "nodes", check=False).stderr
