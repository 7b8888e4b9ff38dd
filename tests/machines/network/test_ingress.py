"""Ingresses as charts write them: ingress-nginx's annotations on a real cluster, and Traefik as the controller."""

import io
import json
import tarfile
from pathlib import Path

import pytest

from harness.bench import (
    BINARY,
    Cluster,
    run,
    service,
    wait_until,
    web_pod,
    workload,
    write_image,
)
from harness.ingress import NETWORKING, NGINX, custom_resource, deploy_web, expect, ingress, named
from harness.tools import require_variable

pytestmark = pytest.mark.long

BASIC = {NGINX + "auth-type": "basic", NGINX + "auth-secret": "users"}
RBAC = "rbac.authorization.k8s.io/v1"


def users(password):
    return named(
        "v1", "Secret", "users", stringData={"auth": "ann:" + run("openssl", "passwd", "-apr1", password).stdout}
    )


def expect_event(cluster, reason, text):
    wait_until(f"a {reason} event has {text}", lambda: any(text in one["message"] for one in cluster.events(reason)))


def test_annotations_classes_and_events(bench):
    cluster = Cluster(bench, agents=0)
    node, pod = cluster["s1"], web_pod()
    # The node has the Secret before an Ingress needs it.
    pod["containers"][0]["envFrom"] = [{"secretRef": {"name": "users"}}]
    cluster.apply(users("first"))
    deploy_web(cluster, pod)
    shop = {"kubernetes.io/ingress.class": "nginx", NGINX + "rewrite-target": "/$2"}
    cluster.apply(ingress("shop", shop, "/shop(/|$)(.*)"))
    expect_event(cluster, "ClassNotFound", "skiff.dev/ingress")
    cluster.apply(named(NETWORKING, "IngressClass", "nginx", spec={"controller": "skiff.dev/ingress"}))
    expect(node, "http://shop.test/shop/index.html", 200)

    admin = ingress("admin", {**BASIC, NGINX + "proxy-buffer-size": "8k"}, ingressClassName="nginx")
    warnings = cluster.kubectl("apply", "-f", "-", input=json.dumps(admin)).stderr
    assert "proxy-buffer-size is ignored" in warnings and "auth" not in warnings
    expect_event(cluster, "AnnotationIgnored", "proxy-buffer-size")
    expect(node, "http://admin.test/", 200, "first")
    cluster.apply(users("second"))
    expect(node, "http://admin.test/", 401, "first")
    expect(node, "http://admin.test/", 200, "second")
    cluster.apply(named("v1", "Secret", "users", stringData={"auth": "ann:second"}))
    expect_event(cluster, "PasswordsUnusable", '"users"')
    expect(node, "http://admin.test/", 503, "second")

    # The web server allows a request by having the page.
    for name, server in [("service", "web.default.svc.cluster.local"), ("address", "10.43.0.101")]:
        for page, status in [("index.html", 200), ("missing", 500)]:
            cluster.apply(ingress(name, {NGINX + "auth-url": f"http://{server}/{page}"}))
            expect(node, f"http://{name}.test/", status)

    key, certificate = bench.dir / "key", bench.dir / "certificate"
    curve = "-x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-521 -subj /CN=curve.test".split()
    run("openssl", "req", *curve, "-keyout", key, "-out", certificate)
    cluster.kubectl("create", "secret", "tls", "curve", "--cert", certificate, "--key", key)
    cluster.apply(ingress("curve", tls=[{"secretName": "curve"}]))
    expect_event(cluster, "TLSNotServed", "P-256")


def test_gateway_install_accepts_upstreams_crds_and_policy(bench):
    cluster, group = Cluster(bench, agents=0), "gateway.networking.k8s.io"
    bundle = {f"{group}/bundle-version": "v1.5.0", "api-approved.kubernetes.io": "unapproved, a test"}
    resources = {"apiGroups": ["apiextensions.k8s.io"], "apiVersions": ["v1"], "resources": ["*"]}
    policy = {
        "matchConstraints": {"resourceRules": [{**resources, "operations": ["CREATE", "UPDATE"]}]},
        "validations": [{"expression": f"'{group}/bundle-version' in object.metadata.annotations"}],
    }
    admission, name = "admissionregistration.k8s.io/v1", f"safe-upgrades.{group}"
    binding = {"policyName": name, "validationActions": ["Deny"]}
    cluster.apply(
        custom_resource(group, "GatewayClass", "gatewayclasses", bundle, "Cluster"),
        custom_resource(group, "Gateway", "gateways", bundle),
        named(admission, "ValidatingAdmissionPolicy", name, spec=policy),
        named(admission, "ValidatingAdmissionPolicyBinding", name, spec=binding),
    )
    probe = json.dumps(custom_resource("a.test", "Probe", "probes", {"a": "b"}))
    dry_run = ["create", "--dry-run=server", "-f", "-"]
    wait_until("the policy applies", lambda: name in cluster.kubectl(*dry_run, input=probe, check=False).stderr)
    done = cluster["s1"].skiff("gateway", "install")
    assert "gatewayclass/skiff created" in done.stdout and f"gateways.{group} already exists" in done.stdout
    assert f"tcproutes.{group} is not installed" in done.stderr


def test_older_node_never_serves_a_protected_route_openly(bench):
    cluster = Cluster(bench, agents=1, binary=require_variable("SKIFF_PREVIOUS"))
    new, old = cluster["s1"], cluster["a1"]
    new.restart(binary=BINARY)
    cluster.wait_for_agent(new)
    deploy_web(cluster)
    cluster.apply(users("first"), ingress("admin", BASIC), ingress("plain"))
    expect(new, "http://admin.test/", 200, "first")
    expect(old, "http://plain.test/", 200)
    expect(old, "http://admin.test/", 503)


def traefik_image(bench):
    binary = require_variable("SKIFF_TRAEFIK")
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w", dereference=True) as tar:
        tar.add(binary, "usr/bin/traefik")
        # The binary needs no library, but it is position-independent and so needs the loader.
        for loader in Path("/").glob("lib*/ld-linux*.so.*"):
            tar.add(loader, loader.relative_to("/"))
    write_image(bench.dir / "traefik.tar", "traefik:test", layer.getvalue())
    return bench.dir / "traefik.tar"


def traefik_chart():
    """The objects of Traefik's Helm chart with its default values, but without the check for new versions."""
    ports = {"metrics": 9100, "traefik": 8080, "web": 8000, "websecure": 8443}
    flags = """--api.dashboard=true --ping=true --metrics.prometheus=true --metrics.prometheus.entrypoint=metrics
        --providers.kubernetescrd --providers.kubernetescrd.allowEmptyServices=true --providers.kubernetesingress
        --providers.kubernetesingress.allowEmptyServices=true --entryPoints.websecure.http.tls=true --log.level=INFO
        --providers.kubernetesingress.ingressendpoint.publishedservice=default/traefik --global.checkNewVersion=false"""
    ping = {"httpGet": {"path": "/ping", "port": 8080}, "initialDelaySeconds": 2, "timeoutSeconds": 2}
    confined = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}, "readOnlyRootFilesystem": True}
    container = {
        "name": "traefik",
        "image": "traefik:test",
        "command": ["traefik"],
        "args": [f"--entryPoints.{name}.address=:{port}/tcp" for name, port in ports.items()] + flags.split(),
        "ports": [{"name": name, "containerPort": port} for name, port in ports.items()],
        "readinessProbe": {**ping, "failureThreshold": 1},
        "livenessProbe": ping,
        "securityContext": confined,
        "volumeMounts": [{"name": name, "mountPath": f"/{name}"} for name in ["data", "tmp"]],
    }
    pod = {
        "serviceAccountName": "traefik",
        "securityContext": {"runAsNonRoot": True, "runAsUser": 65532, "runAsGroup": 65532},
        "containers": [container],
        "volumes": [{"name": name, "emptyDir": {}} for name in ["data", "tmp"]],
    }
    kinds = """IngressRoute IngressRouteTCP IngressRouteUDP Middleware MiddlewareTCP ServersTransport
        ServersTransportTCP TLSOption TLSStore TraefikService"""
    plurals = {kind: kind.lower() + "s" for kind in kinds.split()}
    rules = [
        ("", "configmaps nodes services secrets", "get list watch"),
        ("", "pods", "get"),
        ("discovery.k8s.io", "endpointslices", "list watch"),
        ("networking.k8s.io", "ingressclasses ingresses", "get list watch"),
        ("networking.k8s.io", "ingresses/status", "update"),
        ("traefik.io", " ".join(plurals.values()), "get list watch"),
    ]
    rules = [{"apiGroups": [group], "resources": of.split(), "verbs": verbs.split()} for group, of, verbs in rules]
    role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "traefik"}
    account = {"kind": "ServiceAccount", "name": "traefik", "namespace": "default"}
    default = {"ingressclass.kubernetes.io/is-default-class": "true"}
    published = [{"name": name, "port": port, "targetPort": name} for name, port in [("web", 80), ("websecure", 443)]]
    return [
        *(custom_resource("traefik.io", kind, plural, version="v1alpha1") for kind, plural in plurals.items()),
        named("v1", "ServiceAccount", "traefik"),
        named(RBAC, "ClusterRole", "traefik", rules=rules),
        named(RBAC, "ClusterRoleBinding", "traefik", roleRef=role, subjects=[account]),
        named(NETWORKING, "IngressClass", "traefik", default, spec={"controller": "traefik.io/ingress-controller"}),
        workload("Deployment", "traefik", pod),
        service("traefik", "10.43.0.102", type="LoadBalancer", ports=published),
    ]


def test_traefik_takes_over_ports_80_and_443(bench):
    image = traefik_image(bench)
    cluster = Cluster(bench, agents=1)
    cluster["s1"].skiff("image", "import", image, timeout=600)
    deploy_web(cluster)
    cluster.apply(ingress("old"))
    expect(cluster["a1"], "http://old.test/", 200)

    # The steps of docs/tasks/ingress.md.
    cluster.kubectl("annotate", "ingressclass", "skiff", "ingressclass.kubernetes.io/is-default-class-")
    cluster.apply(*traefik_chart())
    cluster.kubectl("patch", "ingress", "old", "-p", '{"spec":{"ingressClassName":"traefik"}}')
    cluster.kubectl("rollout", "status", "deployment/traefik", "--timeout=100s")

    login = named("traefik.io/v1alpha1", "Middleware", "login", spec={"basicAuth": {"secret": "users"}})
    middleware = {"traefik.ingress.kubernetes.io/router.middlewares": "default-login@kubernetescrd"}
    cluster.apply(users("first"), login, ingress("admin", middleware))
    for node in cluster.machines:
        expect(node, "http://old.test/", 200)
        expect(node, "https://admin.test/", 401)
        expect(node, "https://admin.test/", 200, "first")

    def published():
        status = cluster.get(f"/apis/{NETWORKING}/namespaces/default/ingresses/admin")["status"]
        return {one["ip"] for one in status["loadBalancer"].get("ingress", [])}

    wait_until("Traefik publishes its addresses", lambda: published() == {node.address for node in cluster.machines})
    assert not cluster.events("RestrictionNotEnforced") + cluster.events("ClassNotFound")
