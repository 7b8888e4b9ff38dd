"""A Patroni PostgreSQL cluster on emptyDirs takes every write through an outage of the only server.

Patroni keeps its leader lock in the Kubernetes API. Its `failsafe_mode` lets the primary go on without the API while
it reaches all replicas.
"""

import json
import time
from pathlib import Path

import pytest

from harness.bench import Cluster, run, wait_until, workload, write_image
from harness.tools import require_programs, require_variable

pytestmark = [pytest.mark.long, pytest.mark.alone]

IMAGE = "patroni:test"
OUTAGE_SECONDS = 300

SETTINGS = {
    "scope": "pg",
    "kubernetes": {"namespace": "default", "labels": {"app": "pg"}},
    "bootstrap": {
        "dcs": {"failsafe_mode": True},
        "pg_hba": ["host all all all trust", "host replication all all trust"],
    },
    "restapi": {"listen": "0.0.0.0:8008"},
    "postgresql": {
        "listen": "0.0.0.0:5432",
        "data_dir": "/data/pg",
        "pgpass": "/tmp/pgpass",
        "parameters": {"unix_socket_directories": "/tmp"},
        "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "standby"}},
    },
}
START = """
echo "$SETTINGS" >/tmp/patroni.yaml
export PATRONI_RESTAPI_CONNECT_ADDRESS=$POD_IP:8008 PATRONI_POSTGRESQL_CONNECT_ADDRESS=$POD_IP:5432
PATH=$(echo /usr/lib/postgresql/*/bin):$PATH exec patroni /tmp/patroni.yaml
"""
WRITE = """
export PGHOST=primary PGUSER=postgres PGCONNECT_TIMEOUT=5 PATH=$(echo /usr/lib/postgresql/*/bin):$PATH
until psql -qc 'create table writes (at timestamptz default now())' 2>/dev/null; do sleep 1; done
while sleep 0.5; do psql -qc 'insert into writes default values' && echo ok || echo failed; done
"""


def image():
    """The archive of an image of Debian's Patroni and PostgreSQL, built once."""
    require_programs("mmdebstrap")
    archive = Path(require_variable("SKIFF_TOOLS"), "patroni.tar")
    if not archive.exists():
        layer = archive.with_suffix(".layer.tar")
        run(Path(__file__).parents[2] / "tools/patroni-root", layer, timeout=3600)
        write_image(archive.with_suffix(".new"), IMAGE, layer.read_bytes())
        layer.unlink()
        archive.with_suffix(".new").rename(archive)
    return archive


def deploy(cluster):
    fields = {"PATRONI_NAME": "metadata.name", "POD_IP": "status.podIP"}
    env = [{"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}} for name, path in fields.items()]
    database = {
        "name": "pg",
        "image": IMAGE,
        "command": ["sh", "-c", START],
        "env": [*env, {"name": "SETTINGS", "value": json.dumps(SETTINGS)}],
        "securityContext": {"runAsUser": 70},
        "readinessProbe": {"httpGet": {"path": "/readiness", "port": 8008}, "periodSeconds": 2, "timeoutSeconds": 5},
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    }
    pod = {"containers": [database], "volumes": [{"name": "data", "emptyDir": {}}]}
    members = workload("StatefulSet", "pg", pod, replicas=3)
    members["spec"]["template"]["metadata"]["labels"]["cluster-name"] = "pg"
    primary = {"selector": {"app": "pg", "role": "master"}, "ports": [{"port": 5432}]}
    writer = {"nodeName": "a2", "containers": [{"name": "writer", "image": IMAGE, "command": ["sh", "-c", WRITE]}]}
    cluster.kubectl("create", "rolebinding", "patroni", "--clusterrole=edit", "--serviceaccount=default:default")
    cluster.apply(
        members,
        {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "primary"}, "spec": primary},
        {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "writer"}, "spec": writer},
    )


def test_no_write_fails_while_the_server_is_down(bench):
    archive = image()
    cluster = Cluster(bench)
    cluster["s1"].skiff("image", "import", archive, timeout=600)
    deploy(cluster)

    def results():
        return cluster.kubectl("logs", "writer").stdout.splitlines()

    def lock():
        return cluster.get("/api/v1/namespaces/default/configmaps/pg-leader")["metadata"]["annotations"]

    def containers():
        return {name: pod["status"]["containerStatuses"][0]["containerID"] for name, pod in cluster.pods().items()}

    wait_until("the primary lists all members", lambda: len(json.loads(lock().get("failsafe", "{}"))) == 3, timeout=600)
    # Patroni uses the list only once it has read it back, in its next cycle.
    listed_at = lock()["renewTime"]
    wait_until("the primary renews its lock", lambda: lock()["renewTime"] != listed_at)
    cluster.wait_for_pods(4)
    wait_until("writes succeed", results)
    before = containers()
    cluster["s1"].stop()
    time.sleep(OUTAGE_SECONDS)
    cluster["s1"].start()
    written = len(wait_until("the API serves", results))
    wait_until("writes go on", lambda: len(results()) > written + 40)

    assert written > OUTAGE_SECONDS / 2
    assert set(results()) == {"ok"}
    assert containers() == before
