"""An upgrade keeps the state that an earlier release recorded in annotations, and with it the owner of each host."""

import json

import pytest

from harness.bench import BINARY, Cluster, wait_until, web_pod, workload
from harness.tools import require_variable

pytestmark = pytest.mark.long

INGRESSES = "/apis/networking.k8s.io/v1/namespaces/{}/ingresses/web"
DEPLOYMENT = "/apis/apps/v1/namespaces/default/deployments/web"


def ingress(namespace, *hosts):
    metadata = {"name": "web", "namespace": namespace}
    spec = {"rules": [{"host": host} for host in hosts]}
    return {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": metadata, "spec": spec}


def test_hosts_keep_their_owners_and_workloads_their_state(bench):
    cluster = Cluster(bench, agents=0, binary=require_variable("SKIFF_RELEASE_0_3"))

    def annotations(path):
        return cluster.get(path)["metadata"].get("annotations", {})

    def losers():
        return {event["involvedObject"]["namespace"] for event in cluster.events("HostTaken")}

    # By the age of the objects alone, `default` would own the host.
    cluster.apply(ingress("default", "old.test"))
    cluster.apply(ingress("kube-public", "shop.test"))
    cluster.apply(ingress("default", "old.test", "shop.test"))
    assert "ingress.skiff.dev/claimed-at" in annotations(INGRESSES.format("default"))

    pod = web_pod()
    pod["containers"][0]["envFrom"] = [{"configMapRef": {"name": "web"}}]
    web = workload("Deployment", "web", pod)
    web["metadata"]["annotations"] = {"skiff.dev/roll-on-config-change": "true"}
    cluster.kubectl("create", "configmap", "web", "--from-literal=A=1")
    cluster.apply(web)
    hashes = wait_until("the hashes are recorded", lambda: annotations(DEPLOYMENT).get("skiff.dev/config-hashes"))

    cluster["s1"].restart(binary=BINARY)
    wait_until(
        "the claim times are hidden",
        lambda: "ingress.skiff.dev/claimed-at" not in annotations(INGRESSES.format("default")),
    )

    # A replacement has no annotations, and a new event shows who owns the host after it.
    # Without `--raw`, kubectl adds the version that it has read, which conflicts with an update of the status.
    replacement = json.dumps(ingress("default", "new.test", "shop.test"))
    cluster.kubectl("replace", "--raw", INGRESSES.format("default"), "-f", "-", input=replacement)
    cluster.kubectl("delete", "events", "--all-namespaces", "--field-selector=reason=HostTaken")
    cluster["s1"].restart(binary=BINARY)
    assert wait_until("the conflict is reported", losers) == {"default"}

    cluster.kubectl("annotate", "deployment/web", "skiff.dev/config-hashes-")
    assert "skiff.dev/config-hashes" not in annotations(DEPLOYMENT)
    assert annotations(DEPLOYMENT)["skiff.kubernetes.io/config-hashes"] == hashes
