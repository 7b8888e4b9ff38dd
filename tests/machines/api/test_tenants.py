"""Servers, nodes and an administrator's commands treat what a tenant has written as input."""

import json
import re
from pathlib import Path

from harness.bench import Cluster, wait_until, web_pod, workload
from harness.compose import Project, service
from harness.tenants import in_namespace
from harness.volumes import claim

BACKUP = "/var/lib/backup.tar.gz"
COMMANDS = "\x1b[2J\x9b1m\r"


def test_commands_do_not_act_for_a_tenant(bench):
    cluster = Cluster(bench, agents=0, server_flags=["--backup-interval=0"])
    s1 = cluster["s1"]
    project = Project(cluster, "owner", {"app": service(volumes=["data:/data"])}, volumes={"data": None})
    project("up")

    # The record names a folder of the operator's machine.
    project.write("../private/key", "secret")
    record = json.loads(cluster.get("/api/v1/namespaces/owner/configmaps/compose.owner")["data"]["record.json"])
    record["unfilled"] = {"data": str(bench.dir / "private")}
    patch = json.dumps({"data": {"record.json": json.dumps(record)}})
    cluster.kubectl("-n", "owner", "patch", "configmap", "compose.owner", "-p", patch)
    project("up")
    assert project.sh("app", "ls /data; echo private >/data/rows") == ""

    # A claim names the volume of another namespace.
    volume = cluster.get("/api/v1/namespaces/owner/persistentvolumeclaims/data")["spec"]["volumeName"]
    foreign = claim("data")
    foreign["spec"]["volumeName"] = volume
    foreign["metadata"]["annotations"] = {"note": f"{COMMANDS}\nStatus: forged"}
    cluster.kubectl("create", "namespace", "other")
    cluster.apply(*in_namespace("other", foreign))

    assert "not bound" in s1.skiff("volume", "move", "other/data", "--to", "s1", check=False).stderr
    assert volume not in s1.skiff("volume", "ls", "-n", "other", "-o", "json").stdout

    # Its text stays text, except in the formats that programs read.
    described = s1.skiff("describe", "-n", "other", "pvc", "data").stdout
    assert "\\u001b[2J\\u009b1m\\u000d\n " in described and "\nStatus: forged" not in described
    note = s1.skiff("get", "-n", "other", "pvc", "data", "-o", "jsonpath={.metadata.annotations.note}").stdout
    assert note.startswith(COMMANDS.rstrip())

    s1.skiff("backup", "create", BACKUP, "--volumes")
    cluster.kubectl("-n", "other", "delete", "pvc", "data")
    wait_until("the claim is gone", lambda: not cluster.get("/api/v1/namespaces/other/persistentvolumeclaims")["items"])
    for part in ["--volume", "other/data"], ["--namespace", "other"]:
        restored = s1.skiff("backup", "restore", BACKUP, *part, check=False)
        assert restored.returncode == 1 and "the backup has no" in restored.stderr, restored
    assert [item["metadata"]["name"] for item in cluster.get("/api/v1/persistentvolumes")["items"]] == [volume]


def test_an_editors_objects_neither_exhaust_a_server_nor_hide_its_problems(bench):
    cluster = Cluster(bench, agents=1, server_flags=["--backup-interval=0"])
    cluster.kubectl("label", "namespace", "default", "pod-security.kubernetes.io/enforce=baseline")
    cluster.kubectl("create", "rolebinding", "edit", "--clusterrole=edit", "--user=editor")

    def create(kind, spec, annotations=None, version="v1"):
        metadata = {"name": "web", "annotations": annotations}
        text = json.dumps({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec})
        return cluster.kubectl("--as=editor", "create", "-o", "json", "-f", "-", input=text)

    def peak_mib():
        status = Path(f"/proc/{cluster['s1'].service_pid()}/status").read_text()
        return int(re.search(r"VmHWM:\s*(\d+)", status)[1]) >> 10

    def has_series(kind):
        return f'skiff_problem{{kind="{kind}"' in cluster.kubectl("get", "--raw", "/metrics").stdout

    for kind, spec, key in [
        ("Pod", web_pod(), "skiff.dev/original-images"),
        ("Service", {"clusterIP": "None"}, "skiff.dev/host-network"),
    ]:
        created = create(kind, spec, {key: "true"})
        assert f"{key} is ignored" in created.stderr and key not in created.stdout, created

    before = peak_mib()
    rules = [{"host": f"shop-{number}.test"} for number in range(2000)]
    tls = [{"secretName": f"shop-{number}"} for number in range(2000)]
    create("Ingress", {"ingressClassName": "missing", "rules": rules, "tls": tls}, version="networking.k8s.io/v1")
    wait_until("the hosts are down", lambda: has_series("SiteDown"))

    cluster.suspect_quickly(cluster["a1"])
    cluster["a1"].power_off()
    wait_until("the machine's loss is exported", lambda: has_series("MachineLost"))
    assert peak_mib() - before < 150

    # Each replica counts as 6.3 MiB, and a controller creates up to 20 of that length at once.
    large = web_pod(nodeSelector={"no": "node"})
    large["containers"][0]["args"] = ["," * 200_000]
    create("ReplicaSet", workload("Deployment", "large", large, replicas=1000)["spec"], version="apps/v1")
    [rejection, *_] = wait_until("further replicas are rejected", lambda: cluster.events("FailedCreate"))
    assert "may have 64 MiB together" in rejection["message"]
    assert 10 <= len(cluster.pods("large")) <= 30
