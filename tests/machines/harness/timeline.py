"""A site behind an Ingress, and the incidents that the timeline records when its node fails."""

from harness.bench import Traffic, http_get, service, wait_until, web_pod, workload

BACKEND = {"service": {"name": "web", "port": {"number": 80}}}
INGRESS = {
    "apiVersion": "networking.k8s.io/v1",
    "kind": "Ingress",
    "metadata": {"name": "web"},
    "spec": {"defaultBackend": BACKEND},
}


def incidents(cluster, kind, server=None):
    return [one for one in cluster.get("/skiff/timeline", server)["incidents"] if one["type"] == kind]


def deploy_web(cluster):
    """Two replicas behind an Ingress, one of them on a1."""
    pod = web_pod("a1")
    apart = {"labelSelector": {"matchLabels": {"app": "web"}}, "topologyKey": "kubernetes.io/hostname"}
    pod["affinity"]["podAntiAffinity"] = {"requiredDuringSchedulingIgnoredDuringExecution": [apart]}
    cluster.apply(service("web", "10.43.0.80"), INGRESS, workload("Deployment", "web", pod, replicas=2))
    assert "a1" in {pod["spec"]["nodeName"] for pod in cluster.wait_for_pods(2, "web").values()}
    wait_until("the rollout is complete", lambda: [i for i in incidents(cluster, "rollout") if "endMs" in i])


def ingress_traffic(cluster):
    """Requests to the Ingress proxy of s1, from its own machine."""
    return Traffic(cluster["s1"].pid, lambda: http_get(cluster["s1"].address, timeout=0.5), pause=0.02)


def failover_of_a1(cluster, condition=lambda _: True, server=None):
    found = [one for one in incidents(cluster, "failover", server) if one["name"] == "a1"]
    return found[0] if found and condition(found[0]) else None
