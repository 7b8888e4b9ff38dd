"""An administrator's commands treat what a tenant has written as input."""

import json

from backups.test_restore_live import in_namespace
from deploys.test_compose_lifecycle import Project, service
from harness.bench import Cluster, wait_until
from volumes.test_volumes import claim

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
