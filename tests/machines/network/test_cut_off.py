"""A node whose pods are unreachable: the problem names each cause in turn, and the node is avoided until it ends."""

import json
import re

import pytest

from harness.bench import (
    Cluster,
    Machine,
    conditions,
    http_get,
    is_ready,
    network_of,
    service,
    wait_until,
    web_pod,
    workload,
)
from harness.places import WIREGUARD, Router

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

CONDITION = "skiff.dev/PodsUnreachable"
SERVICE_IP = "10.43.0.100"


def get(server, *what):
    return json.loads(server.skiff("get", *what, "-o", "json").stdout)


def apply(server, *objects):
    server.skiff("apply", "-f", "-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))


def placed_pods(server, app, count):
    """The node of each pod, by its name, once that many are ready."""

    def ready():
        pods = [pod for pod in get(server, "pods", "-l", f"app={app}")["items"] if is_ready(pod)]
        return len(pods) == count and {pod["metadata"]["name"]: pod["spec"]["nodeName"] for pod in pods}

    return wait_until(f"the pods of {app} are ready", ready)


def paths_problems(server):
    report = json.loads(server.skiff("status", "-o", "json", check=False).stdout)
    return [problem for problem in report["health"]["problems"] if problem["kind"] == "NodeUnreachable"]


def assert_advice(server, advice):
    """The problem, the node's condition and `skiff doctor` agree. Returns the text of the last."""

    def is_named():
        problems = [(problem["subject"]["name"], advice in problem["nextStep"]) for problem in paths_problems(server)]
        message = json.dumps(get(server, "node", "home")["status"]["conditions"])
        return problems == [("home", True)] and CONDITION in message and advice in message

    wait_until(f"the advice is {advice}", is_named, timeout=120)
    doctor = server.skiff("doctor", check=False)
    assert doctor.returncode == 1
    assert advice in next(line for line in doctor.stdout.splitlines() if "home -> cloud" in line)
    return doctor.stdout


def responders(machine, pod):
    with network_of(machine.web_servers()[pod]):
        return {http_get(SERVICE_IP, timeout=2) for _ in range(20)}


def test_a_cut_off_node_names_the_cause_and_is_avoided_until_its_pods_respond(bench):
    router = bench.boot("r-cloud", Router).serve("10.0.0")
    cloud = router.attach("cloud", Machine)
    router.map(cloud)
    home = bench.boot("r-home", Router).serve("192.168.1").attach("home", Machine)

    server_flags = ("server", "--tls-san", cloud.external)
    cloud.start(*server_flags)
    wait_until("the server has its node", lambda: get(cloud, "nodes")["items"])
    cloud.skiff("image", "import", bench.image())
    tolerant = web_pod(tolerations=[{"operator": "Exists"}])
    apply(cloud, workload("DaemonSet", "web", tolerant), service("web", SERVICE_IP))
    token = re.search(r"^K\S+", cloud.skiff("token", "create").stdout, re.MULTILINE)[0]
    agent_flags = ("agent", "--server", f"{cloud.external}:6443", "--token", token)
    home.start(*agent_flags)
    pods = {node: pod for pod, node in placed_pods(cloud, "web", 2).items()}

    assert "firewall" not in assert_advice(cloud, "--overlay wireguard")
    assert "Ready,PodsUnreachable" in cloud.skiff("get", "node", "home").stdout
    assert CONDITION not in conditions(get(cloud, "node", "cloud"))
    for machine in (cloud, home):
        assert responders(machine, pods[machine.name]) == {pods[machine.name]}
    apply(cloud, workload("Deployment", "early", web_pod(prefer="home"), replicas=2))
    assert set(placed_pods(cloud, "early", 2).values()) == {"cloud"}

    for machine, flags in ((cloud, server_flags), (home, agent_flags)):
        machine.stop()
        machine.start(*flags, *WIREGUARD)
    assert "firewall" not in assert_advice(cloud, "--node-external-ip")

    router.run("nft", "table ip cut { chain through { type filter hook forward priority 0; udp dport 51830 drop; }; }")
    cloud.stop()
    cloud.start(*server_flags, *WIREGUARD, "--node-external-ip", cloud.external)
    assert_advice(cloud, "UDP port 51830")

    router.run("nft", "delete table ip cut")
    wait_until("the node has no taint", lambda: not get(cloud, "node", "home")["spec"].get("taints"), timeout=120)
    assert CONDITION not in conditions(get(cloud, "node", "home"))
    assert paths_problems(cloud) == []
    assert responders(cloud, pods["cloud"]) == set(pods.values())
    apply(cloud, workload("Deployment", "late", web_pod(prefer="home"), replicas=1))
    assert set(placed_pods(cloud, "late", 1).values()) == {"home"}


def test_a_node_that_loses_only_large_pod_packets_is_a_problem(bench):
    cluster = Cluster(bench, servers=1, agents=2)
    server = cluster["s1"]

    def is_unavailable():
        return conditions(get(server, "node", "a2")).get("NetworkUnavailable") == "True"

    # No path MTU is this low, so the node cannot adapt to it.
    with cluster["a2"].dropping("ip daddr 10.42.0.0/16 meta length > 500"):
        wait_until("the node has noticed", is_unavailable, timeout=180, pause=1)
        (problem,) = wait_until("the node is a problem", lambda: paths_problems(server))
        assert problem["summary"] == "node a2 has no fully working path to the pods of another node"

    wait_until("the problem ends", lambda: not paths_problems(server))
    assert not is_unavailable()
