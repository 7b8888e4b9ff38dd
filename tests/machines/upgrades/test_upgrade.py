"""Upgrades from the earlier releases, in both orders and under traffic, stop no pod and lose no object."""

import contextlib
import json

import pytest

from harness.bench import BINARY, Cluster, Traffic, http_get, network_of, service, wait_until, web_pod, workload
from harness.tools import require_variable

# The earlier releases have only the default failure timeouts.
pytestmark = [pytest.mark.long, pytest.mark.alone]

NODE_PORT = 30080
RELEASES = ["SKIFF_FORMAT_1", "SKIFF_PREVIOUS", *(f"SKIFF_RELEASE_0_{minor}" for minor in range(2, 6))]


def fill(cluster):
    def named(kind, name, **fields):
        return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}

    ports = [{"port": 80, "targetPort": 8080, "nodePort": NODE_PORT}]
    backend = {"service": {"name": "web", "port": {"number": 80}}}
    cluster.apply(
        # Enough for a node's snapshot to need several chunks.
        workload("Deployment", "web", web_pod(), replicas=12),
        workload("StatefulSet", "db", web_pod("a1")),
        workload("DaemonSet", "daemon", web_pod()),
        service("web", "10.43.0.101", type="NodePort", ports=ports),
        named("Pod", "bare", spec=web_pod("a2")),
        named("Secret", "password", stringData={"password": "hunter2"}),
        named("ConfigMap", "settings", data={"a": "b"}, binaryData={"c": "AAEC"}),
        named("ServiceAccount", "builder"),
        {**named("Ingress", "web", spec={"defaultBackend": backend}), "apiVersion": "networking.k8s.io/v1"},
    )


def objects(cluster):
    """Every object by kind and name, without the parts that the cluster itself keeps writing."""
    kinds = set(cluster.kubectl("api-resources", "--verbs=list", "-o", "name").stdout.split())
    kinds = [kind for kind in kinds if not kind.startswith(("events", "leases", "componentstatuses"))]
    found = {}
    for item in json.loads(cluster.kubectl("get", ",".join(kinds), "--all-namespaces", "-o", "json").stdout)["items"]:
        metadata = item.pop("metadata")
        # Metrics have no uid: they are computed, not stored.
        if "uid" in metadata and not metadata["name"].startswith("bootstrap-token-"):
            item.pop("status", None)
            key = item["kind"], metadata.get("namespace", ""), metadata["name"]
            found[key] = {"uid": metadata["uid"], "labels": metadata.get("labels"), **item}
    return found


def is_kept(old, new):
    """Whether everything in `old` is in `new`. A newer version may add defaults."""
    if isinstance(old, dict) and isinstance(new, dict):
        return all(is_kept(value, new.get(key)) for key, value in old.items())
    if isinstance(old, list) and isinstance(new, list):
        return all(any(is_kept(item, other) for other in new) for item in old)
    return old is None or old == new


def version(cluster, machine):
    return cluster.get(f"/api/v1/nodes/{machine.name}")["status"]["nodeInfo"]["containerRuntimeVersion"]


@pytest.mark.parametrize(("order", "servers"), [("servers first", 1), ("agents first", 1), ("servers first", 3)])
@pytest.mark.parametrize("release", RELEASES)
def test_an_upgrade_stops_no_pod(bench, release, order, servers):
    cluster = Cluster(bench, servers=servers, binary=require_variable(release))
    fill(cluster)
    all_pods = 14 + len(cluster.machines)
    # The oldest release has no controllers for StatefulSets and DaemonSets.
    cluster.wait_for_pods(13 if release == "SKIFF_FORMAT_1" else all_pods)
    processes, before = cluster.web_servers(), objects(cluster)
    wanted = "skiff://" + bench.run(BINARY, "--version").stdout.split()[1]

    with contextlib.ExitStack() as stack:
        clients = [
            stack.enter_context(Traffic(bench.pid, lambda a=agent: http_get(a.address, NODE_PORT)))
            for agent in cluster.agents
        ]
        for machine in cluster.machines if order == "servers first" else cluster.agents + cluster.servers:
            machine.restart(binary=BINARY)
            wait_until(f"{machine.name} is upgraded", lambda m=machine: version(cluster, m) == wanted)
            cluster.wait_for_nodes()
            # Longer than a lease of the earlier release, whose end would kill the StatefulSet's pod.
            clients[0].wait_for_successes(120)
            assert processes.items() <= cluster.web_servers().items(), f"after {machine.name}"
    assert [client.failures for client in clients] == [[], []]

    cluster.wait_for_pods(all_pods)
    after = objects(cluster)
    assert {key: (old, after.get(key)) for key, old in before.items() if not is_kept(old, after.get(key))} == {}
    assert processes.items() <= cluster.web_servers().items()
    assert cluster.kubectl("exec", "bare", "--", "cat", "/tmp/index.html").stdout == "bare\n"
    with network_of(bench.pid):
        assert http_get(cluster["a1"].address).startswith("web-")
    (link,) = cluster["a2"].sh("ls /var/log/containers/bare_default_web-*.log").stdout.split()
    cluster["a2"].sh(f"test -f {link}; ls /var/lib/kubelet/pods/*/volumes/kubernetes.io~empty-dir/scratch")
    cluster.kubectl("logs", "bare")
    cluster.kubectl("delete", "pod", "bare", "--timeout=60s")
    assert "bare" not in cluster["a2"].sh("ls /var/log/containers /var/log/pods /var/lib/skiff/logs").stdout
