"""The destination filter and the proxy's flags on a real cluster."""

import contextlib
import http.client
import select
import socket

import pytest

from harness.bench import GATEWAY, SUBNET, Cluster, network_of, service, wait_until, web_pod, workload
from harness.ingress import NETWORKING, NGINX, expect, ingress, named

pytestmark = pytest.mark.long


def of_tenant(item):
    item["metadata"]["namespace"] = "tenant"
    return item


def admit(cluster, *peers):
    rules = [{"from": peers}] if peers else []
    cluster.apply(named(NETWORKING, "NetworkPolicy", "web", spec={"podSelector": {}, "ingress": rules}))


def test_a_namespace_reaches_through_nodes_only_the_pods_that_admit_it(bench):
    cluster = Cluster(bench, agents=1)
    cluster.apply(named("v1", "Namespace", "tenant"), workload("Deployment", "web", web_pod()))
    cluster.apply(service("web", "10.43.0.101"), ingress("own", {NGINX + "auth-url": "http://web.default.svc/"}))
    cluster.wait_for_pods(1, "web")
    address = cluster.get("/api/v1/namespaces/default/pods")["items"][0]["status"]["podIP"]

    endpoints = {"addressType": "IPv4", "ports": [{"port": 8080}], "endpoints": [{"addresses": [address]}]}
    by_hand = named("discovery.k8s.io/v1", "EndpointSlice", "web", **endpoints)
    by_hand["metadata"]["labels"] = {"kubernetes.io/service-name": "web"}
    servers = {"pod": f"{address}:8080", "name": "web.default.svc", "address": "10.43.0.101"}
    objects = [ingress(name, {NGINX + "auth-url": f"http://{server}/"}) for name, server in servers.items()]
    objects += [named("v1", "Service", "web", spec={"ports": [{"port": 80}]}), by_hand, ingress("endpoint")]
    cluster.apply(*map(of_tenant, objects))

    def expect_access(is_admitted):
        for node in cluster.machines:
            for name in servers:
                expect(node, f"http://{name}.test/", 200 if is_admitted else 500)
            expect(node, "http://endpoint.test/", 200 if is_admitted else 503)
            expect(node, "http://own.test/", 200)

    expect_access(True)
    admit(cluster, {"ipBlock": {"cidr": f"{SUBNET}.0/24"}}, {"namespaceSelector": {"matchLabels": {"team": "a"}}})
    expect_access(False)
    assert "add an ingress rule for the requesting namespace" in cluster["a1"].log()
    cluster.kubectl("label", "namespace", "tenant", "team=a")
    expect_access(True)

    admit(cluster)
    containers = [{"name": "c", "image": f"{address}:8080/image"}]
    cluster.apply(of_tenant(named("v1", "Pod", "pull", spec={"containers": containers})))
    wait_until("the pull is blocked", lambda: "a NetworkPolicy isolates" in str(cluster.get("/api/v1/events")))

    cluster.kubectl("delete", "networkpolicy", "web")
    expect_access(True)


def test_flags_for_a_proxy_in_front_and_for_connection_limits(bench):
    flags = [f"--ingress-forwarded-headers-from={GATEWAY}/32", "--ingress-hsts=max-age=60"]
    flags += ["--ingress-max-connections=8", "--ingress-idle-timeout-seconds=600"]
    cluster = Cluster(bench, agents=0, server_flags=flags)
    node = cluster["s1"]
    annotations = {NGINX + "force-ssl-redirect": "true", NGINX + "whitelist-source-range": "192.0.2.7"}
    cluster.apply(workload("Deployment", "web", web_pod()), service("web", "10.43.0.101"), ingress("web", annotations))
    untrusted = f"{SUBNET}.2"
    bench.sh(f"ip address add {untrusted}/24 dev bridge0")

    def get(source, scheme, client):
        connection = http.client.HTTPConnection(node.address, timeout=30, source_address=(source, 0))
        with contextlib.closing(connection):
            connection.request(
                "GET", "/", None, {"Host": "web.test", "X-Forwarded-Proto": scheme, "X-Forwarded-For": client}
            )
            response = connection.getresponse()
            return response.status, response.getheader("Strict-Transport-Security")

    with network_of(bench.pid), contextlib.ExitStack() as held:
        wait_until("the pod serves", lambda: get(GATEWAY, "https", "192.0.2.7") == (200, "max-age=60"))
        assert get(GATEWAY, "https", "192.0.2.7, 192.0.2.8") == (403, "max-age=60")
        assert get(GATEWAY, "http", "192.0.2.7") == (308, None)
        assert get(untrusted, "https", "192.0.2.7") == (308, None)

        connections = [
            socket.create_connection((node.address, 80), 30, (source, 0)) for source in [untrusted, GATEWAY] * 3
        ]
        for connection in connections:
            held.enter_context(connection)
        wait_until("a client's third connection is closed", lambda: select.select(connections[::2], [], [], 0)[0])
        assert get(GATEWAY, "https", "192.0.2.7")[0] == 200
