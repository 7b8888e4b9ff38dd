"""Seeded faults under two PostgreSQL databases on replicated volumes.

After each fault, both must have every acknowledged commit, no replaced server may have acknowledged one, and the
storage must return to three copies by itself. A fault of one machine may stall neither for more than 20 s. Every power cut loses the machine's unsynced writes.

SKIFF_FAULTS is the number of faults, SKIFF_FAULT_SEED selects their order, targets and lengths, and SKIFF_FAULT_KINDS
limits them to some of FAULTS, separated by commas. `pytest -s` shows a line for each.
"""

import contextlib
import functools
import itertools
import os
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness.bench import wait_until, web_pod
from harness.commit_log import Commit, CommitLog, stale_commits
from harness.faulty_machine import FaultyMachine
from harness.storage import Database, StorageCluster, claim
from harness.storage_machine import filled
from storage import half_faults

MIB = 1 << 20
COUNT = int(os.environ.get("SKIFF_FAULTS", 100))
STALL_SECONDS_MAX = 20
LEASE_SECONDS = 5
# Takes memory until the kernel kills it, which must happen long before the loop ends.
MEMORY_HOG = "import time\nheld = [time.sleep(0.05) or b'x' * (4 << 20) for _ in range(512)]"


class Scenario:
    def __init__(self, cluster, logs, seed):
        self.cluster = cluster
        self.logs = logs
        self.random = random.Random(seed)
        self.each_machine = itertools.cycle(cluster.machines)

    def any_database(self):
        return self.random.choice(self.cluster.databases)

    def any_machine(self):
        return self.random.choice(self.cluster.machines)

    def wait_for_commits(self):
        since = time.monotonic()
        for log in self.logs.values():
            log.wait_for_commit(since=since, timeout=75)

    def attach_spare_volume(self):
        """A running volume needs no monitor, but an attach does."""
        volumes = [{"name": "scratch", "persistentVolumeClaim": {"claimName": "spare"}}]
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "spare"}, "spec": web_pod(volumes=volumes)}
        self.cluster.apply(claim("spare", "32Mi"), pod)
        self.cluster.kubectl("wait", "--for=condition=Ready", "pod/spare", f"--timeout={STALL_SECONDS_MAX}s")
        self.cluster.kubectl("delete", "pod", "spare")

    def exclusions(self):
        events = self.cluster.get("/api/v1/events?fieldSelector=reason%3DStorageExcluded")["items"]
        return max((event["lastTimestamp"] for event in events), default=None)

    def recover(self):
        self.wait_for_commits()
        self.cluster.wait_for_nodes()
        self.cluster.wait_for_health(timeout=300)


def write_ballast(database, megabytes):
    rows = f"select repeat(md5(n::text), 32) from generate_series(1, {megabytes * 1000}) n"
    database.query(f"drop table if exists ballast; create table ballast as {rows}")
    database.query("checkpoint")


def power_cut(scenario):
    machine = next(scenario.each_machine)
    machine.power_off()
    scenario.wait_for_commits()
    scenario.cluster.power_on(machine)
    return machine.name


def quick_reboot(scenario):
    """The writer's machine returns before, while or just after its volume moves."""
    machine = scenario.any_database().machine()
    seconds = scenario.random.uniform(0, 7)
    machine.power_off()
    time.sleep(seconds)
    scenario.cluster.power_on(machine)
    return f"{machine.name} for {seconds:.1f} s"


def power_cut_of_all(scenario):
    """Any two machines must be enough to start again."""
    machines = scenario.random.sample(scenario.cluster.machines, 3)
    is_last_late = scenario.random.random() < 0.5
    scenario.cluster.power_off(*machines)

    scenario.cluster.power_on(*machines[:2])
    if is_last_late:
        scenario.wait_for_commits()
    scenario.cluster.power_on(machines[2])
    return f"{machines[2].name} returns late" if is_last_late else "all return at once"


def short_partition(scenario):
    database = scenario.any_database()
    machine = database.machine()
    seconds = scenario.random.uniform(0.5, 7)
    with scenario.logs[database].writing_through(database.connect_locally()):
        with machine.partitioned():
            time.sleep(seconds)
        scenario.wait_for_commits()
    return f"{machine.name} for {seconds:.1f} s"


def long_partition(scenario):
    """A client on the writer's side of the partition keeps writing."""
    database = scenario.any_database()
    machine = database.machine()
    log = scenario.logs[database]
    idle = database.connect_locally()
    with log.writing_through(database.connect_locally()):
        with machine.partitioned():
            log.wait_for_commit(other_than=idle.server)
            log.write_through(idle)
            scenario.wait_for_commits()
        log.wait_for_failure(idle)
    return machine.name


def frozen_machine(scenario):
    """The writer wakes after its volume moved, with a working network and an insert waiting in its socket."""
    database = scenario.any_database()
    machine = database.machine()
    log = scenario.logs[database]
    idle = database.connect_locally()
    with machine.frozen(), machine.partitioned():
        log.wait_for_commit(other_than=idle.server)
        log.write_through(idle)
        scenario.wait_for_commits()
    log.wait_for_failure(idle)
    return machine.name


def fault_during_rebuild(scenario):
    """A machine with current data fails while another is catching up, which leaves one complete copy."""
    cluster = scenario.cluster
    first, second = scenario.random.sample(cluster.machines, 2)
    is_power_cut = scenario.random.random() < 0.5
    seconds = scenario.random.uniform(2, 8)

    first.power_off()
    scenario.wait_for_commits()
    write_ballast(scenario.any_database(), 16)

    # A slow link makes the rebuild last until the second fault.
    first.boot()
    cluster.bench.sh(f"tc qdisc add dev {first.name} root tbf rate 24mbit burst 128k latency 20ms")
    first.start()
    status = cluster.wait_for_health("Rebuilding")

    with contextlib.ExitStack() as fault:
        if is_power_cut:
            second.power_off()
            fault.callback(cluster.power_on, second)
        else:
            fault.enter_context(second.partitioned())
        cluster.bench.sh(f"tc qdisc delete dev {first.name} root")
        time.sleep(seconds)
    return f"{first.name} at {status['rebuiltPercent']}%, {second.name} {'off' if is_power_cut else 'cut off'}"


def full_disk(scenario):
    """The disk under a machine's store, monitor and OSD has no free block. The databases must keep working."""
    machine = scenario.any_machine()
    with machine.disk_full():
        write_ballast(scenario.any_database(), 4)
        time.sleep(scenario.random.uniform(3, 8))
        scenario.wait_for_commits()

    # As systemd would.
    if not machine.is_running():
        machine.start()
    return machine.name


def full_volume(scenario):
    database = scenario.any_database()
    hostname = f"HOSTNAME={database.pod()['metadata']['name']}"
    shells = [Path(f"/proc/{pid}") for pid, words in database.machine().processes().items() if words[:1] == ["sh"]]
    shell = next(shell for shell in shells if hostname in (shell / "environ").read_text().split("\0"))

    with contextlib.closing(database.connect_locally()) as connection, filled(shell / "root/data"):
        with pytest.raises(OSError, match="No space left"):
            connection.query("create table excess as select generate_series(1, 1000000)")
        time.sleep(scenario.random.uniform(1, 3))
    return database.name


def memory_pressure(scenario):
    """The writer's machine, which also runs an OSD, runs out of memory while its volume has dirty pages."""
    database = scenario.any_database()
    machine = database.machine()
    limit = machine.memory_bytes() + scenario.random.randrange(200, 300) * MIB
    with machine.memory_limited(limit):
        hog = machine.spawn("choom", "-n", "1000", "--", sys.executable, "-c", MEMORY_HOG)
        deadline = time.monotonic() + 180
        while hog.poll() is None:
            assert time.monotonic() < deadline, f"{machine.name} hangs under memory pressure"
            write_ballast(database, 8)
        assert hog.returncode in (-9, 137), "the machine did not run out of memory"
        scenario.wait_for_commits()
    return f"{machine.name} with {limit // MIB} MiB"


def busy_cluster(scenario):
    """Bulk writes of both databases queue up on all disks. That is no machine's fault."""
    before = scenario.exclusions()
    with ThreadPoolExecutor() as threads:
        list(threads.map(write_ballast, scenario.cluster.databases, itertools.repeat(48)))
    assert scenario.exclusions() == before
    return "nothing was taken out"


def half_working(fault):
    """The fault lasts until its machine is out and named, and has lost its databases."""

    @functools.wraps(fault)
    def run(scenario):
        cluster = scenario.cluster
        with fault(*scenario.random.sample(cluster.machines, 2), scenario.random) as (suspects, cause):
            witness = next(server for server in cluster.servers if server not in suspects)
            if fault is half_faults.hung_disk_and_agent and turns_out_lost(cluster, suspects[0], witness):
                wait_out_the_lease(scenario)
                return f"{suspects[0].name}, which looked lost"

            name = half_faults.wait_for_exclusion(cluster, suspects, cause)
            if fault is half_faults.wrong_clock:
                scenario.attach_spare_volume()
            else:
                wait_until(f"the databases have left {name}", lambda: name not in nodes_of_pods(cluster, witness), 60)
            scenario.wait_for_commits()
            assert half_faults.excluded(cluster, witness) == [name]
        return f"{' and '.join(machine.name for machine in suspects)}, took out {name}"

    return run


def turns_out_lost(cluster, machine, witness):
    def is_decided():
        return half_faults.excluded(cluster, witness) or half_faults.looks_lost(cluster, machine, witness)

    wait_until(f"{machine.name} is out or lost", is_decided, 60)
    return not half_faults.excluded(cluster, witness)


def hung_disk_that_looks_lost(scenario):
    """The writer's machine has only its monitor left. Its pods stay if it can still renew their leases through Ceph."""
    cluster = scenario.cluster
    machine = scenario.any_database().machine()
    witness = next(server for server in cluster.servers if server is not machine)

    with half_faults.stopped(machine, "ceph-osd"), half_faults.hung_disk_and_agent(machine, None, None):
        turns_out_lost(cluster, machine, witness)
        wait_out_the_lease(scenario)
        has_stayed = machine.name in nodes_of_pods(cluster, witness)
    return f"{machine.name}, whose pods {'stayed' if has_stayed else 'moved'}"


def wait_out_the_lease(scenario):
    """A commit before the lease has expired would prove nothing."""
    time.sleep(LEASE_SECONDS)
    scenario.wait_for_commits()


def nodes_of_pods(cluster, server):
    return {pod["spec"].get("nodeName") for pod in cluster.get("/api/v1/namespaces/default/pods", server)["items"]}


# These are not faults of one machine.
UNBOUNDED = [power_cut_of_all, fault_during_rebuild, full_volume]
FAULTS = [
    *map(half_working, half_faults.FAULTS),
    hung_disk_that_looks_lost,
    busy_cluster,
    *[power_cut] * 3,
    quick_reboot,
    power_cut_of_all,
    short_partition,
    long_partition,
    frozen_machine,
    fault_during_rebuild,
    full_disk,
    full_volume,
    memory_pressure,
]


def schedule(generator):
    """Shuffled rounds of all faults, so that a short run has every kind."""
    kinds = os.environ.get("SKIFF_FAULT_KINDS")
    by_name = {fault.__name__: fault for fault in FAULTS}
    faults = [by_name[kind] for kind in kinds.split(",")] if kinds else FAULTS
    while True:
        yield from generator.sample(faults, len(faults))


@pytest.mark.long
@pytest.mark.alone
@pytest.mark.timeout(600 + 120 * COUNT)
def test_no_acknowledged_commit_is_lost_and_no_stale_writer_is_acknowledged(bench):
    seed = int(os.environ.get("SKIFF_FAULT_SEED", 1))
    cluster = StorageCluster(bench, kind=FaultyMachine)
    for machine in cluster.machines:
        machine.prepare_monitor_clock()
        cluster.wait_for_health()

    # Without a request, a database would get only the CPU time that Ceph leaves over while its machine boots.
    orders = Database(cluster, "orders", prefer="s1", cpu="100m")
    users = Database(cluster, "users", prefer="s2", kind="Deployment", cpu="100m")

    long_stalls = []

    with CommitLog(orders) as orders_log, CommitLog(users) as users_log:
        scenario = Scenario(cluster, {orders: orders_log, users: users_log}, seed)
        for number, fault in enumerate(itertools.islice(schedule(scenario.random), COUNT), 1):
            print(f"{time.strftime('%T')} seed {seed}, {number}/{COUNT} {fault.__name__}: ", end="", flush=True)
            started = time.monotonic()
            target = fault(scenario)
            ended = time.monotonic()

            scenario.recover()
            orders_log.check()
            users_log.check()
            stalls = [orders_log.longest_stall(started), users_log.longest_stall(started)]
            if max(stalls) > STALL_SECONDS_MAX and fault not in UNBOUNDED:
                long_stalls.append((number, fault.__name__, max(stalls)))
            print(
                f"{target}; took {ended - started:.1f} s, healthy {time.monotonic() - ended:.1f} s later; "
                f"stalls {stalls[0]:.1f} and {stalls[1]:.1f} s; "
                f"{len(orders_log.commits) + len(users_log.commits)} commits verified",
                flush=True,
            )

    # Verify what Ceph has stored, not what the page cache holds.
    cluster.power_off(*cluster.machines)
    cluster.power_on(*cluster.machines)
    for database, log in scenario.logs.items():
        log.check()
        database.check_integrity()
    assert not long_stalls


def test_only_a_commit_sent_after_the_successors_first_is_stale():
    before = Commit(1, "old", sent=0, acknowledged=1)
    delayed = Commit(2, "old", sent=2, acknowledged=9)
    successor = Commit(3, "new", sent=5, acknowledged=6)
    stale = Commit(4, "old", sent=7, acknowledged=8)
    assert stale_commits([before, successor, stale, delayed]) == [stale]
