"""Short faults stop no pod; a lost node's replicas get spares; fenced pods freeze, and resume or move."""

import signal
import time
from pathlib import Path

import pytest

from harness.bench import Cluster, Traffic, http_get, ingress, is_ready, service, wait_until, web_pod, workload

pytestmark = pytest.mark.alone

FENCE = {"skiff.dev/failover": "fence"}
# Longer than failure detection, the grace of a spare and a fencing lease together.
LONG_ENOUGH_TO_ACT = 8


@pytest.fixture(scope="module")
def running(module_bench):
    return Cluster(module_bench, server_flags=["--node-monitor-grace-period=3s"])


@pytest.fixture
def cluster(running):
    """The file's cluster, whole and without pods."""
    running.wait_for_nodes()
    wait_until(
        "no node is tainted", lambda: not any(n["spec"].get("taints") for n in running.get("/api/v1/nodes")["items"])
    )
    yield running
    running.kubectl("delete", "deployments,statefulsets,jobs,pods,ingresses,events", "--all", "--wait=false")
    running.wait_for_pods(0)


def has_lease(pod):
    return any(c["type"] == "skiff.dev/Leased" and c["status"] == "True" for c in pod["status"].get("conditions", []))


def start_fenced(cluster):
    cluster.apply(workload("StatefulSet", "db", web_pod("a1"), FENCE))
    cluster.wait_for_pods(1, "db")
    wait_until("the pod has a lease", lambda: has_lease(cluster.pods()["db-0"]))
    return cluster.web_servers()["a1", "db-0"]


def test_a_lost_node_gets_spares_and_keeps_its_pods(cluster):
    job = {"backoffLimit": 0, "template": {"spec": web_pod("a1", restartPolicy="Never")}}
    cluster.apply(
        workload("Deployment", "web", web_pod("a1")),
        workload("Deployment", "single", web_pod("a1"), strategy={"type": "Recreate"}),
        workload("StatefulSet", "db", web_pod("a1")),
        {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "job"}, "spec": job},
        {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "bare"}, "spec": web_pod("a1")},
        service("web", "10.43.0.80"),
        ingress("web"),
    )
    pods, before = cluster.wait_for_pods(5), cluster.web_servers()
    assert {machine for machine, _ in before} == {"a1"}
    traffic = Traffic(cluster.bench.pid, lambda: http_get(cluster["a2"].address, host="web", timeout=15))
    with traffic, cluster["a1"].partitioned():
        spare = wait_until(
            "a spare serves", lambda: [n for n, p in cluster.pods().items() if n not in pods and is_ready(p)]
        )
        assert spare[0].startswith("web-")
        time.sleep(LONG_ENOUGH_TO_ACT)
        assert set(cluster.pods()) == {*pods, spare[0]}
        assert cluster.get("/apis/apps/v1/namespaces/default/deployments/web")["status"]["replicas"] == 1
        explained = {e["involvedObject"]["name"].split("-")[0]: e["message"] for e in cluster.events("NotMoved")}
        assert set(explained) == {"single", "db", "job", "bare"}
        assert all("skiff.dev/failover: fence" in message for message in explained.values())
    assert not traffic.failures, "the proxy holds requests until the spare serves"
    assert set(cluster.wait_for_pods(5)) == set(pods)
    assert cluster.web_servers() == before
    assert "node stopped sending heartbeats" in cluster["s1"].log()


def test_the_original_is_deleted_after_its_toleration(cluster):
    toleration = {
        "key": "node.kubernetes.io/unreachable",
        "operator": "Exists",
        "effect": "NoExecute",
        "tolerationSeconds": 4,
    }
    cluster.apply(workload("Deployment", "web", web_pod("a1", tolerations=[toleration])))
    [original] = cluster.wait_for_pods(1)
    begun = time.monotonic()
    with cluster["a1"].paused():
        wait_until("the original is deleted", lambda: "deletionTimestamp" in cluster.pods()[original]["metadata"])
        assert time.monotonic() - begun > 6
        [spare] = set(cluster.pods()) - {original}
    assert set(cluster.wait_for_pods(1)) == {spare}


def test_a_clean_stop_starts_no_failover(cluster):
    cluster.apply(workload("Deployment", "web", web_pod("a1")))
    pods = cluster.wait_for_pods(1)
    cluster["a1"].stop()
    time.sleep(4)
    during, nodes = cluster.pods(), cluster.ready_nodes()
    cluster["a1"].start()
    assert set(during) == set(pods) and "a1" in nodes


def test_a_fenced_pod_is_frozen_without_a_server_and_resumes(cluster):
    pid = start_fenced(cluster)
    cluster.apply(workload("StatefulSet", "plain", web_pod("a1")))
    cluster.wait_for_pods(2)
    before = cluster.web_servers()
    Path(f"/proc/{pid}/root/scratch/data").write_text("precious")
    mark = len(cluster["a1"].log())
    cluster["s1"].stop()
    try:
        wait_until("the pod is frozen", lambda: "Froze the pod" in cluster["a1"].log()[mark:])
    finally:
        cluster["s1"].start()
    wait_until("the pod resumes", lambda: cluster.events("Resumed"))
    cluster.wait_for_pods(2)
    assert cluster.web_servers() == before
    cluster.wait_for_agent(cluster["a1"])
    assert cluster.kubectl("exec", "db-0", "--", "cat", "/scratch/data").stdout == "precious"
    assert [event["involvedObject"]["name"] for event in cluster.events("Frozen")] == ["db-0"]


def test_a_moved_pod_is_killed_without_running_again(cluster):
    pid = start_fenced(cluster)
    # This would be written if the pod ran after its successor began.
    script = "while [ ! -e /scratch/moved ]; do usleep 10000; done; echo ran >/scratch/again"
    cluster.kubectl("exec", "db-0", "--", "sh", "-c", f"touch /scratch/again; ({script}) >/dev/null 2>&1 &")
    with open(f"/proc/{pid}/root/scratch/again") as again:
        with cluster["a1"].partitioned():
            wait_until("it runs elsewhere", lambda: {m for m, _ in cluster.web_servers()} > {"a1"})
            Path(f"/proc/{pid}/root/scratch/moved").touch()
        wait_until("the frozen pod is gone", lambda: not cluster["a1"].web_servers())
        assert again.read() == ""
    assert "Moving the pod" in cluster["s1"].log()
    wait_until("the kill is logged", lambda: "Killed the pod" in cluster["a1"].log())


@pytest.mark.long
def test_replacements_run_the_digest_of_their_original(cluster):
    def publish(version):
        archive = cluster.bench.image("moving:1", Env=["PATH=/bin", f"VERSION={version}"])
        cluster["s1"].skiff("image", "import", archive)
        archive.unlink()

    def pod(**spec):
        item = web_pod("a1", nodeSelector={"moving": "true"}, **spec)
        item["containers"][0].update(image="moving:1", imagePullPolicy="Always")
        item["initContainers"] = [{"name": "init", "image": "moving:1", "command": ["true"]}]
        return item

    def digests(node):
        """Those of the ready pods on the node, once each workload has one there."""
        pods = [item for item in cluster.pods().values() if item["spec"].get("nodeName") == node and is_ready(item)]
        if len(pods) != 4 or sum(map(has_lease, pods)) != 3:
            return None
        lists = [item["status"][key] for item in pods for key in ["initContainerStatuses", "containerStatuses"]]
        return {status["imageID"] for statuses in lists for status in statuses}

    publish("good")
    cluster.kubectl("label", "nodes", "a1", "a2", "moving=true")
    job = {"template": {"metadata": {"annotations": FENCE}, "spec": pod(restartPolicy="Never")}}
    cluster.apply(
        workload("Deployment", "web", pod()),
        workload("Deployment", "single", pod(), FENCE),
        workload("StatefulSet", "db", pod(), FENCE),
        {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "job"}, "spec": job},
    )
    good = wait_until("all run on a1", lambda: digests("a1"))

    publish("broken")
    with cluster["a1"].partitioned():
        assert wait_until("all run on a2", lambda: digests("a2")) == good
    cluster.wait_for_pods(4)
    wait_until("the pods on a2 keep their leases", lambda: sum(map(has_lease, cluster.pods().values())) == 3)
    with cluster["a2"].partitioned():
        assert wait_until("all run on a1 again", lambda: digests("a1")) == good
    assert not cluster.events("OriginalImageUnavailable")

    cluster.delete_statefulset_pod("db-0")
    assert cluster.wait_for_pods(1, "db")["db-0"]["status"]["containerStatuses"][0]["imageID"] not in good


@pytest.mark.long
def test_a_spare_whose_digest_is_gone_runs_the_tag_and_warns(cluster):
    def publish(version):
        archive = cluster.bench.image("removed:1", Env=["PATH=/bin", f"VERSION={version}"])
        cluster["s1"].skiff("image", "import", archive)
        archive.unlink()

    pod = web_pod("a1")
    pod["containers"][0]["image"] = "removed:1"
    publish("first")
    cluster.apply(workload("Deployment", "web", pod))
    [original] = cluster.wait_for_pods(1)

    cluster["s1"].skiff("image", "rm", "removed:1")
    publish("second")
    with cluster["a1"].partitioned():
        wait_until("a spare serves", lambda: any(is_ready(p) for n, p in cluster.pods().items() if n != original), 120)
        wait_until("it has warned", lambda: cluster.events("OriginalImageUnavailable"))


def test_opting_out_releases_the_lease(cluster):
    start_fenced(cluster)
    cluster.kubectl("annotate", "pod", "db-0", "skiff.dev/failover=wait", "--overwrite")
    wait_until("the lease is released", lambda: not has_lease(cluster.pods()["db-0"]))
    with cluster["a1"].paused():
        time.sleep(LONG_ENOUGH_TO_ACT)
    cluster.wait_for_pods(1)
    assert not cluster.events("Frozen") and set(cluster.web_servers()) == {("a1", "db-0")}


def test_a_dead_server_leaves_the_kubernetes_service(bench):
    cluster = Cluster(bench, servers=3, agents=0, server_flags=["--stateful-failover=fence"])

    def endpoints():
        subsets = cluster.get("/api/v1/namespaces/default/endpoints/kubernetes")["subsets"]
        return {address["ip"] for subset in subsets for address in subset["addresses"]}

    def statuses():
        rows = [line.split() for line in cluster["s1"].skiff("member", "ls").stdout.splitlines()[1:]]
        return {row[0]: row[4] for row in rows}

    wait_until("all servers are endpoints", lambda: len(endpoints()) == 3)
    cluster["s3"].power_off()
    wait_until("s3 is withdrawn", lambda: endpoints() == {cluster["s1"].address, cluster["s2"].address})
    assert statuses() == {"s1": "up", "s2": "up", "s3": "down"}
    cluster["s2"].stop(signal.SIGKILL)
    assert statuses() == {"s1": "up", "s2": "down", "s3": "down"}
    cluster["s2"].start()
    cluster["s3"].boot().start()
    wait_until("all servers are endpoints again", lambda: len(endpoints()) == 3)
