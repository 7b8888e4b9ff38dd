"""Ceph's peering, when one of its requests is lost during a failover."""

import pytest

from harness.bench import wait_until
from harness.storage import StorageCluster
from harness.storage_writer import Writer

pytestmark = pytest.mark.long


def test_peering_restarts_after_a_lost_request(bench):
    cluster = StorageCluster(bench, servers=1, agents=2)
    writer = Writer(cluster, "rows", prefer="s1")
    (osd,) = (path.read_text().strip() for path in cluster["a1"].data_dir.glob("agent/storage/daemons/*/whoami"))

    # The loss outlasts the election of the monitors, after which the OSD might repeat its requests by itself.
    cluster.ceph("ceph", "tell", f"osd.{osd}", "config", "set", "ms_blackhole_mon", "true")
    cluster.power_off(cluster["a2"])
    wait_until("the leader notices", lambda: "restarting the peering" in cluster["s1"].log())
    assert cluster.status()["health"] == "Unavailable"
    cluster.ceph("ceph", "tell", f"osd.{osd}", "config", "set", "ms_blackhole_mon", "false")

    assert cluster.wait_for_health("Degraded", timeout=60)["copies"] == 2
    writer.wait_for_writes()

    cluster.power_on(cluster["a2"])
    cluster.wait_for_health()
