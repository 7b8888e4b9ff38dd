"""The commands and volumes of replicated storage, with real Ceph."""

import contextlib
import json
import signal
import time
from pathlib import Path

import pytest

from harness.bench import SUBNET, Cluster, conditions, run, wait_until, web_pod, workload
from harness.storage import StorageCluster, claim, daemons, rejection
from harness.storage_writer import Writer, events, start_writer

SNAPSHOTS = "/apis/snapshot.storage.k8s.io/v1/namespaces/default/volumesnapshots"
# Longer than a fencing lease and the move that would follow it.
OUTAGE_SECONDS = 12


def test_cluster_without_storage(bench):
    cluster = Cluster(bench, agents=0)
    server = cluster["s1"]

    assert json.loads(server.skiff("storage", "status", "-o", "json").stdout)["health"] == "Disabled"
    assert "needs three machines, and has 1" in rejection(server, "storage", "enable")
    assert "is not enabled" in rejection(server, "storage", "add", "s1")
    assert "such as 50Gi" in rejection(server, "storage", "enable", "--size", "50 GB")
    assert "ceph-osd" in server.skiff("storage", "dockerfile").stdout
    assert server.skiff("storage", "disable").stdout == "replicated storage is disabled\n"
    server.sh("test ! -e /var/lib/skiff/agent/storage; test ! -e /run/skiff-storage")

    Writer(cluster, "local", storage_class="local-path")
    survey = cluster.bench.run(server.binary, "drill", "--kubeconfig", cluster.kubeconfig).stdout
    for expected in [
        "loses its quorum",
        "--virtual-ip",
        "volume move default/local --class",
        "default/local-0 stays down",
    ]:
        assert expected in survey
    assert survey.endswith("You cannot afford to lose: s1\n")


def is_frozen(machine, pod):
    root = machine.cgroup_file("freezer.state", "cgroup.freeze")
    states = root.parent.glob(f"**/pod-{pod['metadata']['uid']}/*/{root.name}")
    return any(state.read_text().strip() in ("FREEZING", "FROZEN", "1") for state in states)


@pytest.fixture(scope="module")
def running(module_bench):
    return StorageCluster(module_bench, agents=1)


@pytest.fixture
def cluster(running):
    """The file's cluster, healthy and without volumes."""
    running.wait_for_nodes()
    running.wait_for_health()
    yield running

    running.kubectl("delete", "deployments,statefulsets,pvc,events", "--all")
    wait_until("the volumes are deleted", lambda: not running.get("/api/v1/persistentvolumes")["items"])
    wait_until("their space is free", lambda: running.status()["reservedBytes"] == 0)


@pytest.fixture
def writer(cluster):
    return start_writer(cluster)


@pytest.mark.long
def test_enable_is_repeatable_and_recovers_its_secret(cluster, writer):
    before = daemons(cluster, "ceph-mon", "ceph-osd")
    assert len(before) == 6

    cluster.enable()
    cluster.kubectl("delete", "secret", "-n", "kube-system", "skiff-storage")
    assert "is missing" in cluster.skiff("storage", "status").stdout
    cluster.skiff("storage", "enable")

    assert daemons(cluster, "ceph-mon", "ceph-osd") == before
    assert "ok: replicated storage: All data has 3 copies" in cluster.skiff("doctor", check=False).stdout
    assert "Everything survives" in cluster.skiff("drill").stdout
    metrics = [("get", "--raw=/metrics", f"--server=https://{server.address}:6443") for server in cluster.servers]
    wait_until(
        "the leader has metrics", lambda: any("skiff_storage_copies 3" in cluster.kubectl(*m).stdout for m in metrics)
    )
    assert "client.admin" not in (cluster["a1"].data_dir / "agent/storage/etc/keyring").read_text()
    assert writer.sh("ls /scratch") == "count\nkept"
    assert "Forbidden" in cluster.kubectl("get", "--raw=/skiff/admin/storage", "--as=tenant", check=False).stderr


@pytest.mark.long
def test_claims_that_cannot_be_met_say_why(cluster):
    cases = {
        "large": (claim("large", "5Gi"), "it needs 5.0 GiB, and replicated storage has"),
        "shared": (claim("shared", accessModes=["ReadWriteMany"]), "one node at a time"),
        "block": (claim("block", volumeMode="Block"), "set volumeMode to Filesystem"),
    }
    for name, (wanted, reason) in cases.items():
        cluster.apply(wanted)
        wait_until(f"{name} has a reason", lambda n=name, r=reason: r in events(cluster, "ProvisioningFailed", n))
        cluster.kubectl("delete", "pvc", name)


@pytest.mark.long
def test_snapshots_clones_and_expansion(cluster):
    reserved = cluster.status()["reservedBytes"]
    source = Writer(cluster, "source")
    source.sh("echo first >/scratch/file; sync /scratch/file")
    group = "snapshot.storage.k8s.io"
    spec = {"source": {"persistentVolumeClaimName": "source"}}
    cluster.apply({"apiVersion": f"{group}/v1", "kind": "VolumeSnapshot", "metadata": {"name": "one"}, "spec": spec})
    wait_until("the snapshot is ready", lambda: cluster.get(f"{SNAPSHOTS}/one").get("status", {}).get("readyToUse"))

    source.sh("echo second >/scratch/file; sync /scratch/file")
    clone = Writer(cluster, "clone", dataSource={"kind": "PersistentVolumeClaim", "name": "source"})
    source.delete()
    origin = {"apiGroup": group, "kind": "VolumeSnapshot", "name": "one"}
    restored = Writer(cluster, "restored", size="160Mi", dataSource=origin)
    cluster.kubectl("delete", "volumesnapshot", "one")
    assert clone.sh("cat /scratch/file") == "second"
    assert restored.sh("fallocate -l 100M /scratch/large; cat /scratch/file") == "first"

    def has_grown():
        found = cluster.get("/api/v1/namespaces/default/persistentvolumeclaims/clone")
        return found["status"]["capacity"]["storage"] == "200Mi" or conditions(found).get("NodeResizeError")

    cluster.kubectl("patch", "pvc", "clone", "-p", '{"spec":{"resources":{"requests":{"storage":"200Mi"}}}}')
    if wait_until("the volume grows or asks for a restart", has_grown) is not True:
        # Growing a mounted ext4 needs CAP_SYS_RESOURCE, which a sandbox may lack.
        cluster.delete_statefulset_pod("clone-0")
        wait_until("the volume grows", lambda: has_grown() is True)
        clone.pod()
    assert clone.sh("fallocate -l 150M /scratch/large; cat /scratch/file") == "second"

    clone.delete()
    restored.delete()
    wait_until("the space is free again", lambda: cluster.status()["reservedBytes"] == reserved)


@pytest.mark.long
def test_damaged_volume_and_its_clone_are_not_formatted(cluster):
    damaged = Writer(cluster, "damaged")
    image = cluster.get("/api/v1/namespaces/default/persistentvolumeclaims/damaged")["spec"]["volumeName"]
    cluster.kubectl("scale", "statefulset/damaged", "--replicas=0")
    cluster.wait_for_pods(0, "damaged")
    cluster.ceph("rbd", "bench", "--io-type=write", "--io-total=4K", f"volumes/{image}")

    pod = web_pod(volumes=[{"name": "scratch", "persistentVolumeClaim": {"claimName": "copy"}}])
    copy = claim("copy", "64Mi", dataSource={"kind": "PersistentVolumeClaim", "name": "damaged"})
    cluster.apply(copy, workload("StatefulSet", "copy", pod))
    cluster.kubectl("scale", "statefulset/damaged", "--replicas=1")
    for name in ["damaged-0", "copy-0"]:
        wait_until(f"{name} reports the damage", lambda n=name: "is damaged" in events(cluster, "FailedMount", n))

    damaged.delete()
    cluster.kubectl("delete", "statefulset/copy", "pvc/copy")


@pytest.mark.long
def test_rolling_update_stays_with_its_volume(cluster):
    pod = web_pod(volumes=[{"name": "scratch", "persistentVolumeClaim": {"claimName": "site"}}])
    cluster.apply(claim("site", "32Mi"), workload("Deployment", "site", pod, replicas=2))
    cluster.wait_for_pods(2, "site")

    cluster.kubectl("rollout", "restart", "deployment/site")
    cluster.kubectl("rollout", "status", "deployment/site", "--timeout=90s")

    assert len({pod["spec"]["nodeName"] for pod in cluster.pods("site").values()}) == 1
    cluster.kubectl("delete", "deployment/site", "pvc/site")


@pytest.mark.long
@pytest.mark.parametrize("names", [["a1"], ["s1", "s2", "s3"], ["s1", "s2", "s3", "a1"]], ids="-".join)
@pytest.mark.alone
def test_outage_of_skiff_stops_no_pod(cluster, writer, names):
    uid = writer.pod()["metadata"]["uid"]
    before = writer.processes()
    ceph = daemons(cluster, "ceph-mon", "ceph-osd", "qemu-storage-daemon")

    for name in names:
        cluster[name].stop(signal.SIGKILL)
    writer.wait_for_writes(OUTAGE_SECONDS)
    for name in names:
        cluster[name].start()
    cluster.wait_for_nodes()

    writer.wait_for_writes(3)
    assert writer.pod()["metadata"]["uid"] == uid
    assert writer.processes() == before
    assert daemons(cluster, "ceph-mon", "ceph-osd", "qemu-storage-daemon") == ceph


@pytest.mark.long
@pytest.mark.alone
def test_isolated_pod_freezes_and_resumes_if_it_was_not_moved(cluster, writer):
    pod = writer.pod()
    before = writer.processes()

    for server in cluster.servers:
        server.stop()
    with cluster["a1"].partitioned():
        wait_until("the pod is frozen", lambda: is_frozen(cluster["a1"], pod))
    writer.wait_for_writes()
    for server in cluster.servers:
        server.start()

    cluster.wait_for_nodes()
    assert writer.pod()["metadata"]["uid"] == pod["metadata"]["uid"]
    assert writer.processes() == before


@pytest.mark.long
@pytest.mark.alone
def test_isolated_pod_is_frozen_before_it_moves_unless_it_opts_out(cluster, writer):
    patient = Writer(cluster, "patient", prefer="a1", annotations={"skiff.dev/failover": "wait"})
    waiting = patient.processes()
    pod = writer.pod()

    def is_deleted():
        return all(other["metadata"]["uid"] != pod["metadata"]["uid"] for other in cluster.pods("main").values())

    with cluster["a1"].partitioned():
        wait_until("the pod is deleted", is_deleted)
        assert is_frozen(cluster["a1"], pod)
        assert writer.pod()["spec"]["nodeName"] != "a1"
        assert writer.sh("cat /scratch/kept") == "kept"
        assert f"{time.gmtime().tm_year + 15}" < max(cluster.ceph("ceph", "osd", "blocklist", "ls").split()[1::2])

    wait_until("the old pod is gone", lambda: "a1" not in writer.processes())
    patient.wait_for_writes()
    assert patient.processes() == waiting
    patient.delete()
    wait_until("a1 has no client left", lambda: "qemu-storage-daemon" not in str(cluster["a1"].processes()))


@pytest.mark.long
@pytest.mark.alone
def test_pod_restarts_when_its_client_crashes(cluster, writer):
    if Path("/sys/bus/rbd").exists():
        pytest.skip("this kernel has its own RBD client")

    before = writer.processes()
    clients = daemons(cluster, "qemu-storage-daemon")
    assert clients

    run("kill", "-KILL", *clients)
    wait_until("the pod restarts", lambda: writer.processes() not in ({}, before))

    writer.wait_for_writes()
    assert writer.events("VolumeLost")
    assert wait_until("the file is read", lambda: writer.sh("cat /scratch/kept")) == "kept"


@pytest.mark.long
@pytest.mark.alone
def test_clean_shutdown_keeps_unsynced_writes(cluster, writer):
    machine = cluster[writer.pod()["spec"]["nodeName"]]
    writer.sh("echo unsynced >/scratch/late")

    machine.skiff("node-shutdown")
    machine.stop()
    cluster.power_off(machine)
    wait_until("the pod moves", lambda: writer.pod()["spec"]["nodeName"] != machine.name)
    assert writer.sh("cat /scratch/late") == "unsynced"

    cluster.power_on(machine)
    cluster.wait_for_nodes()
    cluster.wait_for_health()


@pytest.mark.long
@pytest.mark.alone
def test_machine_returns_without_its_image_layers(cluster, writer):
    cluster.power_off(cluster["s3"])
    run("rm", "-r", *cluster["s3"].data_dir.glob("agent/images/layers/*"))
    cluster.wait_for_health("Degraded")
    cluster.power_on(cluster["s3"])

    cluster.wait_for_health()
    assert "has lost a layer" in cluster["s3"].log()


@pytest.mark.long
@pytest.mark.alone
def test_machine_returns_with_another_address(cluster, writer):
    cluster.power_off(cluster["s3"])
    cluster.wait_for_health("Degraded")
    cluster["s3"].address = f"{SUBNET}.33"
    cluster.power_on(cluster["s3"])

    wait_until("its monitor has moved", lambda: f"{SUBNET}.33" in cluster.ceph("ceph", "mon", "dump"), 120)
    cluster.wait_for_health()
    writer.pod()


@pytest.mark.long
@pytest.mark.alone
def test_ceph_starts_without_the_api(cluster, writer):
    cluster.power_off(*cluster.machines)

    with contextlib.ExitStack() as faults:
        for server in cluster.servers:
            faults.enter_context(server.boot().dropping("tcp dport 2380"))
            server.start()

        def lists_volumes():
            client = [pid for pid, words in cluster["s1"].processes().items() if "bridge.py" in str(words)]
            return client and run("nsenter", "-t", client[0], "-a", "/usr/bin/rbd", "ls", "volumes").stdout

        assert wait_until("Ceph serves", lists_volumes, 120).startswith("pvc-")

    cluster.power_on(cluster["a1"])
    assert wait_until("the pod runs", lambda: writer.sh("cat /scratch/kept"), 120) == "kept"
