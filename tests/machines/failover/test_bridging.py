"""The proxy holds requests while a pod is replaced, and two machines keep a site up without a leader."""

import http.client
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from harness.bench import (
    SUBNET,
    Cluster,
    http_get,
    ingress,
    network_of,
    resolve,
    service,
    unprobed_pod,
    wait_until,
    web_pod,
    workload,
)
from harness.installed_cluster import InstalledCluster

pytestmark = [pytest.mark.alone, pytest.mark.long]

VIP = f"{SUBNET}.200"
LEADER = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/skiff-leader"
SPREAD = {"maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "ScheduleAnyway"}


def slow_pod(prefer=None):
    return unprobed_pod(3, prefer=prefer)


def wait_for_site(bench, address, host="web"):
    with network_of(bench.pid):
        return wait_until(f"{host} serves", lambda: http_get(address, host=host))


@contextmanager
def no_failed_request(bench, address, host="web", timeout=15, cut_off_max=0):
    """Sends 50 requests a second, none of which waits for another. Yields the bodies of the responses so far."""
    bodies, failures, cut_off, seconds, stop = [], [], [], [], threading.Event()

    def request():
        started = time.monotonic()
        try:
            with network_of(bench.pid):
                bodies.append(http_get(address, host=host, timeout=timeout))
        except http.client.IncompleteRead as error:
            cut_off.append(repr(error))
        except (OSError, http.client.HTTPException) as error:
            failures.append(repr(error))
        seconds.append(time.monotonic() - started)

    def send():
        with ThreadPoolExecutor(750) as pool:
            while not stop.wait(0.02):
                pool.submit(request)

    wait_for_site(bench, address, host)
    sender = threading.Thread(target=send)
    sender.start()
    try:
        wait_until("requests succeed", lambda: len(bodies) > 10)
        yield bodies
    finally:
        stop.set()
        sender.join()
    print(f"{host}: {len(failures + cut_off)} of {len(seconds)} requests failed; the slowest took {max(seconds):.1f} s")
    assert not failures
    assert len(cut_off) <= cut_off_max, cut_off


def wait_for_another_pod(bodies):
    wait_until("another pod responds", lambda: bodies[-1] != bodies[0])


@pytest.mark.parametrize("is_leader", [True, False])
def test_no_read_fails_when_the_only_replica_loses_power(bench, is_leader):
    cluster = Cluster(bench, servers=3, agents=0)
    leader = cluster.get(LEADER)["spec"]["holderIdentity"]
    victim = next(server for server in cluster.servers if leader.startswith(server.name) == is_leader)
    entry = next(server for server in cluster.servers if server is not victim)
    cluster.apply(workload("Deployment", "web", slow_pod(victim.name)), service("web", "10.43.0.80"), ingress("web"))
    assert [pod["spec"]["nodeName"] for pod in cluster.wait_for_pods(1, "web").values()] == [victim.name]

    with no_failed_request(bench, entry.address) as bodies:
        victim.power_off()
        wait_for_another_pod(bodies)


def test_requests_wait_for_a_rollout_but_not_for_a_service_without_pods(bench):
    cluster = Cluster(bench, agents=1)
    address = cluster["s1"].address
    cluster.apply(
        workload("Deployment", "web", slow_pod(), strategy={"type": "Recreate"}),
        workload("StatefulSet", "db", slow_pod()),
        service("web", "10.43.0.80"),
        service("db", "10.43.0.81"),
        ingress("web"),
        ingress("db"),
    )
    cluster.wait_for_pods(2)

    with no_failed_request(bench, address) as bodies:
        cluster.kubectl("rollout", "restart", "deployment/web")
        wait_for_another_pod(bodies)

    cluster.kubectl("patch", "deployment/web", "--patch", '{"spec": {"strategy": {"type": "RollingUpdate"}}}')
    with no_failed_request(bench, address) as bodies:
        cluster.kubectl("rollout", "restart", "deployment/web")
        wait_for_another_pod(bodies)
    with no_failed_request(bench, address, "db"):
        cluster.delete_statefulset_pod("db-0")
        cluster.wait_for_pods(1, "db")

    metrics = cluster.kubectl("get", "--raw", "/api/v1/nodes/s1/proxy/metrics").stdout
    assert "skiff_ingress_held_requests 0\n" in metrics and 'holds_total{outcome="forwarded"} 0\n' not in metrics

    cluster.kubectl("scale", "deployment/web", "--replicas=0")
    cluster.wait_for_pods(0, "web")
    with network_of(bench.pid), pytest.raises(OSError, match="HTTP 503"):
        http_get(address, host="web", timeout=10)

    done = cluster.kubectl("annotate", "ingress/web", "ingress.skiff.dev/hold-timeout-seconds=long")
    assert "hold-timeout-seconds is ignored" in done.stderr


def test_no_read_fails_while_a_fenced_pod_moves(bench):
    cluster = Cluster(bench)
    fenced = workload("StatefulSet", "web", slow_pod("a1"), {"skiff.dev/failover": "fence"})
    cluster.apply(fenced, service("web", "10.43.0.80"), ingress("web"))
    wait_until("the pod has a lease", lambda: "skiff.dev/Leased" in str(cluster.wait_for_pods(1)["web-0"]["status"]))

    with no_failed_request(bench, cluster["a2"].address):
        cluster["a1"].power_off()
        wait_until("it has moved", lambda: cluster.wait_for_pods(1)["web-0"]["spec"]["nodeName"] != "a1")


def test_requests_wait_for_a_machine_that_reboots_under_pinned_pods(bench):
    cluster = InstalledCluster(bench, servers=1, agents=1)
    server, agent = cluster.machines
    pinned = unprobed_pod(3, nodeSelector={"kubernetes.io/hostname": agent.name})
    cluster.apply(
        workload("Deployment", "web", pinned),
        workload("StatefulSet", "db", pinned),
        service("web", "10.43.0.80"),
        service("db", "10.43.0.81"),
        ingress("web"),
        ingress("db"),
    )
    cluster.wait_for_pods(2)

    # Each pod gets reads until it exits, perhaps between a head and its body. The proxy resumes no such response.
    with no_failed_request(bench, server.address, timeout=40, cut_off_max=1) as web:
        with no_failed_request(bench, server.address, "db", timeout=40, cut_off_max=1) as db:
            agent.sh("systemctl reboot", check=False)
            wait_until("it has booted again", lambda: agent.boots == 2)
            before = len(web), len(db)
            wait_until("both respond", lambda: len(web) > before[0] and len(db) > before[1])


def deploy_on_both(cluster):
    pod = web_pod(topologySpreadConstraints=[{**SPREAD, "labelSelector": {"matchLabels": {"app": "web"}}}])
    headless = service("web", "None")
    headless["metadata"]["name"] = "pods"
    cluster.apply(
        workload("Deployment", "web", pod, replicas=2), service("web", "10.43.0.80"), headless, ingress("web")
    )

    pods = {pod["spec"]["nodeName"]: pod for pod in cluster.wait_for_pods(2, "web").values()}
    assert len(pods) == 2
    return pods


def test_an_agent_avoids_the_pods_of_its_lost_server_until_that_returns(bench):
    cluster = Cluster(bench, agents=1, server_flags=("--virtual-ip", VIP))
    server, agent = cluster.machines
    local = deploy_on_both(cluster)["a1"]
    assert "With two machines" in server.skiff("drill").stdout

    def responders():
        return {http_get("10.43.0.80", timeout=0.9) for _ in range(20)}

    with no_failed_request(bench, agent.address), network_of(agent.pid):
        wait_until("both pods respond", lambda: len(responders()) == 2)
        with server.partitioned():
            wait_until("only the local pod gets requests", lambda: responders() == {local["metadata"]["name"]})
            names = ["pods.default.svc.cluster.local"] * 20
            wait_until("DNS agrees", lambda: set(map(resolve, names)) == {local["status"]["podIP"]})
        wait_until("both pods respond again", lambda: len(responders()) == 2)


def test_two_servers_with_a_virtual_ip_keep_a_site_up_without_either(bench):
    cluster = Cluster(bench, servers=2, agents=0, server_flags=("--virtual-ip", VIP))
    deploy_on_both(cluster)

    for victim in cluster.servers:
        wait_until("both can hold it", lambda: len(cluster.get("/skiff/addresses")["virtualIP"]["candidates"]) == 2)
        pods = cluster.wait_for_pods(2, "web")
        survivors = {name for name, pod in pods.items() if pod["spec"]["nodeName"] != victim.name}
        victim.power_off()

        wait_for_site(bench, VIP)
        with no_failed_request(bench, VIP) as bodies:
            wait_until("many requests succeed", lambda b=bodies: len(b) > 200)
        assert set(bodies) == survivors

        victim.boot().start()
        cluster.wait_for_agent(victim)
        # The API may still show the pod's status from before the cut.
        with network_of(bench.pid):
            wait_until("its pod serves again", lambda v=victim, s=survivors: http_get(v.address, host="web") not in s)
