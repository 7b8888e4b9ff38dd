"""A machine is its key: host names and addresses change, disks are cloned, and deleted nodes join again."""

import ipaddress
import json

import pytest

from harness.bench import SUBNET, Cluster, http_get, network_of, run, wait_until, web_pod, workload
from harness.install_command import fails


def boot_at(machine, octet, *arguments):
    machine.octet = octet
    machine.address = f"{SUBNET}.{octet}"
    machine.boot().start(*arguments)


def clone(machine, name):
    """Boots a machine with a copy of the disk of one that is off."""
    copy = machine.bench.boot(name)
    run("cp", "-a", machine.data_dir, copy.data_dir)
    return copy


def wait_for_members(servers):
    """Waits until there is a leader, and the members are up at exactly the addresses of `servers`."""

    def settled():
        members = json.loads(servers[0].skiff("member", "ls", "-o", "json").stdout)
        up = {member["api"] for member in members if member["status"] == "up" and member["role"] != "learner"}
        return up == {f"{server.address}:6443" for server in servers} and any(m["role"] == "leader" for m in members)

    wait_until("the servers find each other", settled)


def test_a_renamed_machine_keeps_its_node_and_a_clone_is_rejected(bench):
    cluster = Cluster(bench, agents=1)
    s1, a1 = cluster.machines
    cluster.apply(workload("DaemonSet", "web", web_pod()))
    pods = cluster.wait_for_pods(2)

    a1.power_off()
    s1.stop()
    copy = clone(a1, "copy")
    for machine in (s1, a1.boot()):
        machine.run("hostname", f"renamed-{machine.name}")
        machine.start()
        cluster.wait_for_agent(machine)
    wait_until("the pod runs again", a1.web_servers)
    running = cluster.web_servers()

    # The agent responds on other connections than the one that registers it. Until then, the clone could take the Node.
    boot_id = (a1.dir / "boot_id").read_text().strip()
    wait_until("a1 holds its Node", lambda: cluster.get("/api/v1/nodes/a1")["status"]["nodeInfo"]["bootID"] == boot_id)

    assert f"another machine, at {a1.address}" in fails(copy, *a1.arguments)
    assert cluster.events("DuplicateNode") and cluster.web_servers() == running
    assert cluster.wait_for_pods(2).keys() == pods.keys()
    nodes = cluster.get("/api/v1/nodes")["items"]
    assert [node["status"]["addresses"][0]["address"] for node in nodes] == [a1.address, s1.address]

    a1.power_off()
    assert "skiff uninstall" in fails(copy, *a1.arguments)
    assert "skiff uninstall" in fails(copy, "start-empty", "node", "--yes")


@pytest.mark.long
@pytest.mark.alone
def test_one_of_two_clones_that_boot_together_runs(bench):
    cluster = Cluster(bench, agents=1)
    a1 = cluster["a1"]
    a1.power_off()
    twins = [clone(a1, "copy"), a1.boot()]
    for twin in twins:
        twin.start(*a1.arguments)

    wait_until("one is rejected", lambda: not all(twin.is_running() for twin in twins), 90)
    cluster.apply(workload("Deployment", "web", web_pod(nodeName="a1")))
    cluster.wait_for_pods(1)
    assert [bool(twin.web_servers()) for twin in twins] == [twin.is_running() for twin in twins]


@pytest.mark.long
@pytest.mark.alone
def test_a_server_runs_on_one_machine(bench):
    cluster = Cluster(bench, servers=3, agents=0)
    s1, s2, s3 = cluster.servers
    wait_for_members(cluster.servers)
    s3.power_off()

    moved = clone(s3, "moved")
    moved.start("server")
    wait_for_members([s1, s2, moved])
    assert f"another machine, at {moved.address}" in fails(s3.boot(), "server")

    moved.power_off()
    copy = clone(moved, "copy")
    moved.boot().start()
    wait_for_members([s1, s2, moved])
    assert f"another machine, at {moved.address}" in fails(copy, "server")
    assert "stays in the cluster" in copy.skiff("uninstall", check=False).stdout
    wait_for_members([s1, s2, moved])


@pytest.mark.long
def test_servers_find_each_other_at_new_addresses(bench):
    cluster = Cluster(bench, servers=3, agents=0)
    wait_for_members(cluster.servers)

    # Two move, then all trade addresses, then all move.
    for octets, flags in [((11, 42, 43), []), ((42, 43, 11), []), ((51, 52, 53), ["--join", f"{SUBNET}.51"])]:
        for server in cluster.servers:
            server.power_off()
        for server, octet in zip(cluster.servers, octets, strict=True):
            boot_at(server, octet, "server", *flags)

        wait_for_members(cluster.servers)
        for server in cluster.servers:
            cluster.wait_for_agent(server)


@pytest.mark.long
@pytest.mark.parametrize("reboots", [True, False])
def test_a_node_that_joins_again_uses_its_new_range(bench, reboots):
    cluster = Cluster(bench, agents=1)
    a1 = cluster["a1"]
    cluster.apply(workload("DaemonSet", "web", web_pod()))
    cluster.wait_for_pods(2)

    def pod_range(node):
        return ipaddress.ip_network(cluster.get(f"/api/v1/nodes/{node}")["spec"].get("podCIDR", "::/0"))

    old = pod_range("a1")
    (a1.power_off if reboots else a1.stop)()
    cluster.kubectl("delete", "node", "a1")
    a2 = bench.boot("a2")
    a2.start(*a1.arguments)
    wait_until("another node has the range", lambda: pod_range("a2") == old)
    (a1.boot() if reboots else a1).start()

    def serves_in_range(name, pod):
        address = pod["status"].get("podIP")
        if not address or ipaddress.ip_address(address) not in pod_range(pod["spec"]["nodeName"]):
            return False
        with network_of(a1.pid):
            return http_get(address, 8080) == name

    wait_until("a1 reaches all pods", lambda: sum(serves_in_range(*item) for item in cluster.pods().items()) == 3)
    assert f" {old[1]}/" not in a1.sh("ip address").stdout
