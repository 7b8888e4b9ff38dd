"""The trash of replicated volumes, and the repair of their file systems."""

import fcntl
import json
import mmap
import os
import signal
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.bench import wait_until
from harness.storage import StorageCluster, claim, daemons, trashed
from harness.storage_writer import Writer, events, wait_for_file, writer_with_file
from harness.volumes import listed, rejected

pytestmark = pytest.mark.long

EXT4_IOC_SHUTDOWN = 0x8004587D
WITHOUT_LOG_FLUSH = 2
OPEN_IMAGE = """import rados, rbd, struct, sys
ceph = rados.Rados(conffile="")
ceph.connect()
pool = ceph.open_ioctx("volumes")
with rbd.Image(pool, sys.argv[1]) as image:
    bitmap, _, inodes = (4096 * block for block in struct.unpack("<III", image.read(4096, 12)))
    """
WRONG_BITMAP = 'image.write(b"U", bitmap + 1900)'
# The inode of the journal is the eighth. The kernel cannot mount without it.
WRONG_JOURNAL = "image.write(bytes(256), inodes + 7 * 256)"
WRONG_ROOT = "image.write(bytes(256), inodes + 256)"
# The last bytes of each table file of RocksDB.
TABLE_MAGIC = struct.pack("<Q", 0x88E241B785F4CFF7)
HALF_RENAMED = 'pool.write_full("rbd_id." + sys.argv[2], pool.read("rbd_id." + sys.argv[1]))'


@pytest.fixture(scope="module")
def running(module_bench):
    return StorageCluster(module_bench, servers=1, agents=2)


@pytest.fixture
def cluster(running):
    yield running
    running.kubectl("delete", "statefulsets,pvc,events", "--all")
    wait_until("the volumes are deleted", lambda: not running.get("/api/v1/persistentvolumes")["items"])
    wait_until("their space is free", lambda: running.status()["reservedBytes"] == 0)


def damage(cluster, writer, statement):
    """Returns the image."""
    image = cluster.get(f"/api/v1/namespaces/default/persistentvolumeclaims/{writer.name}")["spec"]["volumeName"]
    cluster.kubectl("scale", f"statefulset/{writer.name}", "--replicas=0")
    wait_until("it is detached", lambda: not cluster.kubectl("get", "pods,volumeattachments", "-o", "name").stdout)
    cluster.ceph("python3", "-c", OPEN_IMAGE + statement, image)
    cluster.kubectl("scale", f"statefulset/{writer.name}", "--replicas=1")
    return image


def wait_for_problem(cluster, text):
    def is_listed():
        status = cluster.skiff("status", "-o", "json", check=False).stdout
        if text not in status:
            raise OSError(status)
        return True

    wait_until(f"the status has {text!r}", is_listed, pause=1)


def test_undeletes_of_one_copy_at_once_leave_one_claim(cluster):
    writer_with_file(cluster, "contested").delete()
    trashed(cluster, "contested")

    def undelete(name):
        return cluster.skiff("volume", "undelete", "contested", "--name", name, check=False).returncode == 0 and name

    with ThreadPoolExecutor() as threads:
        (winner,) = filter(None, threads.map(undelete, ["one", "two", "three"]))

    expected = [f"persistentvolumeclaim/{winner}"]
    wait_until("one claim remains", lambda: cluster.kubectl("get", "pvc", "-o", "name").stdout.split() == expected)


def test_a_deleted_claim_comes_back_with_its_data(cluster):
    writer_with_file(cluster, "first").delete()
    (entry,) = trashed(cluster, "first")
    assert (entry["reason"], entry["node"]) == ("deleted", None)
    assert "(replicated)" in cluster.skiff("volume", "ls", "--trash").stdout
    assert json.loads(cluster.skiff("volume", "ls", "--trash", "-n", "other", "-o", "json").stdout) == []
    assert "no such copy" in rejected(cluster, "volume", "undelete", "other/first")
    assert "not found" in rejected(cluster, "volume", "undelete", "first", "--name=gone/first")

    images = f"skiff-trash-{entry['id']}", f"undeleted-{entry['id']}"
    cluster.ceph("python3", "-c", OPEN_IMAGE + HALF_RENAMED, *images)
    assert cluster.skiff("volume", "undelete", "first").stdout == "restored default/first in replicated storage\n"
    assert not listed(cluster, "first", "--trash")
    restored = Writer(cluster, "first")
    assert wait_for_file(restored) == "first"

    restored.delete()
    assert trashed(cluster, "first")[0]["id"] != entry["id"]


def test_the_trash_yields_its_space_to_new_volumes(cluster):
    size = f"{(cluster.status()['capacityBytes'] >> 20) - 100}Mi"
    writer_with_file(cluster, "old", size=size).delete()
    trashed(cluster, "old")
    writer_with_file(cluster, "new", size=size).delete()
    trashed(cluster, "new")
    assert not listed(cluster, "old", "--trash")

    cluster.skiff("volume", "undelete", "new")
    assert wait_for_file(Writer(cluster, "new", size=size)) == "new"
    cluster.apply(claim("large", size))
    wait_until("the pool is full", lambda: "it needs" in events(cluster, "ProvisioningFailed", "large"))


def test_a_clone_outlives_its_parent_in_the_trash(cluster):
    parent = writer_with_file(cluster, "parent")
    clone = Writer(cluster, "clone", dataSource={"kind": "PersistentVolumeClaim", "name": "parent"})
    parent.delete()
    trashed(cluster, "parent")
    assert cluster.status()["reservedBytes"] == 3 * (64 << 20)

    cluster.skiff("volume", "undelete", "parent", "--name=again")
    assert wait_for_file(Writer(cluster, "again")) == wait_for_file(clone) == "parent"


def test_a_volume_that_turns_read_only_is_repaired_after_a_copy(cluster):
    writer = writer_with_file(cluster, "bitmap")
    damage(cluster, writer, WRONG_BITMAP)

    wait_until("the pod restarts", lambda: "read-only" in writer.events("VolumeLost"))
    wait_for_problem(cluster, "the file system of default/bitmap")
    assert wait_for_file(writer) == "bitmap"

    (copy,) = trashed(cluster, "bitmap")
    assert copy["reason"] == "before repair"
    cluster.skiff("volume", "undelete", "bitmap", "--id", copy["id"], "--name=former")
    assert wait_for_file(Writer(cluster, "former")) == "bitmap"


def test_a_volume_whose_client_is_slow_to_exit_needs_no_repair(cluster):
    """The watchdog of a client ends its FUSE connection, and then kills it."""
    writer = writer_with_file(cluster, "aborted")
    (client,) = daemons(cluster, "qemu-storage-daemon")

    os.kill(client, signal.SIGSTOP)
    cluster[writer.pod()["spec"]["nodeName"]].abort_fuse_connections()

    assert "no longer attached" in wait_until("the pod restarts", lambda: writer.events("VolumeLost"))
    assert wait_for_file(writer) == "aborted"
    assert not listed(cluster, "aborted", "--trash")


def test_a_client_that_hangs_is_restarted(cluster):
    writer = writer_with_file(cluster, "hung")
    (client,) = daemons(cluster, "qemu-storage-daemon")

    os.kill(client, signal.SIGSTOP)

    assert "no longer attached" in wait_until("the pod restarts", lambda: writer.events("VolumeLost"), 180, 1)
    assert wait_for_file(writer) == "hung"
    assert client not in daemons(cluster, "qemu-storage-daemon")
    cluster.wait_for_health()


def test_an_osd_with_damaged_metadata_is_named_and_rebuilt(cluster):
    writer = writer_with_file(cluster, "metadata")
    machine = cluster["a2"]
    (osd,) = (pid for pid, words in machine.processes().items() if words[:1] == ["ceph-osd"])
    (block,) = machine.data_dir.glob("agent/storage/daemons/*/block")
    cluster.ceph("ceph", "tell", f"osd.{(block.parent / 'whoami').read_text().strip()}", "compact")

    os.kill(osd, signal.SIGSTOP)
    with open(block, "r+b") as file, mmap.mmap(file.fileno(), 0) as disk:
        while (offset := disk.find(TABLE_MAGIC, disk.tell())) >= 0:
            disk.seek(offset)
            disk.write(bytes(len(TABLE_MAGIC)))
    os.kill(osd, signal.SIGKILL)

    def advice():
        return next((problem for problem in cluster.status()["problems"] if "OSD is damaged" in problem), None)

    command = wait_until("the damage is named", advice, 240, 2).split("`")[1]
    assert command == "skiff storage add a2 --replace a2"
    assert wait_for_file(writer) == "metadata"

    cluster.skiff(*command.split()[1:], timeout=300)
    cluster.wait_for_health()
    wait_until("the problem has ended", lambda: not advice())


def test_ceph_defers_no_write_of_a_volume(cluster):
    """The replay of one after a power cut can overwrite the OSD's database."""
    writer = writer_with_file(cluster, "direct")
    # A replaced OSD's number is gone.
    osd = cluster.ceph("ceph", "osd", "ls").split()[0]

    def deferred():
        counters = json.loads(cluster.ceph("ceph", "tell", f"osd.{osd}", "perf", "dump", "bluestore"))
        return counters["bluestore"]["issued_deferred_writes"]

    def defers_none():
        before = deferred()
        writer.sh("for n in 1 2 3 4 5; do date >>/scratch/small; sync /scratch/small; done")
        return deferred() == before

    # Each new map defers a write of the OSD's superblock, whose block is never freed.
    wait_until("synced writes leave the counter unchanged", defers_none)


def test_a_node_whose_client_pod_hangs_is_named(cluster):
    machine = cluster["a2"]
    (bridge,) = (pid for pid, words in machine.processes().items() if "/var/lib/ceph/bin/bridge.py" in words)
    os.kill(bridge, signal.SIGSTOP)

    status = cluster.wait_for_health("Degraded")
    assert "node a2 cannot attach volumes" in status["summary"]

    (advice,) = (problem for problem in status["problems"] if "ceph-client-a2" in problem)
    machine.run(*advice.split("`")[1].split())
    cluster.wait_for_health()


def test_a_file_system_that_keeps_failing_causes_no_restart_loop(cluster):
    writer = writer_with_file(cluster, "failing")

    for restarts_left in 3, 2, 1, 0:
        before = writer.processes()
        (pid,) = before.values()
        root = os.open(f"/proc/{pid}/root/scratch", os.O_DIRECTORY)
        device = os.fstat(root).st_dev
        assert os.path.realpath(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").split("/")[-1][:3] in (
            "loo",
            "rbd",
        )
        fcntl.ioctl(root, EXT4_IOC_SHUTDOWN, struct.pack("I", WITHOUT_LOG_FLUSH))
        os.close(root)

        if restarts_left:
            wait_until("the pod restarts", lambda before=before: writer.processes() not in ({}, before), 150)
            assert wait_for_file(writer) == "failing"

    wait_for_problem(cluster, "repairs have not helped")
    assert writer.processes() == before
    assert len(trashed(cluster, "failing")) == 3


def test_damage_beyond_a_safe_repair_waits_for_permission(cluster):
    writer = writer_with_file(cluster, "journal")
    damage(cluster, writer, WRONG_JOURNAL)
    assert wait_for_file(writer) == "journal"
    writer.delete()

    writer = writer_with_file(cluster, "root")
    image = damage(cluster, writer, WRONG_ROOT)
    message = wait_until(
        "the pod has the reason", lambda: "is damaged" in (text := writer.events("FailedMount")) and text
    )
    wait_for_problem(cluster, "default/root is damaged")
    cluster.delete_statefulset_pod("root-0")
    cluster.kubectl("delete", "events", "--all")
    wait_until("the next pod fails too", lambda: "is damaged" in writer.events("FailedMount"))
    assert len(trashed(cluster, "root")) == 1

    command = message.split("`")[1].split()
    assert f"volumes/{image}" in command
    cluster.kubectl(*command[1:])
    wait_until("the volume works", lambda: writer.sh("date >/scratch/new; sync /scratch/new; echo done"), 150)
    assert len(trashed(cluster, "root")) == 2


def test_the_trash_expires_and_does_not_hold_up_disable(running):
    """The last test of the file's cluster."""
    writer_with_file(running, "expiring").delete()
    trashed(running, "expiring")

    def restart(*flags):
        for machine, arguments in original.items():
            machine.stop()
            machine.start(*arguments, *flags)
        running.wait_for_nodes()
        running.wait_for_health()

    original = {machine: machine.arguments for machine in running.machines}
    restart("--volume-trash-retention=1s")
    wait_until("no image is left", lambda: not running.ceph("rbd", "ls", "volumes"), 120)

    restart()
    writer_with_file(running, "last").delete()
    trashed(running, "last")
    wait_until("its volume is deleted", lambda: not running.get("/api/v1/persistentvolumes")["items"])
    running.skiff("storage", "disable", "--yes")
