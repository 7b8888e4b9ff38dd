"""The history of failovers, rollouts and leader changes: what it records, what it survives, and who may read it."""

import contextlib
import http.client
import json
import signal

import pytest

from harness.bench import BINARY, IMAGE, Cluster, network_of, wait_until, web_pod, workload
from harness.tenants import tenant_kubeconfig
from harness.timeline import deploy_web, failover_of_a1, incidents, ingress_traffic

pytestmark = pytest.mark.long

NEW_POD = ["creation", "scheduling", "start", "readiness", "endpoint"]


def steps(incident, name="web"):
    return [phase["step"] for one in incident["workloads"] if one["name"] == name for phase in one["phases"]]


def timeline(cluster, *arguments, kubeconfig=None, **options):
    return cluster.bench.run(
        BINARY, "timeline", "--kubeconfig", kubeconfig or cluster.kubeconfig, *arguments, **options
    )


@contextlib.contextmanager
def watch(cluster, namespace, user):
    """Yields the reports of a watch by `user`."""
    connection = http.client.HTTPSConnection(cluster["s1"].address, 6443, context=cluster._tls, timeout=30)
    with contextlib.closing(connection):
        with network_of(cluster.bench.pid):
            path = f"/skiff/timeline?namespace={namespace}&watch=true"
            connection.request("GET", path, headers={"Impersonate-User": user})
        response = connection.getresponse()
        assert response.status == 200, response.read()
        yield map(json.loads, response)


def test_a_watch_sends_the_changes_that_its_user_may_see(bench):
    cluster = Cluster(bench, agents=0)

    def deploy(name, namespace="default"):
        cluster.kubectl("-n", namespace, "create", "deployment", name, f"--image={IMAGE}")
        wait_until(f"{name} is recorded", lambda: name in [one["name"] for one in incidents(cluster, "rollout")])

    def names(report):
        return [one["name"] for one in report["incidents"]]

    def may_watch():
        return cluster.kubectl("--as=ann", "get", "pods", check=False).returncode == 0

    denied = cluster.kubectl("--as=ann", "get", "--raw", "/skiff/timeline?namespace=default&watch=true", check=False)
    assert "Forbidden" in denied.stderr
    cluster.kubectl("create", "rolebinding", "ann", "--clusterrole=view", "--user=ann")
    wait_until("ann has access", may_watch)
    deploy("first")
    with watch(cluster, "default", "ann") as reports:
        assert names(next(reports)) == ["first"]
        deploy("foreign", "kube-public")
        deploy("second")
        assert next(new for report in reports if (new := set(names(report)) - {"first"})) == {"second"}

        cluster.kubectl("delete", "rolebinding", "ann")
        wait_until("ann has no access", lambda: not may_watch())
        deploy("third")
        assert all("third" not in names(report) for report in reports)


@pytest.mark.alone
def test_a_failover_survives_the_leader_and_a_restart(bench):
    cluster = Cluster(bench, servers=3, agents=1)
    deploy_web(cluster)
    assert steps(incidents(cluster, "rollout")[0])[:4] == NEW_POD[:4]

    with ingress_traffic(cluster) as traffic:
        traffic.wait_for_successes(30)
        cluster["a1"].power_off()
        wait_until("a spare serves", lambda: failover_of_a1(cluster, lambda one: "endpoint" in steps(one)))

        def is_stored():
            """The report's revision stays behind while an incident's rates come from memory."""
            revision = cluster.get("/skiff/timeline")["revision"]
            return not cluster.get(f"/skiff/timeline?after={revision}")["incidents"]

        wait_until("the Ingress rates are stored", is_stored)
    failover = failover_of_a1(cluster)
    assert steps(failover) == ["withdrawal", *NEW_POD]
    (detection,), phases = failover["phases"], failover["workloads"][0]["phases"]
    assert detection["longestMs"] >= 1000 and "endMs" not in failover
    assert [phase["fromMs"] for phase in phases[1:]] == [detection["toMs"]] + [p["toMs"] for p in phases[1:-1]]
    assert failover["recoveredMs"] == phases[-1]["toMs"]
    rates = failover["traffic"]
    requests, errors = (sum(rates[name]) * rates["stepMs"] / 1000 for name in ("requests", "errors"))
    assert 30 <= requests <= traffic.successes + len(traffic.failures) + 1
    assert 0 < errors <= len(traffic.failures) + 0.5

    before = cluster.get("/skiff/servers")
    assert all(server["up"] and server["version"] and server["lag"] is not None for server in before["servers"])
    old = cluster[next(server["name"] for server in before["servers"] if server["role"] == "leader")]
    other = next(server for server in cluster.servers if server is not old)
    old.stop(signal.SIGKILL)
    change = wait_until(
        "the leader change is recorded",
        lambda: [i for i in incidents(cluster, "leader", other) if i["term"] > before["term"]],
    )[-1]
    assert change["formerLeader"] == old.name != change["name"]
    assert [phase["step"] for phase in change["phases"]] == ["detection", "election", "takeover"]
    assert [s["name"] for s in cluster.get("/skiff/servers", other)["servers"] if not s["up"]] == [old.name]
    assert failover_of_a1(cluster, server=other) == failover

    for server in cluster.servers:
        server.power_off()
    for server in cluster.servers:
        server.boot().start()
    wait_until("a leader is elected", lambda: incidents(cluster, "leader")[0]["term"] > change["term"])
    assert failover_of_a1(cluster) == failover

    # Two leaders later, the same incident still gets its end.
    cluster["a1"].boot().start()
    ended = wait_until("the node returns", lambda: failover_of_a1(cluster, lambda one: "endMs" in one))
    assert (ended["id"], ended["outcome"], ended["traffic"]) == (failover["id"], "returned", rates)
    text = timeline(cluster, "node/a1").stdout
    assert "Failover of node/a1" in text and "the node returned after" in text and "Endpoint withdrawal" in text
    assert f"Leader change to server/{change['name']}" in timeline(cluster).stdout


def test_users_see_only_their_namespace(bench):
    cluster = Cluster(bench, agents=1)
    cluster.kubectl("create", "namespace", "shop")
    cart = workload("Deployment", "cart", web_pod(nodeName="a1"))
    cart["metadata"]["namespace"] = "shop"
    cluster.apply(cart, workload("Deployment", "web", web_pod(nodeName="a1")))
    tenant = tenant_kubeconfig(cluster, "shop")
    wait_until("both pods exist", lambda: len(cluster.get("/api/v1/pods")["items"]) == 2)
    cluster.suspect_quickly(cluster["a1"])
    cluster["a1"].power_off()
    wait_until("all is recorded", lambda: failover_of_a1(cluster) and len(incidents(cluster, "rollout")) == 2)

    def seen(*arguments, **options):
        found = json.loads(timeline(cluster, *arguments, "-o", "json", **options).stdout)
        return sorted((one["type"], one["name"], *sorted(w["name"] for w in one["workloads"])) for one in found)

    own = [("failover", "a1", "cart"), ("rollout", "cart", "cart")]
    assert seen(kubeconfig=tenant) == seen("-n", "shop") == seen("deploy/cart", "--since", "1h") == own
    assert seen() == [("failover", "a1", "cart", "web"), ("leader", "s1"), own[1], ("rollout", "web", "web")]
    assert seen("server/s1", "--since", "1ms") == seen("deploy/web", kubeconfig=tenant) == []
    denied = timeline(cluster, "-n", "default", kubeconfig=tenant, check=False)
    assert denied.returncode == 1 and 'list pods in the namespace "default"' in denied.stderr
    viewer = "--as=system:serviceaccount:shop:viewer"
    assert not json.loads(cluster.kubectl(viewer, "get", "--raw", "/skiff/timeline?namespace=shop").stdout)[
        "hasTrafficAccess"
    ]
    for path in ("/skiff/timeline", "/skiff/servers"):
        assert "Forbidden" in cluster.kubectl(viewer, "get", "--raw", path, check=False).stderr
    assert "specify KIND/NAME" in timeline(cluster, "web", check=False).stderr
