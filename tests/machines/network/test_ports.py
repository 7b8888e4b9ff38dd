"""Every port and host of the nodes has one owner, whoever asks for it, and a loser learns who that is."""

import json
import sys

import pytest

from harness import bench as objects
from harness.bench import Cluster, http_get, network_of, wait_until, web_pod, workload
from harness.compose import SERVE, Project, service
from harness.gateways import gateway, item
from harness.workstation import Laptop

IPV6 = "fd29::11"
PROGRAM = "import socket, time; listener = socket.create_server(('', 2222)); time.sleep(10**6)"


@pytest.fixture(scope="module")
def cluster(module_bench):
    cluster = Cluster(module_bench, agents=1)
    cluster.laptop = Laptop(module_bench).log_in(cluster)
    module_bench.sh("ip address add fd29::1/64 dev bridge0 nodad")
    cluster["s1"].sh(f"ip address add {IPV6}/64 dev eth0 nodad")
    return cluster


def project_with_credential(cluster, name, services):
    project = Project(cluster, f"home/{name}", services, cluster.laptop)
    project.kubeconfig = cluster.laptop.home / f"{name}.kubeconfig"
    cluster.laptop.skiff("compose", "-p", name, "access", "grant", "ci", "--file", project.kubeconfig)
    return project


def page(cluster, address, port, host="any.test"):
    """None if the port does not serve."""
    with network_of(cluster.bench.pid):
        try:
            return http_get(address, port, host)
        except OSError:
            return None


def wait_for_page(cluster, address, port, expected, host="any.test"):
    def is_served():
        found = page(cluster, address, port, host)
        return found is None if expected is None else (found or "").startswith(expected)

    wait_until(f"{host} at {address}:{port} gives {expected}", is_served)


def problems(cluster, kind):
    return [problem for problem in cluster.get("/skiff/health")["problems"] if problem["kind"] == kind]


def test_a_project_gets_the_free_ports_and_learns_who_has_the_others(cluster):
    s1, a1 = cluster.machines
    a1.spawn(sys.executable, "-c", PROGRAM)
    wait_until("the program listens", lambda: a1.sh("ss -Hltn sport 2222").stdout)

    first = Project(
        cluster, "first", {"web": service(SERVE, ports=["0.0.0.0:3000:8080"], **{"x-skiff": {"host": "a.test"}})}
    )
    first("up")
    git = project_with_credential(cluster, "git", {"web": service(SERVE, ports=["2222:8080"])})
    assert "address already in use by a program on a node" in git.rejected("up")

    def create(credential, **spec):
        manifest = json.dumps(objects.service("direct", "", **spec))
        arguments = (f"--kubeconfig={credential}", "create", "--dry-run=server", "-f", "-")
        return cluster.kubectl(*arguments, input=manifest, check=False).stderr

    balancer = {"type": "LoadBalancer", "ports": [{"port": 2222}]}
    assert "Forbidden" in create(git.kubeconfig, **balancer)
    assert "a program on a node, which loses it" in create(cluster.kubeconfig, **balancer)
    many = [{"name": f"p{port}", "port": port} for port in range(1, 2200)]
    assert "may have 2076 of the cluster's 2768 node ports" in create(git.kubeconfig, type="NodePort", ports=many)

    git.services["web"] = service(SERVE, **{"x-skiff": {"host": "a.test", "port": 8080}})
    assert "taken by another namespace" in git.rejected("up")

    git.services["web"] = service(SERVE, ports=["22:8080", "3000:8080", "3001:8080", "4788-4790:4788-4790/udp"])
    warnings = git("up").stderr
    assert "taken by SSH on the nodes" in warnings and "skips port 4789/udp" in warnings
    assert "taken by a Service of another namespace" in warnings and "first" not in warnings
    for machine in cluster.machines:
        wait_for_page(cluster, machine.address, 3001, "hello")
    node_port = int(git("port", "web", "8080").stdout.rsplit(":", 1)[1])
    assert node_port >= 30000
    wait_for_page(cluster, s1.address, node_port, "hello")

    # A port accepts IPv6 unless it names an IPv4 address or the firewall restricts it.
    wait_for_page(cluster, IPV6, 3001, "hello")
    assert page(cluster, IPV6, 3000) is None
    for hook in ("input", "prerouting"):
        s1.sh(f"nft add table ip host; nft add chain ip host rules '{{ type filter hook {hook} priority -300; }}'")
        s1.sh("nft add rule ip host rules ip saddr 198.51.100.0/24 tcp dport 3001 drop")
        wait_for_page(cluster, IPV6, 3001, None)
        s1.sh("nft delete table ip host")
        wait_for_page(cluster, IPV6, 3001, "hello")

    first.services["web"]["ports"] = ["3000:8080"]
    assert "also accepts IPv6 on 3000/tcp" in first("up").stderr
    wait_for_page(cluster, IPV6, 3000, "hello")
    assert "IPv6" not in first("up").stderr

    first("down")
    wait_until("the freed port is granted", lambda: ":3000->" in git("ps").stdout)
    git("down")


def test_gateways_share_a_host_across_nodes_and_a_host_port_is_reported(cluster):
    cluster.laptop.skiff("gateway", "install")
    listener = {"name": "http", "port": 8088, "protocol": "HTTP", "hostname": "gate.test"}

    def published(namespace, name, listener, **spec):
        rules = [{"backendRefs": [{"name": name, "port": 80}]}]
        route = item("HTTPRoute", namespace, name, parentRefs=[{"name": name}], rules=rules)
        return gateway(namespace, name, listener, **spec), route

    for machine in cluster.machines:
        name = f"on-{machine.name}"
        cluster.apply(workload("Deployment", name, web_pod()), objects.service(name, ""))
        cluster.apply(*published("default", name, listener, addresses=[{"value": machine.address}]))
    for machine in cluster.machines:
        wait_for_page(cluster, machine.address, 8088, f"on-{machine.name}", "gate.test")

    cluster.kubectl("create", "namespace", "other")
    cluster.apply(*published("other", "thief", {**listener, "port": 8089}))
    path = "/apis/gateway.networking.k8s.io/v1/namespaces/other/httproutes/thief"
    wait_until("the route is rejected", lambda: "HostTaken" in json.dumps(cluster.get(path).get("status")))

    pod = web_pod(nodeName="a1")
    pod["containers"][0]["ports"] = [{"containerPort": 8080, "hostPort": 8088}]
    cluster.apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": "other", "name": "port"}, "spec": pod})
    [problem] = wait_until("the site is degraded", lambda: problems(cluster, "SiteDegraded"))
    assert "taken by pods of the namespace other, as a host port on a1" in problem["evidence"][0]

    pod["containers"][0]["ports"][0]["hostPort"] = 80
    cluster.apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": "other", "name": "http"}, "spec": pod})
    wait_for_page(cluster, cluster["a1"].address, 80, "http")
    late = project_with_credential(
        cluster, "late", {"web": service(SERVE, **{"x-skiff": {"host": "b.test", "port": 8080}})}
    )
    assert "port 80/TCP of the nodes is taken by pods of another namespace" in late("up").stderr
