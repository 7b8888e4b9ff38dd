"""Workloads with local volumes, and the commands that list, read and delete those volumes."""

import json

from harness.bench import is_ready, wait_until, web_pod, workload

VOLUMES = "/var/lib/skiff/agent/volumes"
# Everything that tar can show of a tree, except the access and change times.
FINGERPRINT = (
    "tar --create --sort=name --format=posix --numeric-owner --xattrs --xattrs-include='*' "
    "--pax-option=delete=atime,delete=ctime,exthdr.name=header,exthdr.mtime=0 . | sha256sum"
)


def claim(name):
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    return {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec}


def pod_with(*claims, **spec):
    pod = web_pod(prefer="a1", **spec)
    pod["volumes"] = [{"name": name, "persistentVolumeClaim": {"claimName": name}} for name in claims]
    pod["containers"][0]["volumeMounts"] = [{"name": name, "mountPath": f"/{name}"} for name in claims]
    return pod


def deploy(cluster, name, *more_claims, **spec):
    """Starts a workload on a1 with a claim of its own name."""
    claims = [name, *more_claims]
    cluster.apply(*map(claim, claims), workload("StatefulSet", name, pod_with(*claims, **spec)))
    return running_on(cluster, name, "a1")


def running_on(cluster, app, node):
    def found():
        pods = list(cluster.pods(app).values())
        return len(pods) == 1 and is_ready(pods[0]) and pods[0]["spec"]["nodeName"] == node and pods[0]

    return wait_until(f"{app} runs on {node}", found)["metadata"]["uid"]


def listed(cluster, name, *flags):
    rows = json.loads(cluster["s1"].skiff("volume", "ls", "-o", "json", *flags).stdout)
    return [row for row in rows if row["claim"] == f"default/{name}"]


def in_volume(cluster, name, script):
    (row,) = listed(cluster, name)
    return cluster[row["node"]].sh(f"cd {VOLUMES}/{row['volume']}; {script}").stdout


def rejected(cluster, *arguments):
    result = cluster["s1"].skiff(*arguments, check=False)
    assert result.returncode == 1, result
    return result.stderr


def delete(cluster, name):
    count = len(listed(cluster, name, "--trash"))
    cluster.kubectl("delete", f"statefulset/{name}", f"pvc/{name}")
    wait_until("the data is in the trash", lambda: len(listed(cluster, name, "--trash")) > count)


def directory(cluster, name):
    (row,) = listed(cluster, name)
    return cluster[row["node"]].data_dir / "agent/volumes" / row["volume"]
