"""Finds the web pods of a cluster, and checks which addresses a pod or a machine can reach."""

import socket

from harness.bench import CLUSTER_DNS, http_get, network_of

WEB, CLOSED, NODE_PORT = "10.43.0.101", "10.43.0.102", 30080


def pod_on(machine):
    return next(pid for name, pid in machine.web_servers().items() if name.startswith("web-"))


def reaches_both_pods(pid, address, port=80):
    with network_of(pid):
        return len({http_get(address, port) for _ in range(6)}) == 2


def is_blocked(pid, address, port):
    with network_of(pid):
        try:
            http_get(address, port, timeout=0.5)
        except OSError:
            return True
    return False


def pod_address(machine):
    with network_of(pod_on(machine)), socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.connect((CLUSTER_DNS, 53))
        return probe.getsockname()[0]
