"""Releases made from the binary under test, a cluster to upgrade to them, and the checks of an upgrade."""

import contextlib
import os

import pytest

from harness.bench import (
    BINARY,
    PATIENT_SECONDS,
    Cluster,
    Traffic,
    http_get,
    run,
    service,
    wait_until,
    web_pod,
    workload,
)

INSTALLED = "/var/lib/bin/skiff"
NODE_PORT = 30080
# Only the agents have this flag, so a release without it fails on them alone.
AGENT_FLAG = "pod-pids-limit"


@pytest.fixture(scope="module")
def release(module_bench):
    """Returns the file of a release, whose content `change` may alter."""
    run("strip", "-o", module_bench.dir / "stripped", BINARY)

    def release(name, change=lambda content: content):
        path = module_bench.dir / name
        if not path.exists():
            path.write_bytes(change((module_bench.dir / "stripped").read_bytes()) + f"\n{name}".encode())
            path.chmod(0o755)
        return path

    return release


def without_agent_flag(content):
    return content.replace(AGENT_FLAG.encode(), AGENT_FLAG.upper().encode())


def start_cluster(bench, release, servers, installed=None):
    """Servers and one agent, each with its own installed binary, and a web pod on every node."""
    boot = bench.boot

    def boot_with_binary(name, *kind):
        machine = boot(name, *kind)
        (machine.var_lib / "bin").mkdir()
        os.link(installed or release("first"), machine.var_lib / "bin/skiff")
        return machine

    bench.boot = boot_with_binary
    cluster = Cluster(bench, servers, 1, [], [f"--{AGENT_FLAG}=4096"], INSTALLED)
    ports = [{"port": 80, "targetPort": 8080, "nodePort": NODE_PORT}]
    cluster.apply(workload("DaemonSet", "web", web_pod()), service("web", "10.43.0.101", type="NodePort", ports=ports))
    cluster.wait_for_pods(len(cluster.machines))
    cluster.wait_until_upgradable()
    return cluster


def command(cluster, binary, *flags):
    brief = [] if "--min-ready" in flags else ["--min-ready=1"]
    return [BINARY, "upgrade", "--kubeconfig", cluster.kubeconfig, "--binary", binary, *brief, *flags]


def upgrade(cluster, binary, *flags):
    return cluster.bench.run(*command(cluster, binary, *flags), timeout=600)


def failure(cluster, binary, *flags):
    done = cluster.bench.run(*command(cluster, binary, *flags), check=False, timeout=600)
    assert (done.returncode, done.stdout) == (1, ""), done
    return done.stderr


def release_of(path):
    with open(path, "rb") as file:
        file.seek(-32, os.SEEK_END)
        return file.read().rsplit(b"\n", 1)[-1].decode(errors="replace")


def running(machine):
    """The releases of a machine's server and agent processes."""
    pids = [pid for pid, words in machine.processes().items() if words[1:2] in (["server"], ["agent"])]
    return {release_of(f"/proc/{pid}/exe") for pid in pids}


def assert_runs(cluster, name):
    """Every machine runs the release and has installed it, and no file or process of the upgrade is left."""
    for machine in cluster.machines:
        assert running(machine) == {name}, machine.name
        assert [(path.name, release_of(path)) for path in (machine.var_lib / "bin").iterdir()] == [("skiff", name)]
        wait_until("the watchdog exits", lambda m=machine: "upgrade-watchdog" not in str(m.processes()))


@contextlib.contextmanager
def undisturbed(cluster):
    """No request through a node port or the Ingress port fails in the block, and no pod restarts."""
    backend = {"service": {"name": "web", "port": {"number": 80}}}
    ingress = {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "web"}}
    cluster.apply({**ingress, "spec": {"defaultBackend": backend}})
    pods, address = cluster.web_servers(), cluster["a1"].address
    with contextlib.ExitStack() as stack:
        clients = [
            stack.enter_context(
                Traffic(cluster.bench.pid, lambda p=port: http_get(address, p, timeout=PATIENT_SECONDS))
            )
            for port in (NODE_PORT, 80)
        ]
        for client in clients:
            client.wait_for_successes(10)
            client.failures.clear()
        yield
        clients[0].wait_for_successes()
    assert [client.failures for client in clients] == [[], []]
    assert cluster.web_servers() == pods


def restart(cluster, binary):
    server = cluster["s1"]
    wanted = "skiff://" + cluster.bench.run(binary, "--version").stdout.split()[1]
    server.restart(binary=binary)

    def version():
        return cluster.get("/api/v1/nodes/s1")["status"]["nodeInfo"]["containerRuntimeVersion"]

    wait_until("the node has restarted", lambda: version() == wanted)
    cluster.wait_for_agent(server)
