"""Gateways that use the same ports get their own addresses, and invalid objects are rejected."""

import json

import pytest

from harness.bench import BINARY, SUBNET, Cluster, conditions, service, unprobed_pod, wait_until, workload
from harness.gateways import VERSION, gateway, item, route
from harness.tools import require_variable

POOL = ("--load-balancer-pool", f"{SUBNET}.200/29")
APPS = [("default", "shop"), ("default", "blog"), ("team", "wiki"), ("team", "chat")]
BACKEND = {"name": "shop", "port": 80}
INVALID_RULES = [
    ({"backendRefs": [{"name": "shop"}]}, "needs a port"),
    ({"backendRefs": [{**BACKEND, "group": "*"}]}, "group"),
    ({"backendRefs": [{**BACKEND, "kind": "*"}]}, "kind"),
    ({"matches": [{"headers": [{"name": "a/b", "value": "c"}]}]}, "headers[0].name"),
    ({"filters": [{"type": "URLRewrite"}]}, "urlRewrite must be set"),
    ({"filters": [{"type": "URLRewrite", "urlRewrite": {}, "cors": {}}]}, "cors must be set"),
]


def address_of(cluster, namespace, name):
    """Its own address, or the server's."""

    def programmed():
        found = cluster.get(f"/apis/{VERSION}/namespaces/{namespace}/gateways/{name}")
        first = conditions(found).get("Programmed") == "True" and found["status"]["addresses"][0]["value"]
        return first != cluster["a1"].address and first

    return wait_until(f"the Gateway {name} is programmed", programmed)


def deploy(cluster, namespace, name):
    """An application with its own Gateway and its own certificate for app.test. Returns the Gateway's address."""
    files = cluster.bench.dir / name
    cluster.bench.sh(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -addext subjectAltName=DNS:app.test "
        f"-subj /CN={name} -keyout {files}.key -out {files}.crt"
    )
    pem = {f"tls.{part}": files.with_suffix(f".{part}").read_text() for part in ("crt", "key")}

    https = {"name": "https", "port": 443, "protocol": "HTTPS", "tls": {"certificateRefs": [{"name": name}]}}
    objects = [
        {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": pem},
        workload("Deployment", name, unprobed_pod(0, nodeName="s1")),
        service(name, ""),
        gateway(namespace, name, {"name": "http", "port": 80, "protocol": "HTTP"}, https),
        route("HTTPRoute", namespace, name, name),
    ]
    for one in objects:
        one["metadata"]["namespace"] = namespace

    cluster.apply(*objects)
    return address_of(cluster, namespace, name)


def curl(bench, name, address, *flags):
    return bench.run(
        "curl", "-fsS", "-m2", "--cacert", bench.dir / f"{name}.crt", "--connect-to", f"::{address}:", *flags
    )


def wait_for_apps(bench, addresses):
    def respond():
        urls = ["http://app.test/", "https://app.test/"]
        return all(
            curl(bench, name, address, *urls).stdout.count(f"{name}-") == 2 for name, address in addresses.items()
        )

    wait_until("each Gateway leads to its own application", respond)


def holder(cluster, address):
    found = [one for one in cluster.machines if one.pid and f" {address}/" in one.sh("ip address").stdout]
    return len(found) == 1 and found[0]


def check_invalid_routes(cluster):
    routes = [item("HTTPRoute", "default", f"r{n}", rules=[rule]) for n, (rule, _) in enumerate(INVALID_RULES)]
    routes.append(item("TLSRoute", "default", "r", hostnames=["192.0.2.1"], rules=[{"backendRefs": [BACKEND]}]))
    routes.append(item("TCPRoute", "default", "r"))

    done = cluster.kubectl("create", "-f", "-", input="".join(map(json.dumps, routes)), check=False)
    assert not done.stdout
    for cause in [*(cause for _, cause in INVALID_RULES), "no IP address", "needs a rule"]:
        assert cause in done.stderr


def check_optional_client_certificate(cluster, address):
    bench = cluster.bench
    cluster.kubectl("create", "configmap", "ca", f"--from-file=ca.crt={bench.dir}/shop.crt")
    validation = {"mode": "AllowInsecureFallback", "caCertificateRefs": [{"name": "ca"}]}
    tls = {"frontend": {"default": {"validation": validation}}}
    cluster.patch(f"/apis/{VERSION}/namespaces/default/gateways/blog", {"spec": {"tls": tls}})

    def asks_and_serves(*flags):
        return "Request CERT" in curl(bench, "blog", address, "-v", *flags, "https://app.test/").stderr

    wait_until("a client without a certificate is served", asks_and_serves)
    stranger = ["--cert", bench.dir / "wiki.crt", "--key", bench.dir / "wiki.key"]
    wait_until("a client of another CA is served", lambda: asks_and_serves(*stranger))


def test_four_gateways_share_two_ports_and_survive_a_power_cut(bench):
    cluster = Cluster(bench, agents=1, server_flags=POOL)
    server, agent = cluster.machines
    server.skiff("gateway", "install")
    cluster.kubectl("create", "namespace", "team")

    addresses = {name: deploy(cluster, namespace, name) for namespace, name in APPS[:2]}
    wait_until("the agent can hold an address", lambda: "own addresses" in str(cluster.get("/api/v1/nodes/a1")))
    addresses |= {name: deploy(cluster, namespace, name) for namespace, name in APPS[2:]}
    assert list(addresses.values()) == [server.address, *(f"{SUBNET}.{host}" for host in (200, 201, 202))]
    wait_for_apps(bench, addresses)

    # This one names its address, and has another protocol on port 443.
    addresses_of_raw = [{"value": f"{SUBNET}.207"}]
    raw = gateway("team", "raw", {"name": "tcp", "port": 443, "protocol": "TCP"}, addresses=addresses_of_raw)
    cluster.apply(raw, route("TCPRoute", "team", "raw", "wiki"))
    targets = [*addresses.values(), f"{address_of(cluster, 'team', 'raw')}:443"]

    def from_pod():
        pages = cluster.kubectl("exec", "deploy/shop", "--", "timeout", "9", "wget", "-qO-", *targets).stdout.split()
        return [page.split("-")[0] for page in pages] == [*addresses, "wiki"]

    wait_until("a pod reaches each Gateway", from_pod)
    check_optional_client_certificate(cluster, addresses["blog"])
    check_invalid_routes(cluster)

    assert agent in [holder(cluster, address) for address in addresses.values()]
    cluster.suspect_quickly(agent)
    agent.power_off()
    wait_for_apps(bench, addresses)

    server.restart()
    cluster.wait_for_agent(server)
    cluster.kubectl("delete", "gateway", "blog")
    released = addresses.pop("blog")
    wait_until("its address is released", lambda: not holder(cluster, released))

    assert {name: address_of(cluster, space, name) for space, name in APPS if name in addresses} == addresses
    wait_for_apps(bench, addresses)


@pytest.mark.long
def test_an_upgrade_keeps_addresses_and_gives_none_to_an_older_node(bench):
    cluster = Cluster(bench, agents=1, server_flags=POOL, binary=require_variable("SKIFF_RELEASE_0_4"))
    server, agent = cluster.machines
    server.skiff("gateway", "install")
    shared = deploy(cluster, "default", "shop")
    wait_for_apps(bench, {"shop": shared})

    server.restart(binary=BINARY)
    cluster.wait_for_agent(server)
    addresses = {name: deploy(cluster, "default", name) for name in ("blog", "wiki")}
    wait_for_apps(bench, {"shop": agent.address, **addresses})

    assert address_of(cluster, "default", "shop") == shared
    assert [holder(cluster, address) for address in addresses.values()] == [server, server]
