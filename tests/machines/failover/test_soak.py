"""A seeded sequence of routine operations and short faults under traffic stops no container.

SKIFF_SOAK_SEED and SKIFF_SOAK_OPERATIONS choose another sequence or length.
"""

import os
import random
import shutil
import signal
import time

import pytest

from harness.bench import BINARY, Cluster, Traffic, http_get, resolve, service, web_pod, workload

OPERATIONS = int(os.environ.get("SKIFF_SOAK_OPERATIONS", "200"))

pytestmark = [pytest.mark.long, pytest.mark.alone, pytest.mark.timeout(300 + 20 * OPERATIONS)]


def restart(machine, _):
    machine.restart()


def crash(machine, _):
    machine.restart(signal.SIGKILL)


def stop_for(machine, seconds):
    machine.stop()
    time.sleep(seconds)
    machine.start()


def upgrade(machine, _):
    """Replaces the binary by another file, as a package manager does."""
    shutil.copy(BINARY, machine.dir / "skiff.new")
    os.replace(machine.dir / "skiff.new", machine.dir / "skiff")
    machine.restart(binary=machine.dir / "skiff")


def pause(machine, seconds):
    with machine.paused():
        time.sleep(seconds)


def partition(machine, seconds):
    with machine.partitioned():
        time.sleep(seconds)


def flush_ruleset(machine, _):
    machine.run("nft", "flush", "ruleset")


def flush_routes(machine, _):
    machine.sh("ip route flush root 10.42.0.0/16")


# These leave the packet path alone, so no request may fail.
HARMLESS = [restart, crash, stop_for, upgrade, pause]
DISRUPTIVE = [partition, flush_ruleset, flush_routes]


def test_no_operation_stops_a_container(bench):
    seed = int(os.environ.get("SKIFF_SOAK_SEED", "1"))
    chance = random.Random(seed)
    cluster = Cluster(bench)
    job = {"backoffLimit": 0, "template": {"spec": web_pod("a2", restartPolicy="Never")}}
    cluster.apply(
        workload("Deployment", "web", web_pod(), replicas=3),
        workload("Deployment", "single", web_pod("a1"), strategy={"type": "Recreate"}),
        workload("StatefulSet", "db", web_pod("a1")),
        workload("DaemonSet", "daemon", web_pod()),
        {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "job"}, "spec": job},
        {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "bare"}, "spec": web_pod("s1")},
        service("web", "10.43.0.101"),
    )
    cluster.wait_for_pods(10)
    processes = cluster.web_servers()
    client = next(pid for (machine, pod), pid in processes.items() if machine == "a1" and pod.startswith("daemon"))

    for step in range(OPERATIONS):
        operation, machine = chance.choice(HARMLESS + DISRUPTIVE), chance.choice(cluster.machines)
        seconds = chance.choice([0.3, 1.5, 3, 7])
        what = f"seed {seed}, step {step}: {operation.__name__} of {machine.name}, {seconds} s"
        with Traffic(client, lambda: http_get(resolve("web.default.svc.cluster.local"))) as traffic:
            operation(machine, seconds)
            cluster.wait_for_agent(machine)
            cluster.wait_for_nodes()
            cluster.wait_for_pods(10)
            traffic.wait_for_successes()
        assert cluster.web_servers() == processes, what
        assert operation in DISRUPTIVE or not traffic.failures, f"{what}: {traffic.failures}"
