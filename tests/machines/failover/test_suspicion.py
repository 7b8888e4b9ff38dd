"""Skiff reacts to a silent node through a condition of its own. The standard ones wait for the grace period."""

import contextlib
import json
import time

import pytest

from harness.bench import (
    SUSPECTED,
    SUSPICION_TIMEOUT,
    Cluster,
    Traffic,
    conditions,
    http_get,
    is_ready,
    network_of,
    resolve,
    service,
    wait_until,
    web_pod,
    workload,
)

pytestmark = pytest.mark.alone

SERVER_PATH = "tcp dport 6443"


@pytest.fixture(scope="module")
def running(module_bench):
    return Cluster(module_bench)


@pytest.fixture
def cluster(running):
    running.wait_for_nodes()
    yield running
    running.kubectl("delete", "deployments,statefulsets,pods,events,pdb,hpa,quota", "--all", "--wait=false")
    running.kubectl("delete", "services", "--field-selector=metadata.name!=kubernetes")
    running.kubectl("annotate", "nodes", "--all", f"{SUSPICION_TIMEOUT}-")
    running.wait_for_pods(0)


def named(api_version, kind, name, spec):
    return {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": spec}


def column(cluster, index, *what):
    return cluster.kubectl("get", "--no-headers", *what).stdout.split()[index]


def suspicion(cluster, node):
    return conditions(cluster.get(f"/api/v1/nodes/{node}")).get(SUSPECTED)


def endpoint_nodes(cluster, name):
    subsets = cluster.get(f"/api/v1/namespaces/default/endpoints/{name}").get("subsets", [])
    return {address["nodeName"] for subset in subsets for address in subset.get("addresses", [])}


def spares(cluster, app=None):
    pods = cluster.pods(app).values()
    return [pod for pod in pods if "skiff.dev/spare-for" in pod["metadata"].get("annotations", {})]


def start_client(cluster):
    cluster.apply(named("v1", "Pod", "client", web_pod(nodeName="a2")))
    return wait_until("the client runs", lambda: cluster.web_servers().get(("a2", "client")))


def one_on_each(*nodes):
    """A pod spec for one replica on each of these nodes."""
    hosts = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": nodes}]}
    affinity = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [hosts]}}}
    pod = web_pod(affinity=affinity)
    pod["containers"][0]["ports"] = [{"containerPort": 8080, "hostPort": 8099}]
    return pod


@contextlib.contextmanager
def standard_signals_unchanged(cluster, collection):
    """Watches the objects that exist now, and fails if a standard condition or a taint of one of them changes."""

    def signals(item):
        standard = {kind: status for kind, status in conditions(item).items() if "/" not in kind}
        # The first round of peer probes adds this one at any time.
        return {"NetworkUnavailable": "False", **standard}, item["spec"].get("taints")

    listed = cluster.get(collection)
    before = {item["metadata"]["uid"]: signals(item) for item in listed["items"]}
    yield
    path = f"{collection}?watch=1&timeoutSeconds=1&resourceVersion={listed['metadata']['resourceVersion']}"
    for line in cluster.kubectl("get", "--raw", path).stdout.splitlines():
        item = json.loads(line)["object"]
        assert before.get(item["metadata"]["uid"]) in (None, signals(item)), item["metadata"]["name"]


@pytest.mark.parametrize("seconds", [0, pytest.param(30, marks=pytest.mark.long)])
def test_a_cut_starts_a_failover_and_changes_no_standard_condition(cluster, seconds):
    notes = web_pod("a1", volumes=[{"name": "scratch", "hostPath": {"path": "/var/log"}}])
    client = start_client(cluster)
    cluster.apply(
        workload("Deployment", "web", web_pod("a1")),
        workload("Deployment", "notes", notes),
        workload("Deployment", "cache", notes, {"skiff.dev/failover": "spare"}),
        workload("StatefulSet", "db", one_on_each("a1", "a2"), replicas=2),
        service("db", "None"),
        named(
            "policy/v1", "PodDisruptionBudget", "db", {"minAvailable": 1, "selector": {"matchLabels": {"app": "db"}}}
        ),
    )
    cluster.wait_for_pods(6)
    cluster.kubectl("wait", "--for=condition=Available", "deployments", "--all")
    cluster.kubectl("create", "quota", "full", "--hard=pods=6")
    members = {pod["spec"]["nodeName"]: (name, pod["status"]["podIP"]) for name, pod in cluster.pods("db").items()}
    processes = cluster.web_servers()

    def budget():
        return cluster.get("/apis/policy/v1/namespaces/default/poddisruptionbudgets/db")["status"]["disruptionsAllowed"]

    wait_until("the budget allows an eviction", budget)
    with (
        standard_signals_unchanged(cluster, "/api/v1/nodes"),
        standard_signals_unchanged(cluster, "/api/v1/pods"),
        standard_signals_unchanged(cluster, "/apis/apps/v1/deployments"),
    ):
        with cluster["a1"].partitioned():
            end = time.monotonic() + seconds
            wait_until("two spares serve", lambda: sum(map(is_ready, spares(cluster))) == 2)
            wait_until("the budget is used up", lambda: budget() == 0)
            wait_until("an event explains", lambda: any("hostPath" in e["message"] for e in cluster.events("NotMoved")))
            time.sleep(max(0, end - time.monotonic()))

            assert not spares(cluster, "notes")
            assert column(cluster, 1, "node", "a1") == "Ready,Suspected"
            assert column(cluster, 2, "pod", members["a1"][0]) == "Suspected"
            assert endpoint_nodes(cluster, "db") == {"a2"}
            with network_of(client):
                assert resolve(f"{members['a1'][0]}.db.default.svc.cluster.local") == members["a1"][1]
                assert {resolve("db.default.svc.cluster.local") for _ in range(10)} == {members["a2"][1]}
        cluster.wait_for_pods(6)
    assert cluster.web_servers() == processes


def test_a_node_that_lost_only_the_servers_keeps_serving_while_its_fenced_pod_moves(cluster):
    cluster.apply(
        workload("Deployment", "web", one_on_each("a1", "a2"), replicas=2),
        workload("StatefulSet", "db", web_pod("a1"), {"skiff.dev/failover": "fence"}),
        service("web", "10.43.0.101"),
    )
    cluster.wait_for_pods(3)
    wait_until("the pod has a lease", lambda: conditions(cluster.pods()["db-0"]).get("skiff.dev/Leased") == "True")
    # This leaves the probes time on a busy machine.
    cluster.kubectl("annotate", "node", "a1", f"{SUSPICION_TIMEOUT}=3s")

    with cluster["a1"].dropping(SERVER_PATH):
        wait_until("the fenced pod moves", lambda: {m for m, pod in cluster.web_servers() if pod == "db-0"} - {"a1"})
        assert column(cluster, 1, "node", "a1") == "Ready,Disconnected"
        assert endpoint_nodes(cluster, "web") == {"a1", "a2"}
        assert not spares(cluster)

        with cluster["a1"].paused():
            wait_until("the node loses its endpoint", lambda: endpoint_nodes(cluster, "web") == {"a2"})


def test_a_drill_predicts_which_pods_are_replaced(cluster):
    cluster.apply(
        workload("Deployment", "web", web_pod("a1")),
        workload("Deployment", "single", web_pod("a1"), strategy={"type": "Recreate"}),
        workload("Deployment", "pinned", web_pod(nodeName="a1")),
    )
    cluster.wait_for_pods(3)

    def predict(pods):
        cluster.apply(named("v1", "ResourceQuota", "all", {"hard": {"pods": pods}}))
        cluster.kubectl("wait", f"--for=jsonpath={{.status.hard.pods}}={pods}", "quota/all")
        rows = cluster["s1"].skiff("drill", "node", "a1", "--dry-run").stdout.splitlines()[1:]
        return {row.removeprefix("default/").split("-")[0]: row for row in rows}

    full = predict("3")
    assert "after" in full["web"] and "must not run twice" in full["single"] and "nodeName" in full["pinned"]
    assert "exceeded quota" in predict("2")["web"]


@pytest.mark.long
def test_the_standard_signals_change_after_the_grace_period_and_the_return_drops_no_request(cluster):
    client = start_client(cluster)
    cluster.apply(workload("StatefulSet", "db", web_pod("a1")), service("db", "10.43.0.102"))
    cluster.wait_for_pods(2)

    with Traffic(client, lambda: http_get("10.43.0.102"), pause=0.005) as traffic:
        begun = time.monotonic()
        with cluster["a1"].dropping(SERVER_PATH):
            wait_until("the pod is not Ready", lambda: conditions(cluster.pods()["db-0"])["Ready"] == "False", 90)
            assert time.monotonic() - begun > 45
            wait_until("the node is tainted", lambda: cluster.get("/api/v1/nodes/a1")["spec"].get("taints"))
            assert column(cluster, 1, "node", "a1") == "NotReady"
        cluster.wait_for_pods(2)
        traffic.wait_for_successes(100)
    assert not traffic.failures


@pytest.mark.long
def test_a_rebooted_node_gets_no_traffic_before_its_pod_is_ready(cluster):
    client = start_client(cluster)
    slow = web_pod("a1")
    slow["containers"][0]["command"][2] = "sleep 3; " + slow["containers"][0]["command"][2]
    cluster.apply(workload("Deployment", "web", slow), service("web", "10.43.0.103"))
    cluster.wait_for_pods(2)

    cluster["a1"].power_off()
    wait_until("the spare serves", lambda: endpoint_nodes(cluster, "web") - {"a1"})
    with Traffic(client, lambda: http_get("10.43.0.103")) as traffic:
        cluster["a1"].boot().start()
        cluster.wait_for_pods(2)
    assert not traffic.failures


@pytest.mark.long
def test_a_node_with_a_longer_timeout_rides_out_stalls(cluster):
    cluster.kubectl("annotate", "node", "a2", f"{SUSPICION_TIMEOUT}=soon")
    wait_until("the value is reported", lambda: cluster.events("InvalidSuspicionTimeout"))
    cluster.kubectl("annotate", "node", "a2", f"{SUSPICION_TIMEOUT}=15s", "--overwrite")

    for _ in range(3):
        with cluster["a2"].partitioned():
            time.sleep(3)
        cluster.wait_for_agent(cluster["a2"])
    assert not cluster.events("NodeSuspected")

    with cluster["a2"].partitioned():
        wait_until("a longer silence counts", lambda: suspicion(cluster, "a2") == "True")


@pytest.mark.long
def test_an_hpa_counts_a_pod_and_its_spare_once(cluster):
    pod = web_pod()
    container = pod["containers"][0]
    container["command"][2] = "dd if=/dev/zero of=/dev/shm/ballast bs=1M count=16; " + container["command"][2]
    container["resources"] = {"requests": {"memory": "32Mi"}}
    metric = {"name": "memory", "target": {"type": "Utilization", "averageUtilization": 60}}
    target = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}
    spec = {"minReplicas": 6, "maxReplicas": 20, "scaleTargetRef": target}
    spec["metrics"] = [{"type": "Resource", "resource": metric}]
    cluster.apply(workload("Deployment", "web", pod, replicas=6))
    cluster.wait_for_pods(6)
    cluster.apply(named("autoscaling/v2", "HorizontalPodAutoscaler", "web", spec))
    cluster.kubectl("wait", "--for=condition=ScalingActive", "hpa/web", "--timeout=90s")

    with cluster["a1"].paused():
        wait_until("spares serve", lambda: any(map(is_ready, spares(cluster))))
        # Several evaluations, before and after the lost pods' metrics expire.
        time.sleep(75)
    assert not cluster.events("SuccessfulRescale")


@pytest.mark.long
def test_suspicion_survives_a_restart_of_the_leader(cluster):
    cluster.apply(workload("Deployment", "web", web_pod("a1")), service("web", "10.43.0.104"))
    cluster.wait_for_pods(1)

    with cluster["a1"].partitioned():
        serving = wait_until("the spare serves", lambda: endpoint_nodes(cluster, "web") - {"a1"})
        pods = set(cluster.pods())
        earlier_returns = cluster.events("NodeReturned")
        mark = len(cluster["s1"].log())
        cluster["s1"].restart()
        wait_until("the new leader suspects it", lambda: "stopped sending heartbeats" in cluster["s1"].log()[mark:])

        assert cluster.events("NodeReturned") == earlier_returns
        assert set(cluster.pods()) == pods and endpoint_nodes(cluster, "web") == serving
