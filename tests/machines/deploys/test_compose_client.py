"""Compose from the client-only binary, and with a role that lacks the verb `watch`."""

import json

import pytest

from harness.bench import CLIENT, IMAGE, Cluster
from harness.compose import Project, service

pytestmark = pytest.mark.long


def editor_without_watch(cluster, project):
    rules = cluster.get("/apis/rbac.authorization.k8s.io/v1/clusterroles/edit")["rules"]
    rules = [{**rule, "verbs": [verb for verb in rule["verbs"] if verb != "watch"]} for rule in rules]
    role = {"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role", "metadata": {"name": "ci"}, "rules": rules}
    project.write("role.json", json.dumps(role))

    namespace = project.dir.name
    cluster.kubectl("create", "namespace", namespace)
    cluster.kubectl("-n", namespace, "create", "-f", project.dir / "role.json")
    cluster.kubectl("-n", namespace, "create", "rolebinding", "ci", "--role=ci", "--user=ci")

    config = json.loads(cluster.kubectl("config", "view", "--raw", "-o", "json").stdout)
    config["users"][0]["user"]["as"] = "ci"
    project.write("kubeconfig", json.dumps(config))
    project.kubeconfig = project.dir / "kubeconfig"


def test_the_client_builds_on_a_node(bench):
    cluster = Cluster(bench, agents=0)
    web = {"build": ".", "command": service()["command"], "restart": "always"}
    project = Project(cluster, "shop", {"web": web}, machine=bench)
    editor_without_watch(cluster, project)
    cluster.kubectl("-n", "shop", "create", "rolebinding", "push", "--clusterrole=skiff:image-pusher", "--user=ci")

    for version, command in [("1", ["up"]), ("2", ["up", "--build"]), ("3", ["build"])]:
        project.write("Dockerfile", f"FROM {IMAGE}\nENV VERSION={version}\n")
        project(*command, binary=CLIENT)
        project("up", binary=CLIENT)
        assert project.sh("web", "echo $VERSION") == version


def test_every_wait_works_without_the_verb_watch(bench):
    cluster = Cluster(bench, agents=0)
    project = Project(cluster, "shop", {"web": service(volumes=["./data:/data"], restart="always")}, machine=bench)
    project.write("data/word", "filled")
    editor_without_watch(cluster, project)

    for command in ("up", "restart", "stop", "start"):
        project(command, binary=CLIENT)
    assert project.sh("web", "cat /data/word") == "filled"
    assert project("run", "--rm", "web", "sh", "-c", "exit 7", binary=CLIENT, check=False).returncode == 7

    project("down", binary=CLIENT)
    assert project.rows() == []
