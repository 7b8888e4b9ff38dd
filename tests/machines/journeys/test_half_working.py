"""A storage machine that half works stops no volume, is named, and returns by itself."""

import json

import pytest

from harness.bench import wait_until
from harness.storage import StorageCluster, trashed
from harness.storage_writer import Writer, wait_for_file, writer_with_file
from storage import half_faults


@pytest.mark.alone
@pytest.mark.timeout(600)
def test_volumes_carry_on_without_a_machine_whose_path_is_broken(bench):
    cluster = StorageCluster(bench)
    victim = cluster["s3"]
    writer = writer_with_file(cluster, "data", prefer="s3")
    cluster.wait_for_health()

    with victim.dropping(f"ip daddr != {victim.address} tcp dport {half_faults.OSD_PORTS}"):
        writer.write_to_every_osd()
        half_faults.wait_for_exclusion(cluster, [victim], "network")
        wait_until("the pod runs elsewhere", lambda: writer.pod()["spec"]["nodeName"] != victim.name)
        assert wait_for_file(writer) == "data"

        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "ceph-drain-guard-s2"}}
        path = "/api/v1/namespaces/kube-system/pods/ceph-drain-guard-s2/eviction"
        cluster.kubectl("cordon", "s2")
        evicted = cluster.kubectl("create", "--raw", path, "-f", "-", input=json.dumps(eviction), check=False)
        assert "Node s2 must stay online" in evicted.stderr
        cluster.kubectl("uncordon", "s2")

    # The machine has to work for a while before it returns, which leaves time for the trash.
    writer.delete()
    trashed(cluster, "data")
    cluster.skiff("volume", "undelete", "data")
    assert wait_for_file(Writer(cluster, "data")) == "data"

    cluster.wait_for_health()
    assert not half_faults.excluded(cluster)


@pytest.mark.long
@pytest.mark.alone
@pytest.mark.timeout(600)
def test_a_broken_path_is_found_when_only_volumes_wait(bench):
    """The OSD keeps its connections, so no request waits in Ceph."""
    cluster = StorageCluster(bench)
    victim = cluster["s3"]
    writer = writer_with_file(cluster, "data", prefer="s3")
    cluster.wait_for_health()

    sockets = victim.run("ss", "-Htnp").stdout.splitlines()
    ports = {line.split()[3].rpartition(":")[2] for line in sockets if "ceph-osd" in line}
    others = f"tcp sport != {{ {', '.join(ports)} }}"
    with victim.dropping(f"ip daddr != {victim.address} {others} tcp dport {half_faults.OSD_PORTS}"):
        writer.write_to_every_osd()
        half_faults.wait_for_exclusion(cluster, [victim], "network")
