"""Ceph's manager, the repair of damaged copies, growth over a year, and the upgrade of a cluster without a manager."""

import json
import os
import signal
import time
from pathlib import Path

import pytest

from harness.bench import BINARY, run, wait_until
from harness.commit_log import CommitLog
from harness.storage import CEPH_IMAGE, Database, StorageCluster, ceph_archive, daemons, small_cluster
from harness.storage_machine import StorageMachine
from harness.storage_writer import Writer
from harness.tools import require_variable
from harness.volume_backups import take

pytestmark = pytest.mark.long

BACKUPS, ATTACHES = map(int, os.environ.get("SKIFF_YEAR", "10000,2000").split(","))
MIB = 1 << 20
# An OSD's caches fill during the first 17 or so.
WRITE_ROUNDS = 30
ROW = b"PRECIOUS-ROW-16\n"
INSTALLED = "/var/lib/bin/skiff"
# Twelve objects in one placement group. By default, Ceph repairs no group with more than five damaged ones.
FILL_ONE_GROUP = f"""import rados
with rados.Rados(conffile="/etc/ceph/ceph.conf") as ceph, ceph.open_ioctx("volumes") as pool:
    pool.set_locator_key("one group")
    for number in range(12):
        pool.write_full(f"rows-{{number}}", {ROW} * 131072)
"""
# Makes the deep scrub of every placement group due, but not overdue.
SCHEDULE_SCRUBS = """import json, rados
with rados.Rados(conffile="/etc/ceph/ceph.conf") as ceph:
    for group in (f"1.{number:x}" for number in range(32)):
        assert ceph.pg_command(group, json.dumps({"prefix": "deep_scrub", "pgid": group, "time": 2 * 86400}), b"")[0] == 0
"""
# Makes each scheduled removal of a blocklist entry due, and prints their number.
SKIP_AN_HOUR = """import rados
addresses = set()
with rados.Rados(conffile="/etc/ceph/ceph.conf") as ceph, ceph.open_ioctx("volumes") as pool:
    for name in [found.key for found in pool.list_objects() if found.key.startswith("skiff.expiring.")]:
        with rados.ReadOpCtx() as reading, rados.WriteOpCtx() as writing:
            entries, _ = pool.get_omap_vals(reading, "", "", 100)
            pool.operate_read_op(reading, name)
            for address in [key.split()[1] for key, _ in entries]:
                addresses.add(address)
                pool.set_omap(writing, (f"0 {address}",), (b"",))
            pool.operate_write_op(writing, name)
print(len(addresses))
"""


def ceph_json(cluster, *command):
    return json.loads(cluster.ceph("ceph", *command, "--format=json"))


def active_manager(cluster):
    """The name of the machine whose manager is active, once it is available."""

    def find():
        found = ceph_json(cluster, "mgr", "dump")
        address = found["available"] and found["active_addr"].split(":")[0]
        return next((machine.name for machine in cluster.machines if machine.address == address), None)

    return wait_until("a manager is available", find, 120)


def damage(machine):
    """Changes a byte of each mebibyte of ROWs in a machine's copy."""
    (path,) = machine.data_dir.glob("agent/storage/daemons/*/block")
    with open(path, "r+b", buffering=0) as disk:
        offsets = range(0, path.stat().st_size, MIB)
        hits = [offset for offset in offsets if os.pread(disk.fileno(), 4096, offset).count(ROW) > 250]
        for offset in hits:
            os.pwrite(disk.fileno(), b"X", offset)
        os.fsync(disk.fileno())
    assert hits


def deep_scrub(cluster, start):
    """Calls `start`, and waits until every placement group has had a deep scrub since, and is clean."""

    def groups():
        return ceph_json(cluster, "pg", "ls")["pg_stats"]

    def is_done(group):
        return group["last_deep_scrub_stamp"] > since and group["state"] == "active+clean"

    since = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(time.time() + 1))
    wait_until("the next second begins", lambda: time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime()) >= since)
    start()
    wait_until("all groups are scrubbed", lambda: all(map(is_done, groups())), 400)


def check_damaged_copies_are_repaired(cluster):
    writer = Writer(cluster, "rows")
    digest = writer.sh(
        f"yes {ROW.decode().strip()} | head -c 16000000 >/scratch/rows; sync /scratch/rows; md5sum /scratch/rows"
    )
    cluster.ceph("python3", "-c", FILL_ONE_GROUP)

    def read_errors():
        return ceph_json(cluster, "tell", f"osd.{osd}", "perf", "dump", "bluestore")["bluestore"]["read_eio"]

    (osd,) = (path.read_text().strip() for path in cluster["a2"].data_dir.glob("agent/storage/daemons/*/whoami"))

    # A periodic scrub repairs by itself, before its deadline and however busy the machine is.
    damage(cluster["a2"])
    cluster.ceph("ceph", "osd", "pool", "set", "volumes", "deep_scrub_interval", "86400")
    deep_scrub(cluster, lambda: cluster.ceph("python3", "-c", SCHEDULE_SCRUBS))
    (problem,) = cluster.wait_for_health()["problems"]
    assert "the disk of node a2 keeps losing data" in problem

    # One that an operator requests only reports, so Skiff has to start the repair.
    damage(cluster["a2"])

    def request_scrubs():
        cluster.ceph("ceph", "osd", "deep-scrub", "all")

    def report():
        request_scrubs()
        status = cluster.wait_for_health("Degraded")
        assert (status["summary"], status["copies"]) == ("Volumes work, but a copy on node a2 is damaged.", 2)

    deep_scrub(cluster, report)
    cluster.wait_for_health()

    errors = read_errors()
    deep_scrub(cluster, request_scrubs)
    assert read_errors() == errors
    assert writer.sh("md5sum /scratch/rows") == digest


def check_manager_moves(cluster):
    first = active_manager(cluster)
    assert len(daemons(cluster, "ceph-mgr")) == 3
    assert ceph_json(cluster, "health")["status"] != "HEALTH_ERR"

    (hung,) = (pid for pid, words in cluster[first].processes().items() if words[:1] == ["ceph-mgr"])
    os.kill(int(hung), signal.SIGSTOP)
    wait_until("a standby replaces the hung manager", lambda: active_manager(cluster) != first, 120)
    os.kill(int(hung), signal.SIGCONT)
    wait_until("it stands by", lambda: len(ceph_json(cluster, "mgr", "dump")["standbys"]) == 2)

    def active_on_agent():
        name = active_manager(cluster)
        return name if name != "s1" else cluster.ceph("ceph", "mgr", "fail") and None

    lost = wait_until("the manager is not on the only server", active_on_agent, 120)
    cluster.power_off(cluster[lost])
    wait_until("a standby replaces the lost manager", lambda: active_manager(cluster) != lost, 120)


def test_copies_are_repaired_and_the_manager_moves(bench):
    cluster = small_cluster(bench, size="2Gi")
    check_damaged_copies_are_repaired(cluster)
    check_manager_moves(cluster)


def memory_bytes(cluster, program):
    """The anonymous memory of the largest process with this word in its command."""
    processes = (item for machine in cluster.machines for item in machine.processes().items())
    statuses = [Path(f"/proc/{pid}/status").read_text() for pid, words in processes if program in words[:3]]
    return max(int(status.split("RssAnon:")[1].split()[0]) << 10 for status in statuses)


def store_bytes(machine):
    """The size of a monitor's store. While a compaction runs, it has both the old and the new files."""

    def size():
        return sum(file.stat().st_size for file in machine.data_dir.glob("agent/storage/daemons/*/store.db/*.sst"))

    def settled_size():
        before = size()
        time.sleep(1)
        return size() == before and before

    return wait_until(f"the store on {machine.name} has stopped changing", settled_size)


def measure_at_rest(cluster):
    """Waits until Ceph has pruned what it should, and returns the sizes that must stay flat."""

    def is_pruned():
        report = ceph_json(cluster, "report")
        osd_map = report["osdmap"]
        return (
            # Ceph keeps 500 maps, and deletes 250 or more at a time.
            report["osdmap_last_committed"] - report["osdmap_first_committed"] < 800
            and not any(pool["snaps"] for pool in osd_map["removed_snaps_queue"])
            and not any(address.startswith("192.0.2.1:") for address in osd_map["blocklist"])
        )

    def status_seconds():
        started = time.monotonic()
        assert cluster.status()["health"] == "Healthy"
        return time.monotonic() - started

    wait_until("maps, snapshots and the blocklist are pruned", is_pruned, 600)
    cluster.ceph("ceph", "tell", "mon.*", "compact")
    programs = ["ceph-mon", "ceph-mgr", "ceph-osd", "/var/lib/ceph/bin/bridge.py"]

    return {
        "store": max(map(store_bytes, cluster.machines)),
        "map": len(cluster.ceph("ceph", "osd", "dump", "--format=json")),
        "query": len(cluster.ceph("ceph", "pg", "1.0", "query")),
        "objects": ceph_json(cluster, "df")["pools"][0]["stats"]["objects"],
        "status": min(status_seconds() for _ in range(10)),
        **{Path(program).name: memory_bytes(cluster, program) for program in programs},
    }


def check_real_backups_leave_nothing(cluster):
    """Ties the calls of year_of_calls.py to those of the agent."""
    Writer(cluster, "real")
    take(cluster["s1"])
    take(cluster["s1"])

    def fenced():
        entries = ceph_json(cluster, "osd", "dump")["blocklist"]
        return {address for address, expiry in entries.items() if expiry > str(time.gmtime().tm_year + 10)}

    wait_until("the clones are deleted", lambda: len(cluster.ceph("rbd", "ls", "volumes").split()) == 1)
    assert len(fenced()) == 2
    wait_until("the clones' clients are to expire", lambda: cluster.ceph("python3", "-c", SKIP_AN_HOUR) == "2\n")

    # Any backup makes the agent collect its garbage.
    before = fenced()
    take(cluster["s1"])
    wait_until("they leave the blocklist", lambda: not before & fenced())
    cluster.kubectl("scale", "statefulset/real", "--replicas=0")


@pytest.mark.timeout(3 * 3600)
def test_an_accelerated_year_leaves_everything_flat(bench):
    cluster = small_cluster(bench, size="2Gi")
    check_real_backups_leave_nothing(cluster)
    # The monitors learn from these reports which maps they may delete. The default is five minutes.
    cluster.ceph("ceph", "tell", "osd.*", "config", "set", "osd_beacon_report_interval", "5")

    script = Path(__file__).with_name("year_of_calls.py").read_text()
    quarters = []
    for _ in range(4):
        started = time.monotonic()
        cluster.ceph("python3", "-c", script, str(BACKUPS // 4), str(ATTACHES // 4), timeout=3600)
        seconds = time.monotonic() - started
        quarters.append(measure_at_rest(cluster))
        print(f"after {seconds:.0f} s: {quarters[-1]}", flush=True)

    # Caches and logs fill during the first half.
    half, year = quarters[1], quarters[3]
    allowances = {"store": 8 * MIB, "map": 1024, "query": 2048, "objects": 0, "status": 2 * half["status"]}
    grown = {name: size for name, size in year.items() if size > half[name] + allowances.get(name, 48 * MIB)}
    assert not grown, quarters


@pytest.mark.timeout(2 * 3600)
def test_an_osds_memory_levels_off(bench):
    """Scattered writes fill the caches and logs sooner than a year of backups. One copy takes a third of the CPU time."""
    cluster = small_cluster(bench)
    cluster.ceph("ceph", "osd", "crush", "rule", "create-replicated", "one", "node-s1", "osd")
    cluster.ceph("ceph", "osd", "pool", "create", "one", "32", "32", "replicated", "one")
    # Ceph frees no snapshot in a pool that lacks copies, and each one that it keeps takes memory.
    cluster.ceph("ceph", "config", "set", "mon", "mon_allow_pool_size_one", "true")
    cluster.ceph("ceph", "osd", "pool", "set", "one", "size", "1", "--yes-i-really-mean-it")
    cluster.ceph("rbd", "create", "--size=1G", "--image-feature=layering", "one/image")
    [osd] = ceph_json(cluster, "osd", "ls-tree", "node-s1")

    sizes = []
    scattered = ["rbd", "bench", "one/image", "--io-size=4K", "--io-pattern=rand", "--io-threads=64"]
    for _ in range(WRITE_ROUNDS):
        cluster.ceph("rbd", "snap", "create", "one/image@round")
        cluster.ceph(*scattered, "--io-type=write", "--io-total=160M", timeout=900)
        cluster.ceph(*scattered, "--io-type=read", "--io-total=40M", timeout=900)
        cluster.ceph("rbd", "snap", "rm", "one/image@round")

        sizes.append(memory_bytes(cluster, "ceph-osd"))
        pools = ceph_json(cluster, "tell", f"osd.{osd}", "dump_mempools")["mempool"]["by_pool"]
        large = {name: pool["bytes"] // MIB for name, pool in pools.items() if pool["bytes"] > MIB}
        print(f"{sizes[-1] // MIB} MiB, of which {large}", flush=True)

    # Its pod requests 640 MiB.
    assert max(sizes) < 640 * MIB, sizes
    assert sizes[-1] < max(sizes[: -WRITE_ROUNDS // 3]) + 16 * MIB, sizes


class InstalledMachine(StorageMachine):
    """It has its own link to the bench's file `old`, which `skiff upgrade` can replace."""

    def boot(self):
        super().boot()
        (self.var_lib / "bin").mkdir()
        os.link(self.bench.dir / "old", self.var_lib / "bin/skiff")
        return self


def test_a_cluster_of_release_0_3_upgrades_under_load_and_gets_a_manager(bench):
    old = require_variable("SKIFF_RELEASE_0_3")
    run("cp", old, bench.dir / "old")
    run("strip", "-o", bench.dir / "new", BINARY)

    # Both archives name their image CEPH_IMAGE.
    cluster = StorageCluster(bench, enable=False, kind=InstalledMachine, binary=INSTALLED)
    cluster.skiff("build", "--push", "-t", "ceph:next", "-", input=f"FROM {CEPH_IMAGE}\nLABEL version=next\n")
    cluster.skiff("image", "import", ceph_archive(old))
    cluster.wait_until_upgradable()
    cluster.enable("2Gi")
    database = Database(cluster, prefer="s2")

    def identity():
        return database.pod()["metadata"]["uid"], database.query("select pg_postmaster_start_time()")

    before = identity()
    ceph = daemons(cluster, "ceph-mon", "ceph-osd", "qemu-storage-daemon")
    with CommitLog(database) as log:
        log.wait_for_commit()
        upgrade = ["upgrade", "--kubeconfig", cluster.kubeconfig, "--binary", bench.dir / "new", "--min-ready=1"]
        bench.run(BINARY, *upgrade, timeout=600)
        log.wait_for_commit()

        wait_until("the status has advice", lambda: "skiff storage update" in cluster.skiff("storage", "status").stdout)
        assert cluster.wait_for_health()["problems"] == []
        assert "ceph-mgr" not in cluster.kubectl("get", "pods", "-n", "kube-system").stdout
        assert daemons(cluster, "ceph-mon", "ceph-osd", "qemu-storage-daemon") == ceph
        assert identity() == before

        updated = cluster.skiff("storage", "update", "--image=ceph:next", "--timeout=8m", timeout=500).stdout
        assert updated.startswith("Healthy") and "manager" not in updated
        active_manager(cluster)
        cluster.ceph("ceph", "pg", "repair", "1.0")
        log.wait_for_commit()
        log.check()

    assert identity() == before
    database.check_integrity()
