"""One command reboots every machine, one at a time, and leaves the cluster as it was."""

import pytest

from harness.bench import web_pod, workload
from harness.installed_cluster import InstalledCluster


def nodes_of(cluster, app, count):
    return sorted(pod["spec"]["nodeName"] for pod in cluster.wait_for_pods(count, app).values())


@pytest.mark.timeout(600)
def test_every_machine_reboots_once_and_the_replicas_are_spread_again(bench):
    cluster = InstalledCluster(bench)
    cluster.apply(workload("Deployment", "web", web_pod(), replicas=3))
    cluster.wait_for_pods(3, "web")

    assert "not interrupted" in cluster.skiff("reboot", "--all", "--dry-run").stdout
    assert "rebooted 3 machines" in cluster.skiff("reboot", "--all", "--timeout=2m").stdout

    assert cluster.boots() == [2, 2, 2]
    assert cluster.ready_nodes() == {"s1", "s2", "s3"} and not cluster.cordoned()
    assert nodes_of(cluster, "web", 3) == ["s1", "s2", "s3"]
