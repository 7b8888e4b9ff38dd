"""An S3 server for backups, a workload to back up, and the replacement of a lost server."""

import json
import socket

from harness.bench import IMAGE, network_of, wait_until, workload
from harness.tools import require_variable

# The second file is written after the first, so at any moment it is equal or one behind.
COUNTER = """trap exit TERM; cd /data; n=0
while :; do n=$((n+1)); echo $n >new; mv new a; echo $n >new; mv new z; usleep 2000; done"""


def create_counter(cluster, name, node):
    """A pod that keeps writing to its own volume."""
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Mi"}}}
    script = f"[ -e /data/post ] || {{ echo $RANDOM >/data/post; chown 33:34 /data/post; }}; {COUNTER}"
    container = {"name": "c", "image": IMAGE, "command": ["sh", "-c", script]}
    pod = {
        "containers": [{**container, "volumeMounts": [{"name": "data", "mountPath": "/data"}]}],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": name}}],
        "nodeSelector": {"kubernetes.io/hostname": node},
    }
    cluster.apply(
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": claim},
        workload("StatefulSet", name, pod),
    )
    cluster.wait_for_pods(1, name)
    volume = cluster.get(f"/api/v1/namespaces/default/persistentvolumeclaims/{name}")["spec"]["volumeName"]
    wait_until("it writes", (cluster[node].data_dir / "agent/volumes" / volume / "z").exists)
    return f"agent/volumes/{volume}"


def replace(cluster, machine):
    """Boots an empty machine with the host name of a lost one, at a new address."""
    new = cluster.bench.boot(f"{machine.name}-new")
    new.run("hostname", machine.name)
    return new


def use_server(cluster, server):
    cluster.kubeconfig.write_text(cluster.kubeconfig.read_text().replace(cluster.servers[0].address, server.address))
    cluster.servers = [server]
    wait_until("the API serves", lambda: cluster.get("/api/v1/namespaces/default"))


def revision(cluster):
    return int(cluster.get("/api/v1/namespaces")["metadata"]["resourceVersion"])


def start_seaweedfs(bench):
    """Boots a machine with the bucket `backups`, and returns it with the flags that reach it."""
    weed = require_variable("SKIFF_SEAWEEDFS")
    store = bench.boot("store")
    config = bench.dir / "s3.json"
    identity = {"name": "skiff", "credentials": [{"accessKey": "id", "secretKey": "secret"}], "actions": ["Admin"]}
    config.write_text(json.dumps({"identities": [identity]}))
    limits = ["-master.volumeSizeLimitMB=64", "-volume.max=20", "-volume.minFreeSpace=0", "-master.telemetry=false"]
    store.spawn(weed, "server", "-dir=/var/lib", f"-ip={store.address}", "-s3", f"-s3.config={config}", *limits)
    with network_of(bench.pid):
        wait_until("it listens", lambda: socket.create_connection((store.address, 8333)).close() or True, 120)
    s3 = [f"--s3-endpoint=http://{store.address}:8333", "--s3-access-key=id", "--s3-secret-key=secret"]
    store.run(weed, "shell", f"-master={store.address}:9333", input="s3.bucket.create -name backups\n")
    return store, s3
