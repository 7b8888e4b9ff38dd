"""The logs tell each pod's life, name every stop and deletion, explain failures, and raise no false alarm."""

import json
import re
import socket

import pytest

from harness.bench import GATEWAY, IMAGE, Cluster, network_of, service, wait_until, web_pod, workload

SECRET = "hunter2"


def start_cluster(bench):
    # A host whose disk is nearly full would be a true cause for warnings.
    flags = ["--image-gc-high-threshold=100", "--eviction-hard=memory.available<1Mi"]
    cluster = Cluster(bench, agents=1, server_flags=flags, agent_flags=flags)
    cluster.kubectl("cordon", "s1")
    return cluster


@pytest.fixture(scope="module")
def running(module_bench):
    return start_cluster(module_bench)


@pytest.fixture
def cluster(running):
    """The file's cluster, without pods."""
    running.wait_for_agent(running["a1"])
    yield running

    running.kubectl("delete", "pods", "--all")


def pod(name, spec):
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}


def web_with(**fields):
    spec = web_pod()
    spec["containers"][0].update(fields)
    return spec


def lines(machine, *parts):
    return [line for line in machine.log().splitlines() if all(part in line for part in parts)]


def wait_for_lines(machine, *parts):
    return wait_until(f"{machine.name} logs {parts}", lambda: lines(machine, *parts))


def debug(cluster, machine, **request):
    """The process reports of `servers/NAME` or `nodes/NAME`."""
    path = f"/skiff/admin/debug/{machine}"
    return json.loads(cluster.kubectl("create", "--raw", path, "-f", "-", input=json.dumps(request)).stdout)


def failing_tasks(machine):
    """Queries the agent's own socket, which needs no server."""
    with socket.socket(socket.AF_UNIX) as agent:
        agent.settimeout(30)
        agent.connect(str(machine.data_dir / "agent/shutdown"))
        agent.sendall(b"debug {}\n")
        with agent.makefile() as response:
            tasks = [task for process in json.load(response) for task in process["tasks"]]
    return {task["name"]: task["lastError"] for task in tasks if task["state"] == "Failing"}


# On a saturated host, the agent's session can time out, which is a true cause for a warning.
@pytest.mark.alone
def test_routine_work_logs_each_stop_and_deletion_once_and_no_warning(bench):
    cluster = start_cluster(bench)
    a1 = cluster["a1"]
    storage = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    once = {"restartPolicy": "Never", "containers": [{"name": "main", "image": IMAGE, "command": ["true"]}]}
    objects = [
        workload("Deployment", "web", web_pod(), replicas=2),
        service("web", "10.43.0.101"),
        {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "once"}, "spec": {"template": {"spec": once}}},
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": storage},
        pod("db", web_pod(volumes=[{"name": "scratch", "persistentVolumeClaim": {"claimName": "data"}}])),
    ]
    for item in objects:
        item["metadata"]["namespace"] = "shop"

    cluster.kubectl("create", "namespace", "shop")
    wait_until("the namespace is usable", lambda: cluster.get("/api/v1/namespaces/shop/serviceaccounts/default"))
    cluster.apply(*objects)
    for command in ("status", "restart", "status"):
        cluster.kubectl("-n", "shop", "rollout", command, "deployment/web")
    cluster.kubectl("-n", "shop", "wait", "--for=condition=Complete", "job/once", "--timeout=90s")
    cluster.kubectl("-n", "shop", "wait", "--for=condition=Ready", "pod/db", "--timeout=90s")
    cluster.kubectl("delete", "namespace", "shop")
    wait_until("the volume is deleted", lambda: not cluster.get("/api/v1/persistentvolumes")["items"])
    wait_until("all pods are removed", lambda: len(lines(a1, "pod=shop/", "removing the pod with its files")) == 6)

    a1.restart()
    cluster.wait_for_agent(a1)

    assert len(lines(a1, "pod=shop/web-", "stopping the container: the pod was deleted")) == 4
    assert len(lines(a1, "pod=shop/db", "stopping the container: the pod was deleted")) == 1
    assert len(lines(a1, "shop/data", "moved the volume's data to the trash")) == 1
    for machine in cluster.machines:
        assert lines(machine, " WARN ") + lines(machine, " ERROR ") == []


def test_a_pods_name_finds_its_life(cluster):
    s1, a1 = cluster.machines
    cluster.apply(pod("earlier", web_pod()))
    cluster.wait_for_pods(1)
    for machine in ("servers/s1", "nodes/a1"):
        reports = debug(cluster, machine, logFilter="info,skiff=debug")
        assert all("skiff=debug" in report["logFilter"] for report in reports)
    assert [report["process"] for report in reports] == ["agent", "data-plane"]

    spec = web_pod()
    container = spec["containers"][0]
    container["command"][2] = "mkdir /scratch/ran && exit 3; " + container["command"][2]
    container["env"].append({"name": "PASSWORD", "value": SECRET})
    cluster.apply(pod("story", spec))
    cluster.wait_for_pods(2)
    cluster.kubectl("exec", "story", "--", "echo", SECRET)
    cluster.kubectl("delete", "pod", "story", "earlier")
    wait_for_lines(a1, "pod=default/story", "removing the pod")
    for machine in ("servers/s1", "nodes/a1"):
        debug(cluster, machine, logFilter="")

    steps = [
        "admitted the pod",
        "created the sandbox",
        "wrote the volumes' files",
        IMAGE,
        "Started container web",
        "exited with code 3",
        "backoff_ms=",
        "restarting the container",
        "ready=true",
        "stopping the container: the pod was deleted",
        "removing the sandbox",
        "removing the pod",
    ]
    story = "\n".join(lines(a1, "pod=default/story"))
    assert re.search(".*".join(steps), story, re.DOTALL), story
    assert lines(s1, "pod=default/story", "a1"), "the server names the pod's node"
    assert lines(a1, "DEBUG", "pod=default/earlier"), "a pod from before the change of level is named too"
    assert SECRET not in s1.log() + a1.log()


def test_each_failure_leaves_one_line_with_its_cause(cluster):
    a1 = cluster["a1"]
    request = {"httpGet": {"port": 8081, "path": f"/up?key={SECRET}"}, "periodSeconds": 1}
    command = {"exec": {"command": ["sh", "-c", f"echo {SECRET}; exit 1"]}, "failureThreshold": 1, "timeoutSeconds": 30}

    # The NFS mount hangs in a lookup of its server, at a resolver that never responds.
    with network_of(a1.pid):
        resolver = socket.socket(type=socket.SOCK_DGRAM)
    with resolver:
        resolver.bind(("127.0.0.1", 53))
        a1.resolv_conf.write_text("nameserver 127.0.0.1\noptions timeout:30 attempts:5\n")
        cluster.apply(
            pod("hung", web_pod(volumes=[{"name": "scratch", "nfs": {"server": "files.test", "path": "/srv"}}])),
            pod("unmounted", web_pod(volumes=[{"name": "scratch", "configMap": {"name": "absent"}}])),
            pod("unpulled", web_with(image="127.0.0.1:5999/absent:1")),
            pod("unready", web_with(readinessProbe=request)),
            pod("dead", {**web_with(livenessProbe=command), "restartPolicy": "Never"}),
            pod("huge", {**web_with(resources={"requests": {"cpu": "10000"}}), "nodeName": "a1"}),
        )
        wait_for_lines(a1, "pod=default/hung", 'volume="scratch"', 'still waiting for the NFS server "files.test"')

    a1.resolv_conf.write_text(f"nameserver {GATEWAY}\n")

    for reason in ("Unhealthy", "FailedMount"):
        wait_until(f"{reason} repeats", lambda r=reason: any(event["count"] > 2 for event in cluster.events(r)))
    for name, *cause in [
        ("unmounted", "FailedMount", '"absent" not found'),
        ("unpulled", "Failed to pull", "127.0.0.1:5999"),
        ("unready", "Readiness probe failed", "refused"),
        ("dead", "Liveness probe failed"),
        ("dead", "stopping the container", "failed liveness probe"),
        ("huge", "rejected the pod", "OutOfcpu"),
    ]:
        assert len(wait_for_lines(a1, f"pod=default/{name}", *cause)) == 1
    assert SECRET not in a1.log()
    assert failing_tasks(a1) == {}


def test_a_failing_task_of_the_data_plane_is_reported_until_it_recovers(cluster):
    a1 = cluster["a1"]
    with network_of(a1.pid):
        occupant = socket.create_server(("", 31999))
    with occupant:
        local = {"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": 31999}
        cluster.apply(service("balanced", "10.43.0.102", **local))
        assert "in use" in wait_until("the task fails", lambda: failing_tasks(a1).get("health-check-port"))

        metrics = cluster.kubectl("get", "--raw", "/api/v1/nodes/a1/proxy/metrics").stdout
        assert 'skiff_task_failing{task="health-check-port"} 1' in metrics
        assert 'skiff_task_failing{task="node-state"} 0' in metrics

    wait_until("the task recovers", lambda: not failing_tasks(a1))


def test_a_server_outage_fails_one_task(cluster):
    s1, a1 = cluster.machines
    s1.stop()
    # A new agent also has requests of its own to make.
    a1.restart()
    failing = wait_until("a task fails", lambda: failing_tasks(a1))
    assert list(failing) == ["session"] and "no server is reachable" in failing["session"]

    s1.start()
    wait_until("the task recovers", lambda: not failing_tasks(a1))
