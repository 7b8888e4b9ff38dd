"""Enabling, updating and disabling replicated storage, and replacing its machines. Each test has a cluster of its own."""

import time

import pytest

from harness.bench import run, wait_until
from harness.storage import CEPH_IMAGE, StorageCluster, ceph_archive, daemons, rejection
from harness.storage_writer import Writer, start_writer, wait_for_file
from harness.workstation import Laptop

pytestmark = [pytest.mark.long, pytest.mark.alone]


@pytest.fixture
def idle_cluster(bench):
    return StorageCluster(bench, agents=1, enable=False)


@pytest.fixture
def cluster(idle_cluster):
    idle_cluster.enable()
    return idle_cluster


@pytest.fixture
def writer(cluster):
    return start_writer(cluster)


@pytest.fixture
def disk(idle_cluster):
    path = idle_cluster.bench.dir / "disk"
    run("truncate", "-s", "3G", path)
    device = run("losetup", "--find", "--show", path).stdout.strip()
    yield device
    run("losetup", "--detach", device)


def test_enable_checks_machines_and_disks(idle_cluster, disk):
    enable = ["storage", "enable", "--image", CEPH_IMAGE, "--node", "s1,s2"]
    assert "needs three machines" in rejection(idle_cluster, *enable)
    assert 'no node "s9"' in rejection(idle_cluster, *enable, "--node=s9")
    assert "can spare" in rejection(idle_cluster, *enable, "--node=s3", "--size=900Ti")
    assert "not a block device" in rejection(idle_cluster, *enable, "--disk=s3=/dev/null")

    for make, signature in [(f"mkfs.ext4 -q {disk}", "ext4"), (f"mkswap {disk}", "swap")]:
        run("sh", "-c", make)
        before = run("sh", "-c", f"head -c 4M {disk} | sha256sum").stdout
        assert f"has a signature ({signature})" in rejection(idle_cluster, *enable, f"--disk=s3={disk}")
        assert run("sh", "-c", f"head -c 4M {disk} | sha256sum").stdout == before
        run("wipefs", "--all", disk)
    assert idle_cluster.status()["health"] == "Disabled"

    wrong = ["--node=s1,s2,s3", "--size=3Gi", "--image=skiff.local/typo:1", "--timeout=8s"]
    assert "skiff.local/typo:1" in rejection(idle_cluster, "storage", "enable", *wrong)

    idle_cluster.enable()
    start_writer(idle_cluster).wait_for_writes()


def test_a_laptop_enables_and_updates_storage(idle_cluster):
    cluster = idle_cluster
    laptop = Laptop(cluster.bench).log_in(cluster)

    def publish_base(version):
        """The cluster has no Debian mirror, so this base has Ceph already, and its `bash` only copies that."""
        dockerfile = f"""FROM {CEPH_IMAGE}
            RUN ln -s true /usr/bin/apt-get && echo {version} >/etc/base-version
            RUN echo '#!/bin/sh' >/bin/bash && chmod +x /bin/bash \\
             && echo 'mkdir /image; cp -a /bin /etc /lib* /root /run /sbin /tmp /usr /var /image' >>/bin/bash
        """
        cluster.skiff("build", "--push", "-t", "debian:trixie-slim", "-", input=dockerfile)

    publish_base("old")
    built = laptop.skiff("storage", "enable", "--node=s1,s2,s3", "--size=3Gi", "--timeout=4m")
    assert "on the node a1" in built.stderr and cluster.ceph("cat", "/etc/base-version") == "old\n"
    writer = start_writer(cluster)

    publish_base("new")
    laptop.skiff("storage", "update", "--timeout=6m")
    wait_until("the clients have the new base", lambda: cluster.ceph("cat", "/etc/base-version") == "new\n")
    writer.wait_for_writes()


def test_update_restarts_every_daemon_and_no_pod(cluster, writer):
    before = daemons(cluster, "ceph-mon", "ceph-osd")
    process = writer.processes()

    failure = rejection(cluster, "storage", "update", "--image=busybox:test", "--timeout=8s")
    assert "ceph-mon: not found" in failure and f"--image {CEPH_IMAGE}" in failure
    assert daemons(cluster, "ceph-mon", "ceph-osd") == before

    cluster.skiff("build", "--push", "-t", "ceph:next", "-", input=f"FROM {CEPH_IMAGE}\nLABEL version=next\n")
    update = cluster["s1"].spawn(cluster["s1"].binary, "storage", "update", "--image=ceph:next", "--timeout=4m")
    while update.poll() is None:
        assert len(daemons(cluster, "ceph-mon", "ceph-osd")) >= 5
        time.sleep(0.2)

    assert update.returncode == 0
    assert not daemons(cluster, "ceph-mon", "ceph-osd") & before
    writer.wait_for_writes()
    assert writer.processes() == process


def test_a_ceph_with_a_new_type_of_key_serves_old_and_new_storage(idle_cluster):
    """Debian unstable has the fix for CVE-2025-30156, whose monitors by default reject the keys that Linux 6 can use."""
    cluster = idle_cluster
    # Both archives name their image CEPH_IMAGE.
    cluster.skiff("image", "import", ceph_archive(suite="sid"))
    cluster.skiff("build", "--push", "-t", "ceph:next", "-", input=f"FROM {CEPH_IMAGE}\nLABEL version=next\n")
    cluster.skiff("image", "import", ceph_archive())
    cluster.enable()
    writer = start_writer(cluster)

    process = writer.processes()
    cluster.skiff("storage", "update", "--image=ceph:next", "--timeout=8m", timeout=500)
    writer.wait_for_writes()
    assert writer.processes() == process
    wait_until("the clients are updated", lambda: "aes256k" in cluster.ceph("ceph", "mon", "dump"))

    cluster.skiff("storage", "add", "a1", "--replace", "s3", timeout=300)
    cluster.delete_statefulset_pod("main-0")
    assert wait_for_file(writer) == "kept"
    assert cluster.wait_for_health()["problems"] == []

    writer.delete()
    wait_until("the volume is deleted", lambda: not cluster.get("/api/v1/persistentvolumes")["items"])
    cluster.skiff("storage", "disable", "--yes")
    cluster.enable(image="ceph:next")
    Writer(cluster, "again").wait_for_writes()
    assert cluster.wait_for_health()["problems"] == []


def check_dead_machine_blocks_maintenance_until_it_is_replaced(cluster, writer, disk):
    cluster.kubectl("cordon", "s3")
    assert "kubectl uncordon s3" in rejection(cluster, "drain", "s2")
    cluster.kubectl("uncordon", "s3")

    cluster.power_off(cluster["s3"])
    assert "--replace s3" in str(cluster.wait_for_health("Degraded")["problems"])
    assert "fewer than two copies" in rejection(cluster, "drain", "s2")
    assert "replicated volumes stop" in cluster.skiff("drill").stdout
    assert "three machines must remain" in rejection(cluster, "storage", "remove", "s3")

    cluster.skiff("storage", "add", "a1", "--replace", "s3", "--disk", disk, timeout=300)
    machines = cluster.wait_for_health()["machines"]
    assert [(one["node"], one["monitor"]) for one in machines] == [("s1", True), ("s2", True), ("a1", True)]

    cluster.power_on(cluster["s3"])
    wait_until("s3 deletes its stale copy", lambda: not list(cluster["s3"].data_dir.glob("agent/storage/daemons/*")))
    writer.pod()
    assert writer.sh("cat /scratch/kept") == "kept"


def check_lost_disk_is_reported_and_replaced(cluster, writer):
    cluster.power_off(cluster["s2"])
    run("rm", "-r", cluster["s2"].data_dir / "agent/storage")
    cluster.power_on(cluster["s2"])

    wait_until("the loss is reported", lambda: "add s2 --replace s2" in str(cluster.status()["problems"]))
    assert not list(cluster["s2"].data_dir.glob("agent/storage/daemons/*"))
    assert "fewer than two copies" in rejection(cluster["a1"], "uninstall")

    cluster.skiff("storage", "add", "s2", "--replace", "s2", timeout=300)
    assert all(machine["monitor"] for machine in cluster.wait_for_health()["machines"])
    writer.pod()
    assert writer.sh("cat /scratch/kept") == "kept"


def check_add_and_remove_a_running_machine(cluster, writer, disk):
    process = writer.processes()

    cluster.skiff("storage", "add", "s3", timeout=300)
    assert len(cluster.status()["machines"]) == 4
    cluster.skiff("storage", "remove", "a1", timeout=300)

    assert {one["node"] for one in cluster.wait_for_health()["machines"] if one["monitor"]} == {"s1", "s2", "s3"}
    wait_until("the disk is empty again", lambda: not run("wipefs", "--no-act", disk).stdout)
    writer.wait_for_writes()
    assert writer.processes() == process


def test_a_dead_machine_a_lost_disk_and_a_running_machine_are_replaced(cluster, writer, disk):
    check_dead_machine_blocks_maintenance_until_it_is_replaced(cluster, writer, disk)
    check_lost_disk_is_reported_and_replaced(cluster, writer)
    check_add_and_remove_a_running_machine(cluster, writer, disk)


def test_disable_waits_for_the_last_volume_and_leaves_nothing(cluster, writer):
    assert "the claim default/main" in rejection(cluster, "storage", "disable", "--yes")
    writer.delete()
    wait_until("the volume is deleted", lambda: not cluster.get("/api/v1/persistentvolumes")["items"])

    cluster.skiff("storage", "disable", "--yes")
    wait_until("Ceph's pods are gone", lambda: not cluster.get("/api/v1/namespaces/kube-system/pods")["items"])
    assert not any((machine.data_dir / "agent/storage").exists() for machine in cluster.machines)
    assert "replicated" not in cluster.kubectl("get", "storageclass,csidriver,volumesnapshotclass").stdout

    cluster.enable()
    Writer(cluster, "again").wait_for_writes()
