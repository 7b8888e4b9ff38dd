"""A node whose disk takes no writes sends its traffic to the current pods, and fails over only after a while."""

import os
import signal

import pytest

from harness.bench import (
    Cluster,
    Traffic,
    conditions,
    http_get,
    ingress,
    is_ready,
    network_of,
    service,
    wait_until,
    web_pod,
    workload,
)
from harness.storage_machine import DiskMachine

CLUSTER_IP = "10.43.0.80"


def with_host_port(pod, port):
    pod["containers"][0]["ports"] = [{"containerPort": 8080, "hostPort": port}]
    return pod


def on_agent(name, replicas=1):
    return workload("Deployment", name, web_pod(nodeName="a1"), replicas=replicas)


def restarted_at_once(pod):
    """Its liveness probe fails before its readiness probe does."""
    container = pod["containers"][0]
    container["startupProbe"] = {**container["readinessProbe"], "failureThreshold": 60}
    container["livenessProbe"] = {**container["readinessProbe"], "failureThreshold": 1}
    return pod


def problems(cluster):
    return {(one["kind"], one["subject"]["name"]) for one in cluster.get("/skiff/health")["problems"]}


def test_a_node_follows_a_deploy_while_its_disk_stalls(bench):
    cluster = Cluster(bench, agents=1, kind=DiskMachine)
    node = cluster["a1"]
    site = workload("Deployment", "web", web_pod(nodeName="s1"))
    port_holder = workload("Deployment", "port", with_host_port(web_pod(nodeName="a1"), 8081))
    sickly = workload("Deployment", "sick", restarted_at_once(web_pod(nodeName="a1")))
    cluster.apply(site, service("web", CLUSTER_IP), ingress("web"), port_holder, on_agent("old", 3), sickly)
    cluster.wait_for_pods(6)
    (sick,) = cluster.pods("sick")
    sick_network = os.readlink(f"/proc/{node.web_servers()[sick]}/ns/net")

    def responders():
        return {http_get(CLUSTER_IP), http_get(node.address, host="web")}

    with Traffic(node.pid, responders) as traffic, node.file_system_frozen():
        wait_until("the stall is reported", lambda: ("DiskStalled", "a1") in problems(cluster))
        cluster.kubectl("delete", "deployment", "old", "port", "--wait=false")
        cluster.apply(on_agent("new", 3))

        cluster.kubectl("rollout", "restart", "deployment/web")
        cluster.kubectl("rollout", "status", "deployment/web")
        replacement = cluster.wait_for_pods(1, "web")
        with network_of(node.pid):
            assert responders() == set(replacement)

        for pid, words in node.processes().items():
            if words[:1] == ["httpd"] and os.readlink(f"/proc/{pid}/ns/net") == sick_network:
                os.kill(pid, signal.SIGKILL)
        wait_until("the pod that stopped listening is not Ready", lambda: not is_ready(cluster.pods()[sick]))

        assert not {kind for kind, _ in problems(cluster)} & {"NodeNotReady", "MachineLost"}

    assert not traffic.failures
    cluster.wait_for_pods(3, "new")
    wait_until("the deleted pods are gone", lambda: not cluster.pods("old") and not cluster.pods("port"))
    assert len(list((node.data_dir / "agent/pods").iterdir())) == 4


@pytest.mark.long
@pytest.mark.alone
def test_a_node_that_cannot_start_a_pod_loses_it_and_returns_with_its_disk(bench):
    cluster = Cluster(bench, kind=DiskMachine)
    cluster.apply(on_agent("earlier"))
    (earlier,) = cluster.wait_for_pods(1)

    def web_pods():
        return cluster.pods("web").values()

    with cluster["a1"].file_system_frozen():
        cluster.apply(workload("Deployment", "web", web_pod(prefer="a1")))
        wait_until("a1 has the pod", lambda: [pod["spec"].get("nodeName") for pod in web_pods()] == ["a1"])
        wait_until("a spare serves", lambda: any(map(is_ready, web_pods())), 180)
        assert "check this node's disk" in cluster["a1"].log()

        # The agent still has its session, but must not report the node or its pods as Ready again.
        wait_until("a1 is lost", lambda: cluster.events("NodeNotReady"))
        cluster.kubectl("rollout", "restart", "deployment/web")
        cluster.kubectl("rollout", "status", "deployment/web")
        assert [event["count"] for event in cluster.events("NodeNotReady")] == [1]
        assert conditions(cluster.get("/api/v1/nodes/a1"))["Ready"] == "Unknown"
        assert not is_ready(cluster.pods()[earlier])

    cluster.apply(on_agent("later"))
    cluster.wait_for_pods(3)
    assert is_ready(cluster.pods()[earlier])
    wait_until("a1 has no problem", lambda: "a1" not in {name for _, name in problems(cluster)})
