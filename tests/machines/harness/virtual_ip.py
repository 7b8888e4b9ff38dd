"""Finds the machine that holds a virtual IP, and deploys a site behind that address."""

from types import SimpleNamespace

from harness.bench import SUBNET, http_get, network_of, service, wait_until, web_pod, workload

VIP = f"{SUBNET}.200"
FLAGS = ("--virtual-ip", VIP)


def holders(cluster, address=VIP):
    return [
        machine for machine in cluster.machines if machine.pid and f" {address}/" in machine.sh("ip address").stdout
    ]


def get(cluster, path, address=VIP):
    return cluster.get(path, SimpleNamespace(outer_address=lambda: address))


def settled(cluster, candidates=3, address=VIP):
    """Waits until one machine has the address and serves the API on it, and returns that machine."""

    def only_holder():
        status = get(cluster, "/skiff/addresses", address)["virtualIP"]
        found = holders(cluster, address)
        is_settled = len(found) == 1 and status["holders"] == [found[0].name] and not status["problems"]
        return is_settled and len(status["candidates"]) == candidates and found[0]

    return wait_until(f"one of {candidates} servers holds {address}", only_holder)


def deploy_site(cluster):
    ports = [{"port": 8000, "targetPort": 8080, "nodePort": 30080}]
    spec = {"defaultBackend": {"service": {"name": "web", "port": {"number": 8000}}}}
    cluster.apply(
        workload("DaemonSet", "web", web_pod()),
        service("web", "10.43.0.80", type="LoadBalancer", ports=ports),
        {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "web"}, "spec": spec},
    )
    cluster.wait_for_pods(len(cluster.machines), "web")


def wait_for_site(bench, address=VIP):
    """Waits until no request waits for a dead pod."""
    with network_of(bench.pid):
        ports = [80, 8000, 30080] * 10
        wait_until("the site serves", lambda: all(http_get(address, port, timeout=0.9) for port in ports))
