"""PostgreSQL under pgbench is backed up and restored again and again, while a process or a machine dies in both.

SKIFF_BACKUP_SEED varies the victims and the moments. The machines share a page cache, so a power cut loses no write.
"""

import os
import random
import re
import signal
import time

import pytest

from harness import postgres
from harness.bench import BINARY, Cluster, wait_until, workload
from harness.pgbench import PORT, kill_client, pgbench, run_tool
from harness.volumes import claim

pytestmark = pytest.mark.long

ROUNDS = 20
FAULTS = [("client", False), ("s1", False), ("s1", True), ("a1", False), ("a1", True)]
# Each transaction adds the same amount to all of these.
SUMS = """select sum(abalance) from pgbench_accounts union select sum(bbalance) from pgbench_branches
union select sum(tbalance) from pgbench_tellers union select coalesce(sum(delta), 0) from pgbench_history"""


def query(cluster, sql):
    return wait_until("the database responds", lambda: run_tool(cluster, "psql", "-Atc", sql), 120).stdout.split()


def check_database(cluster):
    """Returns the numbers of the rounds that the database has."""
    assert len(query(cluster, SUMS)) == 1
    run_tool(cluster, "pg_amcheck", "--install-missing", "--heapallindexed", "postgres")
    return list(map(int, query(cluster, "select distinct n from rounds order by n")))


def interrupt(cluster, generator, seconds, *command):
    """Runs a command, with a fault within `seconds`. Returns whether it was still running then."""
    victim, is_power_cut = generator.choice(FAULTS)
    client = cluster["s1"].spawn(BINARY, "backup", *command)
    time.sleep(generator.random() * seconds)
    is_hit = client.poll() is None

    if victim == "client":
        kill_client(client)
    elif is_power_cut:
        cluster[victim].power_off()
        cluster[victim].boot().start()
    else:
        cluster[victim].restart(signal.SIGKILL)

    print(command[0], victim, "power cut" if is_power_cut else "killed", is_hit, "->", client.wait(180), flush=True)
    cluster.wait_for_agent(cluster["a1"])
    cluster.wait_for_nodes()
    return is_hit


def timed(server, *command):
    started = time.monotonic()
    result = server.skiff("backup", *command)
    assert "not consistent" not in result.stderr
    return result.stdout, time.monotonic() - started


def test_every_restore_is_a_sound_database(bench):
    generator = random.Random(int(os.environ.get("SKIFF_BACKUP_SEED", "1")))
    flags = ["--backup-incremental", "--backup-interval=0", "--backup-retention=2"]
    cluster = Cluster(bench, agents=1, server_flags=flags, agent_flags=["--volume-trash-retention", "0"])
    s1 = cluster["s1"]
    s1.skiff("image", "import", postgres.build_image(bench.dir))
    cluster.kubectl("cordon", "s1")
    pod = postgres.pod({"persistentVolumeClaim": {"claimName": "db"}})
    cluster.apply(claim("db"), workload("StatefulSet", "db", pod, {"skiff.dev/backup-pause": "30s"}))
    cluster.kubectl("create", "service", "nodeport", "db", "--tcp", "5432", "--node-port", PORT)
    wait_until("pgbench has its tables", lambda: run_tool(cluster, "pgbench", "--initialize"), 180)
    query(cluster, "create table if not exists rounds (n int)")

    hits = 0
    backup_seconds = restore_seconds = 1
    with pgbench(cluster):
        for number in range(ROUNDS):
            hits += interrupt(cluster, generator, backup_seconds, "create")
            query(cluster, f"insert into rounds values ({number})")
            output, backup_seconds = timed(s1, "create")
            saved = list(range(number + 1))
            query(cluster, "insert into rounds values (-1)")

            restore = ["restore", re.search(r"wrote (\S+)", output)[1], "--volume", "default/db"]
            hits += interrupt(cluster, generator, restore_seconds, *restore)
            _, restore_seconds = timed(s1, *restore)
            assert check_database(cluster) == saved

    (commits,) = query(cluster, "select count(*) from pgbench_history")
    print(f"{hits} of {2 * ROUNDS} faults hit a running command; {commits} transactions")
    assert hits and int(commits)
