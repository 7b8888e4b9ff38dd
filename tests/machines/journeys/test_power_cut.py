"""You can pull the plug on any machine: a database, a site and kubectl come back by themselves, at the same address."""

import pytest

from harness.bench import KUBECTL, Traffic, http_get, ingress, service, unprobed_pod, wait_until, workload
from harness.commit_log import CommitLog
from harness.storage import Database, StorageCluster
from harness.virtual_ip import FLAGS, VIP, holders, settled


def gather_on_one_machine(cluster, database):
    """Returns the machine that has both. On a busy host, the address may have moved since the database was placed."""

    def common_machine():
        holder = settled(cluster)
        if database.machine() is holder:
            return holder

        others = [machine.name for machine in cluster.machines if machine is not holder]
        cluster.kubectl("cordon", *others)
        cluster.delete_statefulset_pod("db-0")
        database.pod()
        cluster.kubectl("uncordon", *others)
        return None

    return wait_until("the database runs on the holder of the virtual IP", common_machine, 120)


@pytest.mark.alone
@pytest.mark.timeout(600)
def test_a_database_and_its_address_survive_a_power_cut(bench):
    cluster = StorageCluster(bench, server_flags=FLAGS)
    database = Database(cluster, prefer=settled(cluster).name)
    cluster.wait_for_health()

    def kubectl(*arguments):
        flags = ["--kubeconfig", cluster.kubeconfig, "--cache-dir", bench.dir / "kubectl-cache"]
        return bench.run(KUBECTL, *flags, f"--server=https://{VIP}:6443", "--request-timeout=5s", *arguments).stdout

    def database_node():
        return kubectl("get", "pod", "db-0", "--output=jsonpath={.spec.nodeName}")

    victim = gather_on_one_machine(cluster, database)
    assert wait_until("kubectl works through the virtual IP", database_node) == victim.name

    site = workload("Deployment", "web", unprobed_pod(2, prefer=victim.name))
    cluster.apply(site, service("web", "10.43.0.80"), ingress("web"))
    assert [pod["spec"]["nodeName"] for pod in cluster.wait_for_pods(1, "web").values()] == [victim.name]
    # A request in flight on the holder of the virtual IP would die with it.
    entry = next(machine for machine in cluster.machines if machine is not victim)
    visitors = Traffic(bench.pid, lambda: http_get(entry.address, host="web", timeout=60))

    with visitors, CommitLog(database, addresses=[VIP]) as log:
        wait_until("the database has commits to lose", lambda: len(log.commits) >= 10)
        before = log.wait_for_commit()
        cluster.power_off(victim)

        wait_until("one surviving machine has the virtual IP", lambda: len(holders(cluster)) == 1)
        log.wait_for_commit(other_than=before.server)
        visitors.wait_for_successes()

    assert visitors.failures == []
    log.check()
    database.check_integrity()

    survivors = {machine.name for machine in cluster.machines if machine is not victim}
    assert wait_until("kubectl reads through the virtual IP", database_node) in survivors
    wait_until("kubectl writes through it", lambda: kubectl("label", "--overwrite", "pvc", "db", "survived=yes"))
    assert (
        cluster.get("/api/v1/namespaces/default/persistentvolumeclaims/db")["metadata"]["labels"]["survived"] == "yes"
    )
