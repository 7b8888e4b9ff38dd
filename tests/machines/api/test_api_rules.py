"""API behaviour that add-ons rely on: webhook certificates, device quotas, logs and foreground deletion."""

import base64
import contextlib
import http.server
import json
import ssl
import threading

import pytest

from harness.bench import IMAGE, Cluster, network_of, run, wait_until, web_pod, workload

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def cluster(module_bench):
    return Cluster(module_bench, agents=0)


class Webhook(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        review["response"] = {"uid": review.pop("request")["uid"], "allowed": False, "status": {"message": "reached"}}
        body = json.dumps(review).encode()

        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@contextlib.contextmanager
def webhook_on(machine, leaf):
    """Serves on the machine's loopback, and yields the URL."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(leaf, f"{leaf}.key")
    with network_of(machine.pid):
        server = http.server.HTTPServer(("127.0.0.1", 0), Webhook)
    server.socket = context.wrap_socket(server.socket, server_side=True)

    threading.Thread(target=server.serve_forever, daemon=True).start()
    try:
        yield f"https://127.0.0.1:{server.server_port}/"
    finally:
        server.shutdown()
        server.server_close()


@pytest.mark.parametrize("is_marked_as_ca", [False, True])
@pytest.mark.parametrize(("curve", "digest"), [(256, 512), (384, 512), (521, 256), (521, 384), (521, 512)])
def test_ecdsa_certificates_of_webhooks(cluster, tmp_path, curve, digest, is_marked_as_ca):
    def issue(name, options):
        key = f"-newkey ec -pkeyopt ec_paramgen_curve:P-{curve} -nodes -keyout {tmp_path}/{name}.key"
        run(*f"openssl req -x509 -sha{digest} {key} -out {tmp_path}/{name} {options}".split())
        return tmp_path / name

    ca = issue("ca", "-subj /CN=ca")
    namesake = issue("namesake", "-subj /CN=ca")
    extensions = f"-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:{str(is_marked_as_ca).upper()}"
    leaf = issue("leaf", f"-subj /CN=hook -CA {ca} -CAkey {ca}.key {extensions}")

    with webhook_on(cluster["s1"], leaf) as url:
        for bundle, expected in [(ca, "reached"), (namesake, "failed to verify certificate")]:
            hook = {
                "name": "hook.example.com",
                "admissionReviewVersions": ["v1"],
                "sideEffects": "None",
                "clientConfig": {"url": url, "caBundle": base64.b64encode(bundle.read_bytes()).decode()},
                "rules": [
                    {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["secrets"]}
                ],
            }
            kind = {"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration"}
            cluster.apply(kind | {"metadata": {"name": "hook"}, "webhooks": [hook]})
            assert expected in cluster.kubectl("create", "secret", "generic", "s", check=False).stderr
    cluster.kubectl("delete", "validatingwebhookconfiguration", "hook")


def test_a_device_quota_is_charged_and_released(cluster):
    resource = "gpu.deviceclass.resource.k8s.io/devices"

    def used():
        return cluster.get("/api/v1/namespaces/default/resourcequotas/gpus")["status"].get("used", {}).get(resource)

    def create(name):
        spec = {"devices": {"requests": [{"name": "a", "exactly": {"deviceClassName": "gpu", "count": 2}}]}}
        claim = {"apiVersion": "resource.k8s.io/v1", "kind": "ResourceClaim", "metadata": {"name": name}, "spec": spec}
        return cluster.kubectl("create", "-f", "-", input=json.dumps(claim), check=False)

    create("first")
    cluster.kubectl("create", "quota", "gpus", f"--hard={resource}=3")
    wait_until("the existing claim is counted", lambda: used() == "2")
    assert "exceeded quota" in create("second").stderr

    cluster.kubectl("delete", "resourceclaim", "first")
    wait_until("its devices are released", lambda: used() == "0")
    assert create("second").returncode == 0


def test_the_log_is_that_of_the_only_regular_container(cluster):
    main = {"name": "main", "image": IMAGE, "command": ["sh", "-c", "echo 12345; sleep 1000"]}
    pod = {
        "containers": [main],
        "initContainers": [{"name": "init", "image": IMAGE, "command": ["sh", "-c", "echo 9"]}],
    }
    cluster.apply(workload("StatefulSet", "logs", pod))

    path = "/api/v1/namespaces/default/pods/logs-0/log"
    wait_until("the log is served", lambda: cluster.kubectl("get", "--raw", path).stdout == "12345\n")
    assert cluster.get(f"{path}?follow=true&limitBytes=3") == 123


def test_foreground_deletion_removes_a_pod_and_its_ephemeral_volume(cluster):
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    pod = web_pod(volumes=[{"name": "scratch", "ephemeral": {"volumeClaimTemplate": {"spec": spec}}}])
    cluster.apply(workload("Deployment", "web", pod))
    cluster.wait_for_pods(1, "web")

    cluster.kubectl("delete", "deployment", "web", "--cascade=foreground", "--timeout=60s")
    assert not cluster.pods("web") and not cluster.get("/api/v1/persistentvolumeclaims")["items"]
