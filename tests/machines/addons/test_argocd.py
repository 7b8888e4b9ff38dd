"""Argo CD syncs a Git repository, repairs drift and prunes, beside CRDs that OpenAPI v2 cannot express."""

import contextlib
import json
import subprocess

import pytest

from harness.bench import Cluster, run, service, wait_until, web_pod, workload
from harness.tools import require_programs, require_variable

pytestmark = pytest.mark.long

OPEN = {"x-kubernetes-preserve-unknown-fields": True}
APPLICATION = "/apis/argoproj.io/v1alpha1/namespaces/argocd/applications/shop"
IN_CLUSTER = "https://kubernetes.default.svc"


def named(api, kind, name, namespace=None, **fields):
    metadata = {"name": name, "namespace": namespace, "labels": {"app.kubernetes.io/part-of": "argocd"}}
    return {"apiVersion": api, "kind": kind, "metadata": metadata, **fields}


def definition(group, kind, **schema):
    plural = f"{kind.lower()}s"
    version = {"name": "v1alpha1", "served": True, "storage": True}
    version["schema"] = {"openAPIV3Schema": {"type": "object", **schema}}
    spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": [version]}
    return named("apiextensions.k8s.io/v1", "CustomResourceDefinition", f"{plural}.{group}", spec=spec)


def ingress(*hosts):
    backend = {"service": {"name": "web", "port": {"number": 80}}}
    http = {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}
    spec = {"rules": [{"host": host, "http": http} for host in hosts]}
    return {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "web"}, "spec": spec}


def commit(repository, *objects):
    """Makes the objects the content of the repository, and returns the commit."""
    (repository / "shop.yaml").write_text("\n---\n".join(json.dumps(one) for one in objects))

    git = ("git", "-C", repository, "-c", "user.name=test", "-c", "user.email=test@example.com")
    run(*git, "add", ".")
    run(*git, "commit", "--no-gpg-sign", "--message=change")
    return run(*git, "rev-parse", "HEAD").stdout.strip()


@contextlib.contextmanager
def argocd(cluster, home):
    """Runs the application controller, the repository server and Redis on the operator's machine."""
    programs = require_variable("SKIFF_ARGOCD")
    environment = [f"HOME={home}", f"TMPDIR={home}", f"KUBECONFIG={cluster.kubeconfig}"]
    environment += ["ARGOCD_FAKE_IN_CLUSTER=true", "ARGOCD_GPG_ENABLED=false"]
    shared = ["--redis=127.0.0.1:6379", "--loglevel=warn"]
    commands = [
        [f"{programs}/redis-server", "--bind", "127.0.0.1", "--save", "", "--loglevel", "warning"],
        ["ARGOCD_BINARY_NAME=argocd-repo-server", f"{programs}/argocd", *shared, "--disable-tls"],
        [
            *("ARGOCD_BINARY_NAME=argocd-application-controller", f"{programs}/argocd", *shared),
            *("--namespace=argocd", "--repo-server=127.0.0.1:8081", "--repo-server-plaintext", "--app-resync=5"),
        ],
    ]

    with contextlib.ExitStack() as stack:
        for command in commands:
            enter = ["nsenter", "--target", str(cluster.bench.pid), "--net", "env"]
            process = stack.enter_context(subprocess.Popen([*enter, *environment, *command], cwd=home))
            stack.callback(process.kill)
        yield


def test_argocd_syncs_heals_and_prunes(bench, tmp_path):
    require_programs("git")
    cluster = Cluster(bench, agents=0)
    repository = tmp_path / "repository"
    run("git", "init", "--initial-branch=main", repository)

    # Velero's Restore has such an array.
    hooks = {"type": "array", "items": {"type": "object", **OPEN}, **OPEN}
    note = {"type": "string", "nullable": True}
    spec = {"type": "object", "required": ["note"], "properties": {"hooks": hooks, "note": note}}
    cluster.apply(
        definition("argoproj.io", "Application", **OPEN),
        definition("argoproj.io", "AppProject", **OPEN),
        definition("example.com", "Restore", properties={"spec": spec}),
        named("v1", "Namespace", "argocd"),
        named("v1", "ConfigMap", "argocd-cm", "argocd"),
        named("v1", "Secret", "argocd-secret", "argocd", stringData={"server.secretkey": "test"}),
    )
    cluster.kubectl("wait", "--for=condition=Established", "crd", "--all")

    web = [workload("Deployment", "web", web_pod(), replicas=2), service("web", "10.43.0.80")]
    restore = named("example.com/v1alpha1", "Restore", "nightly", "default", spec={"hooks": [{"a": 1}], "note": "n"})
    first = commit(repository, *web, ingress("a.test"), restore)

    destination = {"server": IN_CLUSTER, "namespace": "default"}
    project = {"sourceRepos": ["*"], "destinations": [destination]}
    application = {"project": "default", "destination": destination}
    application["source"] = {"repoURL": f"file://{repository}", "path": ".", "targetRevision": "main"}
    application["syncPolicy"] = {"automated": {"prune": True, "selfHeal": True}}
    cluster.apply(
        named("argoproj.io/v1alpha1", "AppProject", "default", "argocd", spec=project),
        named("argoproj.io/v1alpha1", "Application", "shop", "argocd", spec=application),
    )

    def wait_for_sync(revision):
        def is_settled():
            status = cluster.get(APPLICATION).get("status", {})
            sync = status.get("sync", {})
            health = status.get("health", {}).get("status")
            return (sync.get("revision"), sync.get("status"), health) == (revision, "Synced", "Healthy")

        wait_until(f"the application is Synced and Healthy at {revision}", is_settled, 180, pause=0.5)

    with argocd(cluster, tmp_path):
        wait_for_sync(first)
        cluster.wait_for_pods(2, "web")

        cluster.kubectl("scale", "deployment/web", "--replicas=1")
        path = "/apis/apps/v1/namespaces/default/deployments/web"
        wait_until("Argo CD has undone the change", lambda: cluster.get(path)["spec"]["replicas"] == 2, 180)

        second = commit(repository, *web, ingress("a.test", "b.test"))
        cluster.kubectl("annotate", "--namespace=argocd", "application/shop", "argocd.argoproj.io/refresh=normal")
        wait_for_sync(second)

    assert cluster.get("/apis/example.com/v1alpha1/restores")["items"] == []
    rules = cluster.get("/apis/networking.k8s.io/v1/namespaces/default/ingresses/web")["spec"]["rules"]
    assert [rule["host"] for rule in rules] == ["a.test", "b.test"]
