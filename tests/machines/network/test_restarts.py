"""A restart of a server or an agent fails no request on any route or published port, and opens no closed one."""

import contextlib
import signal
import socket
import ssl

from harness.bench import (
    PATIENT_SECONDS,
    SUBNET,
    Cluster,
    Traffic,
    http_get,
    ingress,
    network_of,
    resolve,
    service,
    wait_until,
    web_pod,
    workload,
)
from harness.connectivity import is_blocked
from harness.gateways import gateway, item, route

CLUSTER_IP, ISOLATED_IP, EXTERNAL_IP = "10.43.0.101", "10.43.0.102", "192.0.2.7"
BALANCER, NODE_PORT, DENIED_NODE_PORT, HOST_PORT, TCP_ROUTE = 8081, 30080, 30081, 8082, 8083


def publish(cluster):
    """Publishes the pods of `web` in every way. A policy isolates the pod `isolated`, and a1 denies one port."""
    files = cluster.bench.dir / "site"
    cluster.bench.sh(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -addext subjectAltName=DNS:route "
        f"-subj /CN=route -keyout {files}.key -out {files}.crt; ip route add {EXTERNAL_IP} via {SUBNET}.11"
    )
    pem = {f"tls.{part}": files.with_suffix(f".{part}").read_text() for part in ("crt", "key")}
    cluster["s1"].skiff("gateway", "install")
    cluster["a1"].sh(
        "nft 'table inet host { chain input { type filter hook input priority 0; "
        f"tcp dport {DENIED_NODE_PORT} drop; }}; }}'"
    )

    def published(name, port, node_port, **spec):
        ports = [{"port": port, "targetPort": 8080, "nodePort": node_port}]
        return service(name, "", selector={"app": "web"}, ports=ports, **spec)

    pod = web_pod()
    pod["containers"][0]["ports"] = [{"containerPort": 8080, "hostPort": HOST_PORT}]
    listeners = [
        {"name": "http", "port": 80, "protocol": "HTTP", "hostname": "route"},
        {"name": "https", "port": 443, "protocol": "HTTPS", "hostname": "route"},
        {"name": "tcp", "port": TCP_ROUTE, "protocol": "TCP"},
    ]
    listeners[1]["tls"] = {"certificateRefs": [{"name": "route"}]}
    policy = item("NetworkPolicy", "default", "isolated", podSelector={"matchLabels": {"app": "isolated"}})

    cluster.apply(
        workload("DaemonSet", "web", pod),
        workload("Deployment", "isolated", web_pod(nodeName="a1")),
        service("web", CLUSTER_IP, externalIPs=[EXTERNAL_IP]),
        service("isolated", ISOLATED_IP),
        published("balancer", BALANCER, NODE_PORT, type="LoadBalancer"),
        published("denied", 80, DENIED_NODE_PORT, type="NodePort"),
        {**policy, "apiVersion": "networking.k8s.io/v1"},
        ingress("web"),
        {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "route"}, "stringData": pem},
        gateway("default", "route", *listeners),
        route("HTTPRoute", "default", "route", "web"),
        route("TCPRoute", "default", "route", "web"),
    )
    cluster.wait_for_pods(len(cluster.machines) + 1)
    return ssl.create_default_context(cafile=f"{files}.crt")


def clients(cluster, tls):
    """By name, the process from whose network a request is sent, and the request."""

    def get(address, port=80, host=None):
        return lambda: http_get(address, port, host, timeout=PATIENT_SECONDS)

    def get_securely(address):
        with (
            socket.create_connection((address, 443), PATIENT_SECONDS) as plain,
            tls.wrap_socket(plain, server_hostname="route") as secure,
        ):
            secure.sendall(b"GET / HTTP/1.1\r\nHost: route\r\n\r\n")
            if (status := secure.recv(12)) != b"HTTP/1.1 200":
                raise OSError(status)

    def stays_closed(pid, address, port):
        def request():
            if not is_blocked(pid, address, port):
                raise OSError("it is open")

        return pid, request

    outside = cluster.bench.pid
    pods = {machine: pid for (machine, name), pid in cluster.web_servers().items() if name.startswith("web-")}
    found = {
        "external IP": (outside, get(EXTERNAL_IP)),
        "policy": stays_closed(pods["s1"], ISOLATED_IP, 80),
        "denial": stays_closed(outside, cluster["a1"].address, DENIED_NODE_PORT),
    }
    for machine in cluster.machines:
        address, pod = machine.address, pods[machine.name]
        requests = {
            "Ingress": (outside, get(address, host="web")),
            "HTTPRoute": (outside, get(address, host="route")),
            "HTTPS": (outside, lambda address=address: get_securely(address)),
            "TCPRoute": (outside, get(address, TCP_ROUTE)),
            "LoadBalancer": (outside, get(address, BALANCER)),
            "NodePort": (outside, get(address, NODE_PORT)),
            "hostPort": (outside, get(address, HOST_PORT)),
            "cluster IP": (pod, get(CLUSTER_IP)),
            "DNS": (pod, lambda: resolve("web.default.svc.cluster.local", timeout=PATIENT_SECONDS)),
        }
        found |= {f"{name} on {machine.name}": request for name, request in requests.items()}
    return found


@contextlib.contextmanager
def no_failed_request(cluster):
    """Yields a function that waits until every client has succeeded again."""
    requests = clients(cluster, publish(cluster))
    for name, (pid, request) in requests.items():
        with network_of(pid):
            wait_until(f"{name} works", lambda request=request: request() or True)

    with contextlib.ExitStack() as stack:
        traffic = {name: stack.enter_context(Traffic(*client, pause=0.2)) for name, client in requests.items()}

        def are_answered():
            for one in traffic.values():
                wait_until("a request succeeds", lambda one=one, before=one.successes: one.successes > before)

        yield are_answered
    assert {name: one.failures for name, one in traffic.items() if one.failures} == {}


def status_versions(cluster):
    """An address that leaves a status changes these, however soon it returns."""
    paths = ["/api/v1/namespaces/default/services/balancer"]
    paths.append("/apis/networking.k8s.io/v1/namespaces/default/ingresses/web")
    objects = [cluster.get(path) for path in paths]
    are_complete = all(
        len(one["status"]["loadBalancer"].get("ingress", [])) == len(cluster.machines) for one in objects
    )
    return are_complete and [one["metadata"]["resourceVersion"] for one in objects]


def test_restarts_fail_no_request(bench):
    cluster = Cluster(bench, agents=1)
    server, agent = cluster.machines

    with no_failed_request(cluster) as are_answered:
        versions = wait_until("the statuses list every node", lambda: status_versions(cluster))
        for machine, number in (agent, signal.SIGTERM), (agent, signal.SIGKILL), (server, signal.SIGTERM):
            machine.restart(number)
            cluster.wait_for_agent(machine)
            are_answered()

        # Until a server responds, the agent knows neither the Services nor the other nodes.
        server.stop(signal.SIGKILL)
        starts = agent.log().count("node is running")
        agent.restart()
        wait_until("the agent runs", lambda: agent.log().count("node is running") > starts)
        are_answered()

        server.start()
        for machine in cluster.machines:
            cluster.wait_for_agent(machine)
        are_answered()
    assert status_versions(cluster) == versions
