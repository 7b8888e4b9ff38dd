"""One command installs three machines. Another reboots them in turn, fails no request, and leaves all as it was."""

import pytest

from harness.bench import unprobed_pod, workload
from harness.ledger_site import check_writes, ledger, slow_site, visitors_of_site
from harness.virtual_ip import FLAGS, VIP, settled
from harness.workstation import CreatedCluster, Laptop, boot_hosts


def nodes_of(cluster, app, count):
    return sorted(pod["spec"]["nodeName"] for pod in cluster.wait_for_pods(count, app).values())


@pytest.mark.alone
@pytest.mark.timeout(600)
def test_every_machine_reboots_once_and_no_request_fails(bench):
    workstation, machines = boot_hosts(bench, "s1", "s2", "s3", kind=Laptop)
    assert "has 3 servers and 3 nodes" in workstation.skiff("cluster", "create", *FLAGS, "s1", "s2", "s3").stdout
    assert workstation.context() == ("skiff", f"https://{VIP}:6443")
    assert workstation.kubectl("get", "nodes").stdout.count(" Ready") == 3

    cluster = CreatedCluster(workstation, machines)
    cluster.apply(workload("Deployment", "spread", unprobed_pod(0), replicas=3), *slow_site(start_seconds=2))
    cluster.wait_for_pods(4)
    settled(cluster)

    assert "not interrupted" in workstation.skiff("reboot", "--all", "--dry-run").stdout
    with ledger(bench) as applied, visitors_of_site(bench) as visitors:
        assert "rebooted 3 machines" in workstation.skiff("reboot", "--all", "--timeout=2m").stdout

    assert visitors.failures() == []
    check_writes(visitors, applied)
    assert cluster.boots() == [2, 2, 2]
    assert cluster.ready_nodes() == {"s1", "s2", "s3"} and not cluster.cordoned()
    assert nodes_of(cluster, "spread", 3) == ["s1", "s2", "s3"]
