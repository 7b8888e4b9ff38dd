"""Drains and shutdowns of a cluster with replicated storage."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.bench import wait_until, web_pod, workload
from harness.storage import StorageCluster, claim, rejection
from harness.storage_writer import Writer

pytestmark = [pytest.mark.long, pytest.mark.alone]

WAITING = "keeping Ceph running"


@pytest.fixture(scope="module")
def running(module_bench):
    return StorageCluster(module_bench, agents=1)


@pytest.fixture
def cluster(running):
    running.wait_for_nodes()
    running.wait_for_health()
    yield running

    running.kubectl("uncordon", *(machine.name for machine in running.machines))
    running.kubectl("delete", "deployments,statefulsets,pods,pvc", "--all")


def user_of(name, prefer):
    return web_pod(prefer, volumes=[{"name": "scratch", "persistentVolumeClaim": {"claimName": name}}])


def node_of(cluster, app):
    (pod,) = cluster.wait_for_pods(1, app).values()
    return pod["spec"]["nodeName"]


def drain(cluster, node, seconds=60):
    return cluster.kubectl("drain", node, "--ignore-daemonsets", f"--timeout={seconds}s", check=False)


def check_blocked(cluster, node, reason):
    result = drain(cluster, node, seconds=12)
    assert result.returncode != 0, result.stdout
    assert f"Node {node} must stay online" in result.stderr
    assert reason in result.stderr


def wait_for_guards(cluster):
    path = "/api/v1/namespaces/kube-system/pods?labelSelector=app%3Dceph-drain-guard"
    wait_until("each storage machine has a guard", lambda: len(cluster.get(path)["items"]) == 3)


def test_a_drain_moves_two_deployments_that_share_a_volume(cluster):
    cluster.apply(claim("site", "64Mi"), workload("Deployment", "site", user_of("site", "s2")))
    assert node_of(cluster, "site") == "s2"
    cluster.apply(workload("Deployment", "worker", user_of("site", "s3")))
    assert node_of(cluster, "worker") == "s2"
    cluster.kubectl("exec", "deploy/site", "--", "sh", "-c", "echo kept >/scratch/kept")

    cluster.kubectl("drain", "s2", "--dry-run=server", "--timeout=30s")
    result = drain(cluster, "s2")

    assert result.returncode == 0, result.stderr
    assert node_of(cluster, "site") == node_of(cluster, "worker") != "s2"
    assert cluster.kubectl("exec", "deploy/worker", "--", "cat", "/scratch/kept").stdout == "kept\n"


def test_a_dry_run_fails_like_the_drain(cluster):
    wait_for_guards(cluster)
    cluster.kubectl("cordon", "s2")

    def is_rejected():
        result = cluster.kubectl("drain", "s3", "--dry-run=server", "--timeout=2s", check=False)
        return "Node s3 must stay online: node s2" in result.stderr

    wait_until("the dry run fails", is_rejected)


def test_a_node_that_does_not_reach_one_copy_is_a_critical_problem(cluster):
    writer = Writer(cluster, "remote", prefer="a1")
    assert writer.pod()["spec"]["nodeName"] == "a1"

    def evidence():
        problems = cluster.get("/skiff/health")["problems"]
        return [one["evidence"] for one in problems if one["kind"] == "StorageUnavailable"]

    with cluster["a1"].dropping(f"ip daddr != {cluster['s1'].address} tcp dport 6800-6815"):
        writer.write_to_every_osd()
        (lines,) = wait_until("the stall is a problem", evidence, 90, pause=1)
        (line,) = (one for one in lines if one.startswith("node a1: reads or writes of default/remote do not complete"))
        assert "ports 6800 to 6815 of s2, ports 6800 to 6815 of s3" in line

    writer.wait_for_writes()
    wait_until("the problem ends", lambda: not evidence())


@pytest.mark.parametrize(("ports", "words"), [("3300", "port 3300"), ("6800-6815", "ports 6800 to 6815")])
def test_a_firewall_that_blocks_only_new_connections_is_a_problem(cluster, ports, words):
    writer = Writer(cluster, "mounted", prefer="a1")
    assert writer.pod()["spec"]["nodeName"] == "a1"

    def is_named():
        summaries = [problem["summary"] for problem in cluster.get("/skiff/health")["problems"]]
        return any(f"node a1 cannot connect to {words} of s2" in summary for summary in summaries)

    with cluster["a1"].dropping(f"ip daddr {cluster['s2'].address} tcp dport {ports} tcp flags == syn"):
        wait_until("the path is named", is_named, 90, pause=1)
        assert cluster.status()["health"] == "Degraded"
        assert f"cannot connect to {words} of s2" in rejection(cluster, "drain", "s3")
        writer.wait_for_writes()

    assert cluster.wait_for_health()["problems"] == []


def test_only_one_of_two_drains_proceeds(cluster):
    wait_for_guards(cluster)
    with ThreadPoolExecutor() as pool:
        results = {node: pool.submit(drain, cluster, node, 20) for node in ("s2", "s3")}
    (first,) = (node for node, result in results.items() if result.result().returncode == 0)
    (second,) = results.keys() - {first}

    assert f"kubectl uncordon {first}" in results[second].result().stderr
    assert f"kubectl uncordon {first}" in rejection(cluster, "drain", second)
    assert drain(cluster, "a1").returncode == 0

    cluster.kubectl("uncordon", first)
    assert f"node {second} is drained" in cluster.skiff("drain", second).stdout


def test_a_lost_machine_blocks_drains_and_its_bare_pod_keeps_no_volume(cluster):
    writer = Writer(cluster, "db", prefer="s3")
    cluster.apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "debug"}, "spec": user_of("db", None)})
    cluster.kubectl("wait", "--for=condition=Ready", "pod/debug", "--timeout=60s")
    assert writer.pod()["spec"]["nodeName"] == "s3"
    wait_for_guards(cluster)

    cluster.power_off(cluster["s3"])
    check_blocked(cluster, "s2", "")
    wait_until("the pod moves", lambda: writer.pod()["spec"]["nodeName"] != "s3")
    writer.wait_for_writes()

    cluster.wait_for_health("Degraded")
    check_blocked(cluster, "s2", "fewer than two copies")

    cluster.power_on(cluster["s3"])
    assert drain(cluster, "s2", seconds=110).returncode == 0
    assert cluster.status()["copies"] == 3


def test_ceph_outlasts_a_database_when_all_machines_shut_down_but_not_at_one_reboot(cluster):
    pod = user_of("slow", "a1")
    command = pod["containers"][0]["command"]
    on_term = (
        "for n in $(seq 12); do sleep 1; echo >>/scratch/steps; sync /scratch/steps; done; echo clean >/scratch/state"
    )
    command[2] = command[2].replace("trap exit TERM", f"trap '{on_term}; exit' TERM")
    cluster.apply(claim("slow", "64Mi"), workload("StatefulSet", "slow", pod))
    assert node_of(cluster, "slow") == "a1"

    def shut_down(machine):
        machine.skiff("node-shutdown")
        cluster.power_off(machine)

    shut_down(cluster["s3"])
    assert WAITING not in cluster["s3"].log()
    cluster.power_on(cluster["s3"])
    cluster.wait_for_nodes()
    cluster.wait_for_health()

    # The API has no quorum, and the database's machine, which holds no copy, is the last to get the signal.
    for server in cluster.servers:
        server.run(
            "nft", "table inet fault { chain out { type filter hook output priority 0; tcp dport 2380 drop; }; }"
        )
    with ThreadPoolExecutor() as pool:
        stopping = [pool.submit(shut_down, server) for server in cluster.servers]
        wait_until("Ceph waits", lambda: sum(WAITING in server.log() for server in cluster.servers) >= 2)
        shut_down(cluster["a1"])
    for result in stopping:
        result.result()

    cluster.power_on(*cluster.machines)
    read = ["exec", "slow-0", "--", "sh", "-c", "wc -l </scratch/steps; cat /scratch/state; true"]
    assert wait_until("the pod runs", lambda: cluster.kubectl(*read).stdout, 180).split() == ["12", "clean"]
