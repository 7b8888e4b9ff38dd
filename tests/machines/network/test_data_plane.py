"""Cluster DNS and Ingress keep answering whatever happens to the agent, the server or their own process."""

import contextlib
import http.client
import os
import signal
import socket
import sys
from pathlib import Path

import pytest

from harness.bench import (
    CLUSTER_DNS,
    IMAGE,
    PATIENT_SECONDS,
    Cluster,
    Traffic,
    http_get,
    network_of,
    resolve,
    service,
    wait_until,
    web_pod,
    workload,
)
from harness.host_software import RESOLVER

WEB_NAME, WEB_IP = "web.default.svc.cluster.local", "10.43.0.101"


def start_cluster(bench):
    cluster = Cluster(bench, agents=1)
    backend = {"service": {"name": "web", "port": {"number": 80}}}
    ingress = {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "web"}}
    cluster.apply(
        workload("DaemonSet", "client", web_pod()),
        # On the server's node, so that it stays an endpoint while a1 is silent.
        workload("Deployment", "web", web_pod(nodeName="s1")),
        service("web", WEB_IP),
        {**ingress, "spec": {"defaultBackend": backend}},
    )
    cluster.wait_for_pods(3)
    return cluster


@pytest.fixture(scope="module")
def running(module_bench):
    return start_cluster(module_bench)


@pytest.fixture
def cluster(running):
    """The file's cluster, with one data plane on a1 and every agent connected."""
    running.wait_for_agent(running["a1"])
    running.wait_for_nodes()
    wait_until("one data plane runs", lambda: len(data_planes(running["a1"])) == 1)
    return running


def data_planes(machine):
    return [pid for pid, words in machine.processes().items() if words[:1] == ["skiff-dataplane"]]


def client_pod(machine):
    return next(pid for name, pid in machine.web_servers().items() if name.startswith("client-"))


def resolve_web():
    if resolve(WEB_NAME, timeout=PATIENT_SECONDS) != WEB_IP:
        raise OSError("wrong address")


def resolve_from(machine, name=WEB_NAME, **options):
    with network_of(client_pod(machine)):
        return resolve(name, **options)


def wait_for_agent(cluster, machine, starts):
    """Waits until the agent has started `starts` times in all, and its node is Ready."""
    wait_until("the agent runs", lambda: machine.log().count("node is running") >= starts)
    cluster.wait_for_nodes()


@contextlib.contextmanager
def no_failed_request(cluster, machine, pause=0.05):
    """Queries the machine's DNS from a pod and its Ingress from outside. Yields a function that waits for both."""
    with (
        Traffic(client_pod(machine), resolve_web, pause) as dns,
        Traffic(cluster.bench.pid, lambda: http_get(machine.address, timeout=PATIENT_SECONDS), pause) as ingress,
    ):

        def are_answered():
            dns.wait_for_successes()
            ingress.wait_for_successes()

        yield are_answered
        are_answered()
    assert (dns.failures, ingress.failures) == ([], []), machine.name


def test_requests_succeed_while_the_agent_is_stopped_killed_or_paused(cluster):
    a1 = cluster["a1"]
    processes = data_planes(a1)
    with no_failed_request(cluster, a1) as are_answered:
        for number in signal.SIGTERM, signal.SIGKILL:
            starts = a1.log().count("node is running")
            a1.stop(number)
            are_answered()
            a1.start()
            wait_for_agent(cluster, a1, starts + 1)
        with a1.paused():
            are_answered()
    assert data_planes(a1) == processes


def test_requests_succeed_after_an_agent_restarts_without_a_server(cluster):
    s1, a1 = cluster["s1"], cluster["a1"]
    with no_failed_request(cluster, a1) as are_answered, no_failed_request(cluster, s1):
        s1.stop()
        a1.stop()
        offset = len(a1.log())
        # Other options call for a new process, which has to wait until there is a state to give it.
        a1.start(*a1.arguments, "--ingress-https-port=8443")
        wait_until("the outage is logged", lambda: "no server is reachable" in a1.log()[offset:])
        wait_until("the agent runs", lambda: "node is running" in a1.log()[offset:])
        are_answered()
        assert "replacing the data plane" not in a1.log()[offset:]
        s1.start()
        wait_until("the process is replaced", lambda: "replacing the data plane" in a1.log()[offset:])
        wait_until("the old process exits", lambda: len(data_planes(a1)) == 1)
    [warning] = [line for line in a1.log()[offset:].splitlines() if "no server is reachable" in line]
    assert "WARN" in warning and f"{s1.address}:6443: Connection refused" in warning
    assert a1.log()[offset:].count("connected to the server") == 1
    cluster.wait_for_pods(3)


def test_an_upgrade_drops_no_request(cluster):
    a1 = cluster["a1"]
    [old] = data_planes(a1)
    upgraded = cluster.bench.dir / "skiff-upgraded"
    cluster.bench.run("cp", a1.binary, upgraded)
    with no_failed_request(cluster, a1, pause=0.002), network_of(cluster.bench.pid):
        kept_alive = http.client.HTTPConnection(a1.address, timeout=PATIENT_SECONDS)

        def is_asked_to_reconnect():
            try:
                kept_alive.request("GET", "/")
                response = kept_alive.getresponse()
                assert (response.status, response.read()[:4]) == (200, b"web-")
            except (OSError, http.client.HTTPException) as error:
                pytest.fail(f"a request on a persistent connection failed: {error!r}")
            return response.will_close

        assert not is_asked_to_reconnect()
        a1.stop()
        with socket.create_connection((a1.address, 80), timeout=PATIENT_SECONDS) as slow:
            slow.sendall(b"GET / HTTP/1.1\r\n")
            a1.start(binary=upgraded)
            wait_until("the old process drains", is_asked_to_reconnect)
            slow.sendall(b"Host: web\r\n\r\n")
            assert slow.recv(12) == b"HTTP/1.1 200"
        wait_until("the old process exits", lambda: old not in data_planes(a1))
    assert len(data_planes(a1)) == 1
    # The installed binary is not busy while the agent is stopped.
    a1.stop()
    upgraded.open("r+b").close()
    a1.start()


def test_a_dead_process_is_restarted_and_follows_changes(cluster):
    a1 = cluster["a1"]
    cluster.apply(service("first", "10.43.0.102"))
    wait_until("the new Service resolves", lambda: resolve_from(a1, "first.default.svc.cluster.local"))
    [pid] = data_planes(a1)
    assert Path(f"/proc/{pid}/cgroup").read_text() != Path(f"/proc/{a1.service_pid()}/cgroup").read_text()
    os.kill(pid, signal.SIGKILL)
    wait_until("another process runs", lambda: data_planes(a1) not in ([], [pid]))
    wait_until("names resolve", lambda: resolve_from(a1) == WEB_IP)
    with network_of(cluster.bench.pid):
        wait_until("the Ingress answers", lambda: http_get(a1.address))
    assert "restarting the data plane process" in a1.log()


def test_an_endpoint_leaves_the_proxy_before_its_pod_is_stopped(cluster):
    a1 = cluster["a1"]
    [old] = cluster.pods("web")
    [pid] = data_planes(a1)
    os.kill(pid, signal.SIGSTOP)
    try:
        cluster.kubectl("delete", "pod", old, "--wait=false")
        # A replacement takes longer to become Ready than an unhindered deletion takes.
        wait_until("the replacement runs", lambda: any(p != old for p in cluster["s1"].web_servers() if "web-" in p))
        assert old in cluster["s1"].web_servers() or pid not in data_planes(a1)
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGCONT)
    cluster.wait_for_pods(1, "web")


def test_dns_works_beside_a_resolver_on_the_wildcard_address(bench):
    cluster = start_cluster(bench)
    a1 = cluster["a1"]
    a1.stop()
    # As an agent of version 0.1 does when it starts after a rollback.
    wait_until("the process frees its ports", lambda: a1.sh(": >/var/lib/skiff/agent/lock") and not data_planes(a1))
    a1.spawn(sys.executable, "-c", RESOLVER, "0.0.0.0", "192.0.2.1")
    cluster["s1"].spawn(sys.executable, "-c", RESOLVER, cluster["s1"].address, "192.0.2.2")
    with network_of(a1.pid):
        wait_until("the host's resolver answers", lambda: resolve("outside.test", "127.0.0.1"))
    a1.resolv_conf.write_text("nameserver 127.0.0.1\n")
    a1.start()
    wait_until("cluster names resolve", lambda: resolve_from(a1) == WEB_IP)
    assert resolve_from(a1, "outside.test", timeout=PATIENT_SECONDS) == "192.0.2.1"
    with network_of(a1.pid):
        assert resolve(WEB_NAME, timeout=PATIENT_SECONDS) == WEB_IP
    with network_of(client_pod(a1)), socket.create_connection((CLUSTER_DNS, 53), timeout=PATIENT_SECONDS) as tcp:
        tcp.sendall(bytes.fromhex("001f 0001 0100 0001 0000 0000 0000") + b"\7cluster\5local\0\0\6\0\1")
        assert tcp.recv(512)[2:4] == b"\0\1"

    a1.run("nft", "delete", "table", "ip", "skiff-dns")
    wait_until("the redirect is repaired", lambda: resolve_from(a1) == WEB_IP)

    overrides = '{"spec": {"nodeName": "a1", "dnsPolicy": "Default"}}'
    lookup = ["nslookup", "-type=a", "outside.test"]
    cluster.kubectl("run", "lookup", "--image", IMAGE, "--restart=Never", "--overrides", overrides, "--", *lookup)
    wait_until("a pod with the node's DNS resolves", lambda: "192.0.2.1" in cluster.kubectl("logs", "lookup").stdout)

    a1.resolv_conf.write_text(f"nameserver {cluster['s1'].address}\n")
    wait_until("the new resolver is used", lambda: resolve_from(a1, "outside.test") == "192.0.2.2")
