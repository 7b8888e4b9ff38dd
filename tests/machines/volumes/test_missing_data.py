"""Missing stores, disks and volumes are awaited and never recreated, and a volume has one writer."""

import gzip
import itertools
import json
import os
import shutil

import pytest

from harness.bench import IMAGE, Cluster, is_ready, wait_until, web_pod, workload
from harness.install_command import fails, join_flags, run_pods, status
from harness.systemd_machine import SystemdMachine

VOLUMES = "/var/lib/skiff/agent/volumes"
# Logs the pod's UID, and goes on for three seconds after SIGTERM.
SLOW_WRITER = """trap 'stop=$(($(date +%s) + 3))' TERM
until [ "$(date +%s)" -ge "${stop:-9999999999}" ]; do echo "$UID" >>/scratch/writers; usleep 100000; done"""


def claim(name, mode="ReadWriteOnce"):
    spec = {"accessModes": [mode], "resources": {"requests": {"storage": "1Mi"}}}
    return {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec}


def pod_with(claim_name, node, **spec):
    volumes = [{"name": "scratch", "persistentVolumeClaim": {"claimName": claim_name}}]
    return web_pod(nodeSelector={"kubernetes.io/hostname": node}, volumes=volumes, **spec)


def create_database(cluster, name, node):
    """Returns the name of its volume, which has the file `rows`."""
    cluster.apply(claim(name), workload("StatefulSet", name, pod_with(name, node)))
    cluster.wait_for_pods(1, name)
    cluster.kubectl("exec", f"{name}-0", "--", "sh", "-c", "echo precious >/scratch/rows")
    return cluster.get(f"/api/v1/namespaces/default/persistentvolumeclaims/{name}")["spec"]["volumeName"]


def rows(cluster, name):
    read = ("exec", f"{name}-0", "--", "sh", "-c", "cat /scratch/rows || true")
    return wait_until(f"{name} runs", lambda: cluster.kubectl(*read)).stdout.strip()


def wait_for_mount_failure(cluster, pod, text):
    def reported():
        events = cluster.events("FailedMount")
        return any(event["involvedObject"]["name"] == pod and text in event["message"] for event in events)

    wait_until(f"{pod} reports {text!r}", reported)
    assert pod not in [name for _, name in cluster.web_servers()]


def wait_for_problem(machine, text):
    wait_until(f"the log reports {text!r}", lambda: text in machine.log())
    assert text in status(machine)["problems"][0]


def test_a_server_waits_for_its_store_and_a_pod_for_its_volume(bench):
    cluster = Cluster(bench, agents=0)
    s1 = cluster["s1"]
    volume = s1.data_dir / "agent/volumes" / create_database(cluster, "db", "s1")
    running = cluster.web_servers()
    store = s1.data_dir / "server/store"

    s1.stop()
    store.rename(bench.dir / "store")
    s1.start()
    wait_for_problem(s1, "the store is missing")
    assert not store.exists()
    (bench.dir / "store").rename(store)
    cluster.wait_for_agent(s1)
    assert cluster.web_servers() == running
    assert IMAGE in s1.skiff("image", "ls").stdout

    assert "no volume" in fails(s1, "start-empty", "volume", volume.name, "--yes")
    volume.rename(bench.dir / "volume")
    cluster.delete_statefulset_pod("db-0")
    wait_for_mount_failure(cluster, "db-0", f"skiff start-empty volume {volume.name}")
    wait_until("the status names it", lambda: volume.name in "".join(status(s1)["problems"]))
    (bench.dir / "volume").rename(volume)
    assert rows(cluster, "db") == "precious"


@pytest.mark.long
def test_only_a_command_starts_an_empty_cluster(bench):
    cluster = Cluster(bench, agents=0)
    s1 = cluster["s1"]
    volume = create_database(cluster, "db", "s1")
    s1.skiff("backup", "create", bench.dir / "backup")
    assert "is running" in fails(s1, "start-empty", "cluster", "--yes")

    for lost, message in [
        ("store/log-*", "log is missing"),
        ("ca.key", "ca.key is missing"),
        ("store", "store is missing"),
    ]:
        s1.stop()
        s1.sh(f"rm -r /var/lib/skiff/server/{lost}")
        s1.start()
        wait_until(f"the log reports {lost}", lambda message=message: message in s1.log())

    assert "nothing was changed" in fails(s1, "start-empty", "cluster")
    s1.skiff("start-empty", "cluster", "--yes")
    wait_until("the new cluster has a node", lambda: " Ready" in s1.skiff("get", "nodes").stdout)
    assert json.loads(s1.skiff("get", "pods", "-o", "json").stdout)["items"] == []
    assert list((s1.data_dir / "before-start-empty-1/server/images/blobs/sha256").iterdir())
    assert s1.sh(f"cat {VOLUMES}/{volume}/rows").stdout == "precious\n"

    # The backup has neither the image nor the volume.
    s1.stop()
    s1.skiff("backup", "restore", bench.dir / "backup")
    s1.start()
    assert rows(cluster, "db") == "precious"
    s1.skiff("backup", "create", bench.dir / "complete", "--images", "--volumes")


@pytest.mark.long
def test_installed_services_wait_for_a_late_data_disk(bench):
    server = bench.boot("s1", SystemdMachine)
    agent = bench.boot("a1", SystemdMachine)
    directories = {server: "/var/lib/skiff", agent: "/srv/my data"}

    def mount(machine):
        machine.sh(f"mkdir -p /srv/disk '{directories[machine]}'; mount --bind /srv/disk '{directories[machine]}'")

    mount(server)
    mount(agent)
    server.skiff("install", "server")
    agent.skiff("install", *join_flags(server), "--data-dir", directories[agent])
    run_pods(server, 2)

    for machine, role in [(server, "server"), (agent, "agent")]:
        assert directories[machine] in machine.sh(f"systemctl show -P RequiresMountsFor skiff-{role}").stdout
        machine.power_off()
        machine.boot()
        wait_for_problem(machine, "data is missing")
        assert "data is missing" in fails(machine, "install", role)
        assert machine.run("ls", "-A", directories[machine]).stdout == ""
        mount(machine)
        wait_until("it continues", lambda machine=machine: machine.skiff("status"))
    wait_until("the pod has its data", lambda: server.skiff("exec", "db", "--", "grep", "precious", "/scratch/file"))

    agent.power_off()
    agent.boot()
    assert "no server has used" in fails(agent, "start-empty", "cluster", "--yes")
    assert "kubectl delete node" in agent.skiff("start-empty", "node", "--yes").stdout
    server.skiff("delete", "node", "a1")
    agent.skiff("install", *join_flags(server))


@pytest.mark.long
def test_the_first_of_three_servers_rejoins_after_it_lost_its_store(bench):
    first, second, third = (bench.boot(name, SystemdMachine) for name in ("s1", "s2", "s3"))
    first.skiff("install", "server")
    for server in (second, third):
        server.skiff("install", *join_flags(first, "--server"), "--no-agent")
    run_pods(first, 1)
    running = first.web_servers()

    first.sh("systemctl stop skiff-server; rm -r /var/lib/skiff/server/store; systemctl start skiff-server")
    wait_for_problem(first, "skiff start-empty server")
    for _ in range(2):
        assert "skiff member rm" in first.skiff("start-empty", "server", "--yes").stdout
    assert "was set aside" in fails(first, "install", "server")

    second.skiff("member", "rm", "s1")
    first.skiff("install", *join_flags(second, "--server"))
    assert len(status(first)["servers"]) == 3
    assert first.web_servers() == running


@pytest.mark.long
def test_a_lost_volume_disk_is_replaced_and_restored(bench):
    cluster = Cluster(bench, agents=0)
    s1 = cluster["s1"]
    backup = bench.dir / "backup"
    s1.sh(f"mkdir -p {VOLUMES}; mount -t tmpfs disk {VOLUMES}")
    restored, abandoned = (create_database(cluster, name, "s1") for name in ("db", "cache"))
    s1.skiff("backup", "create", backup, "--volumes")

    s1.power_off()
    # An outdated copy below the mount point.
    (s1.data_dir / "agent/volumes" / restored).mkdir()
    s1.boot().start()
    cluster.wait_for_agent(s1)
    cluster.apply(claim("new"), workload("StatefulSet", "new", pod_with("new", "s1")))
    for pod in ("db-0", "new-0"):
        wait_for_mount_failure(cluster, pod, "skiff start-empty volume-disk")
    assert "default/db" in fails(s1, "backup", "create", bench.dir / "stale", "--volumes")

    s1.sh(f"mount -t tmpfs replacement {VOLUMES}")
    assert rows(cluster, "new") == ""
    s1.skiff("backup", "restore", backup, "--volumes-only", "--volume", restored)
    assert rows(cluster, "db") == "precious"
    wait_for_mount_failure(cluster, "cache-0", f"skiff start-empty volume {abandoned}")
    s1.skiff("start-empty", "volume", abandoned, "--yes")
    assert rows(cluster, "cache") == ""


@pytest.mark.long
def test_the_last_backup_of_a_lost_node_outlives_retention(bench):
    flags = ["--backup-volumes", "--backup-images", "--backup-interval=0", "--backup-retention=1"]
    cluster = Cluster(bench, agents=1, server_flags=flags)
    s1, a1 = cluster.machines
    folder = s1.data_dir / "backups"
    volume = create_database(cluster, "db", "a1")

    def take_backup():
        before = set(folder.glob("manual-*"))
        s1.skiff("backup", "create", check=False)
        (new,) = set(folder.glob("manual-*")) - before
        return new

    with_volume = take_backup()
    assert b"precious" in gzip.decompress(with_volume.read_bytes())
    a1.power_off()
    s1.restart()
    cluster.wait_for_agent(s1)
    take_backup()
    with_image = take_backup()
    blobs = s1.data_dir / "server/images/blobs/sha256"
    max(blobs.iterdir(), key=lambda blob: blob.stat().st_size).unlink()
    newest = take_backup()
    assert set(folder.glob("manual-*")) == {with_volume, with_image, newest}
    assert f"last good copy of volume {volume}" in s1.skiff("backup", "list").stderr

    # The replacement has no record of the volume, but the cluster has.
    s1.skiff("image", "import", bench.image())
    shutil.rmtree(a1.data_dir)
    cluster.kubectl("delete", "node", "a1")
    a1.boot().start()
    wait_for_mount_failure(cluster, "db-0", "is missing")
    a1.skiff("backup", "restore", with_volume, "--volumes-only")
    assert rows(cluster, "db") == "precious"
    assert {take_backup()} == set(folder.glob("manual-*"))


@pytest.mark.long
def test_pods_of_one_name_take_turns_after_a_forced_deletion_and_a_restore(bench):
    cluster = Cluster(bench, agents=0)
    s1 = cluster["s1"]
    pod = pod_with("db", "s1")
    env = [{"name": "UID", "valueFrom": {"fieldRef": {"fieldPath": "metadata.uid"}}}]
    pod["containers"][0].update(command=["sh", "-c", SLOW_WRITER], env=env, readinessProbe=None)
    cluster.apply(claim("db"), workload("StatefulSet", "db", pod))
    cluster.wait_for_pods(1)
    (log,) = wait_until("it writes", lambda: list(s1.data_dir.glob("agent/volumes/*/writers")))

    def turns():
        return [uid for uid, _ in itertools.groupby(log.read_text().split())]

    def writers():
        # Containers, because a child of the shell has the same command line.
        return {os.readlink(f"/proc/{pid}/ns/pid") for pid, words in s1.processes().items() if SLOW_WRITER in words}

    s1.skiff("backup", "create", bench.dir / "backup")
    cluster.kubectl("delete", "pod", "db-0", "--force", "--grace-period=0")
    wait_until("its successor writes alone", lambda: len(turns()) > 1 and len(writers()) == 1)
    first, second = turns()

    s1.stop()
    s1.skiff("backup", "restore", bench.dir / "backup")
    s1.start()
    wait_until("the restored pod writes alone", lambda: len(turns()) > 2 and len(writers()) == 1)
    assert turns() == [first, second, first]
    assert cluster.events("PreviousPodRunning")


@pytest.mark.long
def test_the_node_enforces_read_write_once_pod(bench):
    cluster = Cluster(bench, agents=0)

    def pod(name, **spec):
        return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": pod_with("one", "s1", **spec)}

    cluster.apply(claim("one", "ReadWriteOncePod"), pod("first"))
    cluster.wait_for_pods(1)
    cluster["s1"].restart()
    cluster.wait_for_agent(cluster["s1"])
    cluster.apply(pod("second", nodeName="s1"))
    wait_for_mount_failure(cluster, "second", "already in use by the pod first")

    cluster.kubectl("delete", "pod", "first")
    wait_until("the second pod starts", lambda: is_ready(cluster.pods()["second"]))
