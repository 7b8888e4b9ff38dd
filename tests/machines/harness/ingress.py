"""Builds Ingresses and the objects around them, and waits for the Ingress proxy's responses."""

import base64
import http.client
import ssl

from harness.bench import kept_open, network_of, service, wait_until, web_pod, workload

NGINX = "nginx.ingress.kubernetes.io/"
NETWORKING = "networking.k8s.io/v1"


def named(version, kind, name, annotations=None, **fields):
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name, "annotations": annotations or {}}, **fields}


def ingress(name, annotations=None, path="/", **spec):
    """An Ingress from the host NAME.test to the Service `web`."""
    backend = {"service": {"name": "web", "port": {"number": 80}}}
    paths = [{"path": path, "pathType": "ImplementationSpecific", "backend": backend}]
    spec["rules"] = [{"host": f"{name}.test", "http": {"paths": paths}}]
    return named(NETWORKING, "Ingress", name, annotations, spec=spec)


def deploy_web(cluster, pod=None):
    cluster.apply(workload("Deployment", "web", pod or web_pod()), service("web", "10.43.0.101"))
    cluster.wait_for_pods(1, "web")


def expect(machine, url, status, password=None):
    """Waits until a node responds to a URL with a status."""
    scheme, _, host, path = url.split("/", 3)
    headers = {"Host": host}
    if password:
        headers["Authorization"] = "Basic " + base64.b64encode(f"ann:{password}".encode()).decode()

    def responds():
        if scheme == "https:":
            connection = http.client.HTTPSConnection(
                machine.address, timeout=10, context=ssl._create_unverified_context()
            )
        else:
            connection = http.client.HTTPConnection(machine.address, timeout=10)
        with network_of(machine.bench.pid), kept_open(connection):
            connection.request("GET", f"/{path}", headers=headers)
            response = connection.getresponse()
            response.read()
            if response.status != status:
                raise OSError(f"HTTP {response.status}")
        return True

    wait_until(f"{machine.name} responds to {url} with {status}", responds)


def custom_resource(group, kind, plural, annotations=None, scope="Namespaced", version="v1"):
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    versions = [{"name": version, "served": True, "storage": True, "schema": schema, "subresources": {"status": {}}}]
    spec = {"group": group, "scope": scope, "names": {"kind": kind, "plural": plural}, "versions": versions}
    return named("apiextensions.k8s.io/v1", "CustomResourceDefinition", f"{plural}.{group}", annotations, spec=spec)
