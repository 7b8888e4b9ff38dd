"""What a Compose project leaves in the cluster: what a viewer learns from it, and what an edit of it can do."""

import base64
import gzip
import json

import pytest

from harness.bench import Cluster, wait_until
from harness.compose import IDLE, Project, service


@pytest.fixture(scope="module")
def cluster(module_bench):
    return Cluster(module_bench, agents=0)


def deploy(project, *words):
    for word in words:
        project.write("db.env", f"WORD={word}")
        project("up")


def database(cluster, name):
    return Project(cluster, name, {"db": service(f"echo $$WORD; {IDLE}", env_file="db.env")})


def test_a_pipe_gets_no_line_of_a_replaced_pod(cluster):
    project = database(cluster, "logs")
    deploy(project, "ready", "migrating")

    def lines(*flags):
        return project("logs", "--no-log-prefix", *flags).stdout.split()

    wait_until("both have printed", lambda: lines("--all") == ["ready", "migrating"])
    assert lines() == lines("--tail=5", "db") == ["migrating"]
    assert lines("--since=1h") == ["ready", "migrating"]

    project("down")
    assert lines() == ["ready", "migrating"]


def test_a_viewer_cannot_reproduce_any_hash_of_a_password(cluster):
    project = database(cluster, "hashes")

    def visible():
        pod = cluster.get("/apis/apps/v1/namespaces/hashes/deployments/db")["spec"]["template"]
        history = cluster.get("/api/v1/namespaces/hashes/configmaps/compose.hashes.releases")["data"]["history.json"]
        return {
            pod["spec"]["containers"][0]["envFrom"][0]["secretRef"]["name"],
            pod["metadata"]["annotations"]["compose.skiff.dev/hash"],
            pod["metadata"]["annotations"]["skiff.dev/keep-files"].split("-")[0],
            json.loads(history)[-1]["services"]["db"]["files"],
        }

    deploy(project, "first", "summer")
    real = visible()
    deploy(project, "summer")
    assert visible() == real

    # The same files and the right guess.
    project("down")
    deploy(project, "first", "summer")
    assert not visible() & real


def test_an_edited_or_newer_release_is_rejected(cluster):
    project = database(cluster, "app")
    deploy(project, "one", "two")
    release = "secrets/compose.app.release-1.0"

    def encoded(data):
        return base64.b64encode(data).decode()

    for name, data, expected in [
        (release, {"objects.json.gz": encoded(gzip.compress(b"[" + b"[0]," * 10**6 + b"0]"))}, "JSON values"),
        (release, {"objects.json.gz": encoded(gzip.compress(b" " * (65 << 20), 1))}, "more than 67108864 bytes"),
        (release, {"version": encoded(b"2")}, "release 1: it has format version 2"),
        ("configmaps/compose.app.releases", {"version": "3"}, "format version 3"),
        ("configmaps/compose.app", {"record.json": '{"version": 4, "binds": []}'}, "format version 4"),
    ]:
        cluster.patch(f"/api/v1/namespaces/app/{name}", {"data": data})
        assert expected in project.rejected("rollback")
