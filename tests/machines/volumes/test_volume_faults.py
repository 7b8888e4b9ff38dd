"""PostgreSQL under pgbench is moved again and again, while a process or a machine dies in each phase.

SKIFF_MOVE_SEED varies the order and the moments. The machines share a page cache, so a power cut loses no write.
"""

import itertools
import json
import os
import random
import signal
import time

import pytest

from harness import postgres
from harness.bench import BINARY, Cluster, wait_until, workload
from harness.pgbench import PORT, kill_client, pgbench, run_tool
from harness.volumes import claim, running_on

pytestmark = [pytest.mark.long, pytest.mark.alone]

PHASES = ["Copying", "Stopping", "Switched"]
# The victim, and whether it loses power or only its process.
FAULTS = [("client", False), *itertools.product(["leader", "source", "target"], [False, True])]


def volume_state(cluster):
    """The volume's node, and its move or an empty one."""
    (volume,) = cluster.get("/api/v1/persistentvolumes")["items"]
    move = json.loads(volume["metadata"]["annotations"].get("skiff.dev/move", "{}"))
    return volume["spec"]["csi"]["volumeAttributes"]["node"], move


def move_with_fault(cluster, generator, phase, role, is_power_cut):
    source, earlier = volume_state(cluster)
    target = {"a1": "a2", "a2": "a1"}[source]
    leader = cluster.get("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/skiff-leader")
    machines = {"client": "s1", "leader": leader["spec"]["holderIdentity"], "source": source, "target": target}
    victim = cluster[machines[role]]
    delay = generator.random() * {"Copying": 1, "Stopping": 1.5, "Switched": 0}[phase]

    client = cluster["s1"].spawn(BINARY, "volume", "move", "db", "--to", target)
    deadline = time.monotonic() + 120
    # Some phases are shorter than the interval of wait_until.
    while (state := volume_state(cluster))[0] == source and (state[1] == earlier or state[1]["phase"] != phase):
        assert time.monotonic() < deadline and client.poll() is None, state
        time.sleep(0.01)
    time.sleep(delay)
    hit = volume_state(cluster)[1].get("phase", "the end")

    if role == "client":
        kill_client(client)
    elif is_power_cut:
        victim.power_off()
        victim.boot().start()
    else:
        victim.restart(signal.SIGKILL)

    wait_until("the move ends", lambda: volume_state(cluster)[1].get("phase") in (None, "Failed"), 180)
    client.wait(180)
    node, move = volume_state(cluster)
    print(role, "power cut" if is_power_cut else "killed", "in", hit, "->", move.get("error", "moved"), flush=True)
    return node, node == target


def test_no_commit_is_lost(bench):
    generator = random.Random(int(os.environ.get("SKIFF_MOVE_SEED", "1")))
    cluster = Cluster(bench, servers=3, agent_flags=["--volume-trash-retention", "0"])
    cluster["s1"].skiff("image", "import", postgres.build_image(bench.dir))
    cluster.kubectl("cordon", "s1", "s2", "s3")
    pod = postgres.pod({"persistentVolumeClaim": {"claimName": "db"}})
    cluster.apply(claim("db"), workload("StatefulSet", "db", pod))
    cluster.kubectl("create", "service", "nodeport", "db", "--tcp", "5432", "--node-port", PORT)
    wait_until("pgbench has its tables", lambda: run_tool(cluster, "pgbench", "--initialize"), 180)

    rounds = list(itertools.product(PHASES, FAULTS))
    generator.shuffle(rounds)
    outcomes = []
    with postgres.Writer(cluster.servers, PORT) as writer, pgbench(cluster):
        for phase, fault in rounds:
            node, has_moved = move_with_fault(cluster, generator, phase, *fault)
            outcomes.append(has_moved)
            running_on(cluster, "db", node)
            cluster.wait_for_nodes()
            for agent in cluster.agents:
                cluster.wait_for_agent(agent)

            holders = [agent.name for agent in cluster.agents if list(agent.data_dir.glob("agent/volumes/pvc-*"))]
            assert holders == [node]
            assert wait_until("the database responds", writer.audit) == {"lost": [], "second writers": []}

            commits = sum(log.read_text().count("\n") for log in bench.dir.glob("commits.*"))
            stored = wait_until("it counts", lambda: writer.query("select count(*) from pgbench_history"))
            assert int(stored) >= commits
            wait_until("s1 routes to the database", lambda: run_tool(cluster, "pg_isready"))
            run_tool(cluster, "pg_amcheck", "--install-missing", "--heapallindexed", "postgres")

    print(f"{sum(outcomes)} of {len(outcomes)} moved; {commits} commits, {len(writer.acknowledged)} numbered inserts")
    assert any(outcomes) and commits
