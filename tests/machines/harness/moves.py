"""Places workloads on a chosen node, and observes them while they move to another."""

from harness.bench import PATIENT_SECONDS, Traffic, http_get, is_ready

CLUSTER_IP = "10.43.0.80"


def nodes_of(cluster, app):
    """The nodes of the app's ready pods that are not terminating."""
    pods = [pod for pod in cluster.pods(app).values() if "deletionTimestamp" not in pod["metadata"]]
    return sorted(pod["spec"]["nodeName"] for pod in pods if is_ready(pod))


def deploy_on(cluster, node, *objects):
    others = [machine.name for machine in cluster.machines if machine.name != node]
    cluster.kubectl("cordon", *others)
    cluster.apply(*objects)
    for item in objects:
        if item["kind"] in ("Deployment", "StatefulSet"):
            cluster.wait_for_pods(item["spec"].get("replicas", 1), item["metadata"]["name"])
    cluster["s1"].skiff("uncordon", *others)


def visitors(cluster):
    return Traffic(cluster["s1"].pid, lambda: http_get(CLUSTER_IP, timeout=PATIENT_SECONDS), pause=0.02)
