"""`skiff recover` on a server that is only cut off, and the two clusters that result."""

import re

import pytest

from harness.bench import Cluster, wait_until, web_pod, workload
from harness.install_command import fails, status

pytestmark = [pytest.mark.long, pytest.mark.alone]


@pytest.fixture
def cluster(bench):
    return Cluster(bench, servers=3, agents=1)


def conflict(machine):
    return next((problem for problem in status(machine)["problems"] if "two clusters" in problem), None)


def split(cluster):
    """Recovers s3 during a partition, in which the majority starts a pod on a1."""
    s3 = cluster["s3"]
    with s3.partitioned():
        wait_until("s3 has no quorum", lambda: "skiff recover" in s3.log())
        wait_until("the others serve", lambda: cluster.kubectl("create", "configmap", "later"))
        cluster.apply(workload("StatefulSet", "db", web_pod(nodeName="a1")))
        cluster.wait_for_pods(1)
        assert "3 of 4 nodes could not be queried (a1, s1, s2)" in s3.skiff("recover", "--yes").stdout
        wait_until("its own node follows it", lambda: "now follows" in s3.log())
    return wait_until("a1 names the split", lambda: conflict(cluster["a1"]))


def test_recover_is_rejected_while_the_others_have_a_quorum(cluster):
    s1, s2, s3 = cluster.servers
    s3.sh(f"ip route add blackhole {s1.address}; ip route add blackhole {s2.address}")
    wait_until("s3 has no quorum", lambda: "skiff recover" in s3.log())
    assert "the node a1 reaches servers that have a quorum" in fails(s3, "recover", "--yes")

    s3.stop()
    s3.sh("ip route flush type blackhole")
    assert "has a quorum, so recovering would create a second cluster" in fails(s3, "recover", "--yes")
    assert not list(s3.data_dir.glob("server/store.before-recovery-*"))


def test_a_split_is_named_and_undone_without_stopping_a_pod(cluster):
    s1, s2, s3, a1 = cluster.machines
    assert s3.address in split(cluster)
    running = cluster.web_servers()
    wait_until("an event names it", lambda: cluster.events("ClusterSplit"))
    wait_until("the other side names it", lambda: conflict(s3))

    # Only the wrong cluster is left to connect to.
    s1.stop()
    s2.stop()
    reports = a1.log().count("two clusters")
    a1.restart()
    wait_until("a1 stays with its cluster", lambda: a1.log().count("two clusters") > reports)
    s1.start()
    s2.start()
    cluster.wait_for_agent(a1)

    s3.stop()
    s3.skiff("start-empty", "server", "--yes")
    s1.skiff("member", "rm", "s3")
    s3.start("server", "--join", s1.address, "--token", cluster.token("--server"))
    cluster.wait_for_agent(s3)
    for machine in cluster.machines:
        wait_until(f"{machine.name} has no problem", lambda machine=machine: machine.skiff("status"))
    assert cluster.web_servers() == running


def test_the_operator_moves_a_node_to_the_recovered_cluster(cluster):
    a1 = cluster["a1"]
    other = re.search(r"--follow (\w+)", split(cluster))[1]
    assert "sees no cluster" in fails(a1, "recover", "--follow", "1234", "--yes")

    for _ in range(2):
        a1.skiff("recover", "--follow", other, "--yes")
    wait_until("s3 reaches the agent", lambda: cluster.get("/api/v1/nodes/a1/proxy/pods", cluster["s3"]))
    wait_until("the pod that s3 does not know stops", lambda: not a1.web_servers())
