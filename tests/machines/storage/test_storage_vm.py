"""Kernel RBD, on a virtual machine that joins three namespace machines as an agent.

The copies stay on the namespace machines, so qemu emulates only the agent, the kernel's client and PostgreSQL.
"""

import random

import pytest

from harness.bench import BINARY, GATEWAY, SUBNET, run, wait_until
from harness.commit_log import CommitLog, Connection
from harness.faulty_machine import FaultyMachine
from harness.storage import Database, StorageCluster
from harness.tools import require_virtual_machines
from harness.vm import TEST_TIMEOUT, TIMEOUT, VirtualMachine
from storage import half_faults

pytestmark = [pytest.mark.long, pytest.mark.alone, pytest.mark.timeout(TEST_TIMEOUT)]

NODE = "vm"
ADDRESS = f"{SUBNET}.50"
NETWORK = f"[Match]\nDriver=virtio_net\n[Network]\nAddress={ADDRESS}/24\nGateway={GATEWAY}\n"


@pytest.fixture(scope="module")
def cluster(module_bench):
    require_virtual_machines()
    cluster = StorageCluster(module_bench, kind=FaultyMachine)
    cluster["s1"].prepare_monitor_clock()
    return cluster


@pytest.fixture(scope="module")
def database(cluster):
    return Database(cluster)


@pytest.fixture(scope="module")
def vm(cluster, database):
    binary = cluster.bench.dir / "skiff"
    run("strip", "-o", binary, BINARY)
    machine = VirtualMachine(cluster.bench.dir, "trixie", {"skiff": binary}, f"systemd.hostname={NODE}", cluster.bench)
    try:
        machine.sh("cat >/etc/systemd/network/bench.network; systemctl restart systemd-networkd", NETWORK)
        machine.until("the network is up", "ip route | grep default")
        machine.sh(
            "mkdir /etc/skiff; cat >/etc/skiff/agent.env; ln -s /opt/skiff /usr/local/bin/skiff; "
            f"echo nameserver {GATEWAY} >/etc/resolv.conf; systemctl enable --now /opt/systemd/skiff-agent.service; sync",
            f"SERVER={cluster['s1'].address}:6443\nSKIFF_TOKEN={cluster.token()}\n",
        )
        yield machine
        print(machine.log())
    finally:
        machine.power_off()


@pytest.fixture
def log(cluster, database, vm):
    """Moves the database to the virtual machine, and audits its commits after the test."""
    wait_until("the virtual machine is Ready", lambda: NODE in cluster.ready_nodes(), TIMEOUT)
    cluster.wait_for_health(timeout=TIMEOUT)
    if node_of(database) != NODE:
        cluster.kubectl("cordon", "s1", "s2", "s3")
        cluster.delete_statefulset_pod("db-0")
        assert node_of(database) == NODE
        cluster.kubectl("uncordon", "s1", "s2", "s3")
    assert "ext4" in vm.sh("grep ^/dev/rbd /proc/mounts")

    with CommitLog(database) as commits:
        wait_until("the kernel's client has written", lambda: len(commits.commits) > 30)
        assert node_of(database) == NODE
        yield commits
    commits.check()
    database.check_integrity()


def node_of(database):
    return database.pod(TIMEOUT)["spec"]["nodeName"]


def test_the_kernel_client_keeps_writing_when_a_copy_is_lost(cluster, database, log):
    cut = log.wait_for_commit()
    cluster["s3"].power_off()
    for _ in range(10):
        assert log.wait_for_commit().server == cut.server
    print(f"stalled for {log.longest_stall(cut.sent):.1f} s")
    cluster.power_on(cluster["s3"])


@pytest.mark.parametrize("fault", half_faults.FAULTS, ids=lambda fault: fault.__name__)
def test_the_kernel_client_keeps_writing_beside_a_machine_that_half_works(cluster, log, fault):
    before = log.wait_for_commit()
    with fault(cluster["s1"], cluster["s2"], random.Random(1)) as (suspects, cause):
        half_faults.wait_for_exclusion(cluster, suspects, cause)
        for _ in range(10):
            assert log.wait_for_commit().server == before.server
    print(f"stalled for {log.longest_stall(before.sent):.1f} s")


def test_a_mapped_volume_expands(cluster, vm, log):
    cluster.kubectl("patch", "pvc", "db", "-p", '{"spec": {"resources": {"requests": {"storage": "768Mi"}}}}')
    wait_until("the file system grows", lambda: int(vm.sh("df -m --output=size /dev/rbd0").split()[1]) > 600, 180)
    log.wait_for_commit()


def test_a_paused_kernel_cannot_write_after_its_volume_moved(cluster, database, vm, log):
    """The guest's clock stops too, so its lease looks valid when it wakes. Only the blocklist stops the write."""
    # The guest's own node port, because the other nodes stop forwarding to it once it is silent.
    idle = Connection(cluster.bench.pid, ADDRESS, database.port, timeout=90)

    # The agent must not learn of the move before PostgreSQL has tried to commit.
    vm.sh("systemctl kill --kill-whom=main --signal=STOP skiff-agent")
    with vm.paused():
        log.wait_for_commit(other_than=idle.server)
        log.write_through(idle)
    wait_until("Ceph rejects a write", lambda: vm.sh("dmesg | grep -E 'rbd.* result -108'"), 120)

    vm.sh("systemctl kill --kill-whom=main --signal=CONT skiff-agent")
    log.wait_for_failure(idle)
    wait_until("the fenced volume is unmapped", lambda: not vm.sh("ls /sys/bus/rbd/devices"), 180)


def test_a_power_cut_of_the_writer_loses_its_page_cache_but_no_commit(vm, log):
    old_server = log.wait_for_commit().server
    vm.sh("echo lost >/var/unsynced")
    with vm.power_cut():
        log.wait_for_commit(other_than=old_server)
    vm.sh("test ! -s /var/unsynced")


def test_a_power_cut_of_the_writer_and_all_copies_loses_no_commit(cluster, vm, log):
    with vm.power_cut():
        cluster.power_off(*cluster.machines)
        cluster.power_on(*cluster.machines)
    log.wait_for_commit(timeout=300)
