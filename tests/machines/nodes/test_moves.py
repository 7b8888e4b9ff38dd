"""A drain, a rebalance and a shutdown start the replacement before they stop a pod."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.bench import (
    PATIENT_SECONDS,
    Cluster,
    Traffic,
    http_get,
    listens,
    service,
    unprobed_pod,
    wait_until,
    web_pod,
    workload,
)
from harness.moves import CLUSTER_IP, deploy_on, nodes_of, visitors

MOVE = "skiff.dev/move"
NO_SURGE = {"rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}}


def drain(cluster, node, **options):
    return cluster["s1"].skiff("drain", node, "--delete-emptydir-data", **options)


def kubectl_drain(cluster, node):
    return cluster.kubectl("drain", node, "--ignore-daemonsets", "--delete-emptydir-data", "--timeout=100s")


def wait_for_ports(cluster):
    """A replacement has to open the ports of its original, which the node reports a moment after they serve."""
    wait_until("all pods listen", lambda: all(map(listens, cluster.pods().values())))


def quota(pods):
    return {"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "q"}, "spec": {"hard": {"pods": pods}}}


def test_a_single_replica_serves_throughout_a_drain_and_a_shutdown(bench):
    cluster = Cluster(bench, agents=1)
    deploy_on(cluster, "s1", workload("Deployment", "web", unprobed_pod(1)), service("web", CLUSTER_IP), quota("1"))
    wait_for_ports(cluster)

    with visitors(cluster) as traffic:
        drain(cluster, "s1")
        assert nodes_of(cluster, "web") == ["a1"]

        assert cluster["s1"].skiff("uncordon", "s1").stdout == "node s1 is uncordoned\n"
        cluster["a1"].skiff("node-shutdown")
        assert nodes_of(cluster, "web") == ["s1"]
        traffic.wait_for_successes()
    assert traffic.failures == []


@pytest.mark.long
def test_a_forced_drain_deletes_only_what_is_in_its_way(bench):
    cluster = Cluster(bench, agents=1)
    cluster.kubectl("create", "secret", "generic", "key", "--from-literal=a=b")
    needy = web_pod()
    needy["containers"][0]["envFrom"] = [{"secretRef": {"name": "key"}}]
    pods = {"web": web_pod(), "needy": needy, "guarded": web_pod(), "pinned": web_pod(nodeName="a1")}
    deploy_on(cluster, "a1", service("web", CLUSTER_IP), *(workload("Deployment", *item) for item in pods.items()))
    cluster.kubectl("create", "pdb", "guard", "--selector=app=guarded", "--max-unavailable=0")
    cluster.kubectl("delete", "secret", "key")
    assert drain(cluster, "a1", check=False).returncode == 1

    with visitors(cluster) as traffic:
        warnings = cluster["s1"].skiff("drain", "a1", "--force").stderr.splitlines()
        traffic.wait_for_successes()
    assert traffic.failures == []

    deleted = "\n".join(line for line in warnings if "--force deletes" in line)
    assert [name for name in pods if f"default/{name}-" in deleted] == ["needy", "guarded", "pinned"]
    on_node = [name for name, pod in cluster.pods().items() if pod["spec"].get("nodeName") == "a1"]
    assert [name.split("-")[0] for name in on_node] == ["pinned"]


@pytest.mark.long
def test_kubectl_drain_and_rebalance(bench):
    cluster = Cluster(bench, agents=1)
    web = workload("Deployment", "web", unprobed_pod(3), replicas=2)
    database = workload("StatefulSet", "db", unprobed_pod(3), replicas=2, podManagementPolicy="Parallel")
    deploy_on(cluster, "a1", web, database, service("web", CLUSTER_IP), service("db", "10.43.0.81"))

    wait_for_ports(cluster)
    cluster.kubectl("cordon", "a1")
    cluster.kubectl("drain", "a1", "--delete-emptydir-data", "--dry-run=server")
    assert all(MOVE not in pod["metadata"].get("annotations", {}) for pod in cluster.pods().values())

    queries = Traffic(cluster["s1"].pid, lambda: http_get("10.43.0.81", timeout=PATIENT_SECONDS))
    with visitors(cluster) as traffic, queries:
        assert "Cannot evict pod yet: its spare" in kubectl_drain(cluster, "a1").stderr
        assert nodes_of(cluster, "web") == ["s1", "s1"]
        wait_until("the database has moved", lambda: nodes_of(cluster, "db") == ["s1", "s1"])
        assert any(event["involvedObject"]["name"].startswith("skiff-pull-") for event in cluster.events("Pulled"))

        cluster["s1"].skiff("uncordon", "a1")
        cluster["s1"].skiff("rebalance")
        assert nodes_of(cluster, "web") == nodes_of(cluster, "db") == ["a1", "s1"]
        assert "No pod" in cluster["s1"].skiff("rebalance").stdout

        drain(cluster, "a1")
        assert nodes_of(cluster, "web") == nodes_of(cluster, "db") == ["s1", "s1"]
    assert traffic.failures == queries.failures == []
    assert len(cluster.pods()) == 4


@pytest.mark.long
def test_a_drain_names_what_does_not_serve(bench):
    cluster = Cluster(bench, agents=1)
    pod = web_pod()
    container = pod["containers"][0]
    container["env"].append({"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}})
    container["command"][2] = '[ "$NODE" = a1 ] || exit 3; ' + container["command"][2]
    with_port = web_pod()
    with_port["containers"][0]["ports"] = [{"containerPort": 8080, "hostPort": 8099}]
    deploy_on(cluster, "a1", workload("Deployment", "web", pod), service("web", CLUSTER_IP))
    cluster.apply(workload("Deployment", "port", with_port, replicas=2))
    cluster.wait_for_pods(2, "port")

    with visitors(cluster) as traffic:
        failed = drain(cluster, "a1", check=False)
        assert failed.returncode == 1 and "keeps running" in failed.stderr and "exits with 3" in failed.stderr, failed

        cluster["s1"].skiff("uncordon", "a1")
        wait_until("the spare is gone", lambda: len(cluster.pods("web")) == 1)
        wait_until("the move is called off", lambda: MOVE not in json.dumps(cluster.pods("web")))
    assert traffic.failures == []

    cluster.kubectl("delete", "deployment", "web")
    cluster.wait_for_pods(2, "port")
    assert "finds no node" in drain(cluster, "a1").stderr
    last = drain(cluster, "s1")
    assert "node s1 is drained" in last.stdout and "no other node can run it" in last.stderr, last
    assert "there is no node" in cluster["s1"].skiff("uncordon", "a9", check=False).stderr


@pytest.mark.long
def test_a_shutdown_honours_a_long_grace_period_and_waits_for_no_spare_that_cannot_come(bench):
    cluster = Cluster(bench, servers=3, agents=0)
    pod = unprobed_pod(3, terminationGracePeriodSeconds=90)
    container = pod["containers"][0]
    pod["volumes"].append({"name": "host", "hostPath": {"path": "/var/lib/marks", "type": "DirectoryOrCreate"}})
    container["volumeMounts"].append({"name": "host", "mountPath": "/marks"})
    slow_exit = """trap '[ -e /marks/slow ] && sleep 35; touch /marks/clean; exit' TERM"""
    container["command"][2] = container["command"][2].replace("trap exit TERM", slow_exit)
    web = workload("Deployment", "web", pod, annotations={"skiff.dev/failover": "spare"})
    deploy_on(cluster, "s3", web, service("web", CLUSTER_IP))
    wait_for_ports(cluster)

    cluster["s3"].sh("touch /var/lib/marks/slow")
    with visitors(cluster) as traffic:
        cluster["s3"].skiff("node-shutdown", "--grace-period", "1200")
        traffic.wait_for_successes()
    assert traffic.failures == []
    cluster["s3"].sh("test -e /var/lib/marks/clean")
    cluster.wait_for_pods(1, "web")

    cluster["s3"].power_off()
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda name: cluster[name].skiff("node-shutdown", "--grace-period", "1200"), ["s1", "s2"]))
    assert all("whose spares do not serve" not in machine.log() for machine in cluster.machines)


@pytest.mark.long
def test_one_replica_without_a_surge_fails_over_after_a_power_cut(bench):
    cluster = Cluster(bench, agents=1)
    deploy_on(cluster, "a1", workload("Deployment", "web", web_pod(), strategy=NO_SURGE))
    assert "skiff.dev/lease" not in json.dumps(cluster.pods("web")), "a lost leader would freeze it"

    cluster.suspect_quickly(cluster["a1"])
    cluster["a1"].power_off()
    wait_until("a spare serves", lambda: "s1" in nodes_of(cluster, "web"))


@pytest.mark.long
@pytest.mark.parametrize("strategy", [{"type": "Recreate"}, NO_SURGE], ids=["recreate", "no-surge"])
def test_a_deployment_that_stops_first_does_not_run_twice_in_a_drain(bench, strategy):
    cluster = Cluster(bench, agents=1)
    pod = web_pod()
    command = pod["containers"][0]["command"]
    command[2] = command[2].replace("trap exit", "trap 'sleep 7; exit'")
    deploy_on(cluster, "a1", workload("Deployment", "web", pod, strategy=strategy))

    with ThreadPoolExecutor() as pool:
        drained = pool.submit(drain, cluster, "a1")

        def has_drained():
            assert sum(pod["status"]["phase"] == "Running" for pod in cluster.pods("web").values()) <= 1
            return drained.done()

        wait_until("the node is drained", has_drained)
    assert "warning" not in drained.result().stderr
    assert nodes_of(cluster, "web") == ["s1"]
