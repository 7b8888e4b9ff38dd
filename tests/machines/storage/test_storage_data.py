"""Backups, restores and `skiff volume move --class` of replicated volumes."""

import json
import signal
import time

import pytest

from harness.bench import BINARY, wait_until, workload
from harness.commit_log import CommitLog
from harness.pgbench import kill_client
from harness.storage import Database, claim, small_cluster
from harness.volume_backups import fill, take
from harness.volumes import FINGERPRINT, in_volume, listed, pod_with, rejected, running_on

pytestmark = pytest.mark.long

HOOKS = {
    "pre.hook.backup.velero.io/command": '["sh", "-c", "echo pre >/db/hook; test ! -e /db/fail"]',
    "post.hook.backup.velero.io/command": '["sh", "-c", "echo post >/db/hook"]',
}
# Leaves two images without a header, as at the start of their creation, and exits during the removal of a clone.
INTERRUPTED = """import os, rados, rbd
ceph = rados.Rados(conffile="")
ceph.connect()
pool = ceph.open_ioctx("volumes")
for name in "being-created", "skiff-temporary-of-a-former-node":
    rbd.RBD().create(pool, name, 1 << 20, features=1)
    with rbd.Image(pool, name, read_only=True) as image:
        pool.remove_object("rbd_header." + image.id())
rbd.RBD().create(pool, "parent", 256 << 20, features=1)
with rbd.Image(pool, "parent") as parent:
    parent.create_snap("base")
    rbd.RBD().clone(pool, "parent", "base", pool, "skiff-deleted-clone", features=1)
    parent.remove_snap("base")
rbd.RBD().remove(pool, "skiff-deleted-clone", on_progress=lambda *_: os._exit(0))
"""


def shell(cluster, script, name="db", namespace="default"):
    """Runs a script in the volume of a workload, once its pod runs."""
    command = ["exec", "-n", namespace, f"{name}-0", "--", "sh", "-c", f"cd /{name} && {script}"]
    return wait_until(f"{name} runs `{script}`", lambda: cluster.kubectl(*command), 90).stdout


def volume(cluster):
    (only,) = cluster.get("/api/v1/persistentvolumes")["items"]
    return only


def images(cluster):
    """Those outside the trash."""
    return [name for name in cluster.ceph("rbd", "ls", "volumes").split() if not name.startswith("skiff-trash-")]


def wait_for_class(cluster, expected):
    def has_class():
        found = cluster.get("/api/v1/namespaces/default/persistentvolumeclaims/db")
        return found["spec"]["storageClassName"] == expected and not found["status"].get("conditions")

    wait_until(f"the claim has the class {expected}", has_class)


def copies(cluster, file):
    described = json.loads(cluster.skiff("backup", "verify", file, "-o", "json").stdout)
    assert described["format"] == 3
    return {found["claim"]: found["copy"] for found in described["volumes"]}


def test_a_volume_changes_its_class_and_mistakes_stop_nothing(bench):
    cluster = small_cluster(bench, enable=False)
    cluster.apply(claim("db", "1Mi", "local-path"), workload("StatefulSet", "db", pod_with("db")))
    uid = running_on(cluster, "db", "a1")
    original = fill(cluster, "db")
    move = ["volume", "move", "db"]

    assert "skiff storage enable" in rejected(cluster, *move, "--class=replicated")
    cluster.enable()
    assert "does not fit into the 1Mi" in rejected(cluster, *move, "--class=replicated")
    assert "leave out --to" in rejected(cluster, *move, "--class=replicated", "--to=s1")
    manifest = claim("db", "64Mi", "local-path")
    cluster.apply(manifest)

    # Only the copy shows that the file system leaves too little for this.
    in_volume(cluster, "db", "head -c 60M /dev/urandom >filler")
    assert "raise the storage request" in rejected(cluster, *move, "--class=replicated")
    in_volume(cluster, "db", "rm filler; touch -d 2001-02-03 .")
    assert "from a1 to replicated storage" in cluster.skiff(*move, "--class=replicated", "--dry-run").stdout
    assert running_on(cluster, "db", "a1") == uid
    wait_until("the unused image is deleted", lambda: not images(cluster))

    for flags, node in ([], "a1"), (["--to=a2"], "a2"):
        cluster.skiff(*move, "--class=replicated")
        wait_for_class(cluster, "replicated")
        cluster.apply(manifest)
        wait_for_class(cluster, "replicated")
        (row,) = listed(cluster, "db")
        assert row["replicated"] and row["node"] is None and row["usedBytes"] > 3 << 20
        assert listed(cluster, "db", "--trash")[-1]["reason"] == "moved"
        assert "already" in cluster.skiff(*move, "--class=replicated").stdout
        assert "add --class local-path" in rejected(cluster, *move, "--to=s1")

        cluster.skiff(*move, "--class=local-path", *flags)
        wait_for_class(cluster, "local-path")
        running_on(cluster, "db", node)
        assert in_volume(cluster, "db", FINGERPRINT) == original
        wait_until("the image is deleted", lambda: not images(cluster))

    cluster.skiff(*move, "--class=replicated")
    cluster.kubectl("delete", "statefulset/db", "pvc/db")
    wait_until("the volume is reclaimed", lambda: not cluster.get("/api/v1/persistentvolumes")["items"])
    wait_until("its image is deleted", lambda: not images(cluster))


def state_of_move(cluster):
    return json.loads(volume(cluster)["metadata"]["annotations"].get("skiff.dev/move", "{}"))


@pytest.mark.parametrize("victim", ["leader", "agents", "power"])
def test_an_interrupted_change_of_class_loses_no_commit(bench, victim):
    cluster = small_cluster(bench)
    cluster.kubectl("cordon", "s1")
    database = Database(cluster, prefer="a1", storage_class="local-path")
    phases = ["Stopping"] if victim == "power" else ["Copying", "Stopping", "Switched"]

    with CommitLog(database) as log:
        for phase, target in [(phase, target) for phase in phases for target in ("replicated", "local-path")]:
            command = ["volume", "move", "db", "--class", target]
            client = cluster["s1"].spawn(BINARY, *command)
            # Some phases are shorter than the interval of wait_until.
            while (move := state_of_move(cluster)).get("phase") != phase and client.poll() is None:
                time.sleep(0.005)
            time.sleep(0 if phase == "Switched" else 1)

            kill_client(client)
            if victim == "power":
                cluster.power_off(cluster[move["from"]])
                cluster.power_on(cluster[move["from"]])
            for machine in {"leader": cluster.servers, "agents": cluster.agents, "power": []}[victim]:
                machine.restart(signal.SIGKILL)

            wait_until("the move ends", lambda: state_of_move(cluster).get("phase") in (None, "Failed"), 180)
            print(victim, move.get("phase"), target, "->", state_of_move(cluster).get("error", "moved"), flush=True)
            log.wait_for_commit()
            wait_until("one copy is left", lambda: has_one_copy(cluster))

            wait_until("the repeated command succeeds", lambda command=command: cluster.skiff(*command), 120)
            log.wait_for_commit()
            log.check()
    database.check_integrity()


def has_one_copy(cluster):
    directories = [path.name for machine in cluster.machines for path in machine.data_dir.glob("agent/volumes/pvc-*")]
    found = directories + images(cluster)
    print("copies:", found)
    return found == [volume(cluster)["spec"]["csi"]["volumeHandle"]]


def test_an_interrupted_removal_or_clone_leaves_no_image(bench):
    cluster = small_cluster(bench)
    cluster.ceph("python3", "-c", INTERRUPTED)

    # An agent collects garbage when it starts.
    cluster["a1"].restart(signal.SIGKILL)
    wait_until("only the volumes are left", lambda: sorted(images(cluster)) == ["being-created", "parent"])
    wait_until("the snapshot is freed", lambda: not cluster.ceph("rbd", "snap", "ls", "--all", "volumes/parent"))


@pytest.mark.parametrize("kind", ["incremental", "file"])
def test_backups_read_snapshots_and_restore_into_the_class(bench, kind):
    cluster = small_cluster(bench)
    cluster.apply(claim("db", "128Mi"), claim("unused", "64Mi"), workload("StatefulSet", "db", pod_with("db"), HOOKS))

    def backup(name):
        return take(cluster["s1"], *([bench.dir / name, "--volumes"] if kind == "file" else []))

    checksum = shell(cluster, "echo first >rows; dd if=/dev/urandom of=table bs=1M count=70 && md5sum table")
    first = backup("first")
    assert copies(cluster, first) == {"default/db": "consistent", "default/unused": "consistent"}
    assert shell(cluster, "cat hook") == "post\n"
    assert listed(cluster, "db")[0]["lastBackup"]

    cluster.kubectl("cordon", "s1", "a1")
    cluster.delete_statefulset_pod("db-0")
    running_on(cluster, "db", "a2")
    shell(cluster, "echo second >rows; rm table; touch fail")
    assert copies(cluster, backup("failed-hook"))["default/db"] == "whileInUse"
    shell(cluster, "echo latest >rows; rm fail")
    latest = backup("latest")

    # No pod starts on the partial data of an interrupted restore.
    client = cluster["s1"].spawn(BINARY, "backup", "restore", first, "--volume=db")
    wait_until("it writes", lambda: "incomplete" in str(cluster.get("/api/v1/persistentvolumes")))
    kill_client(client)
    assert listed(cluster, "db")[0]["status"].startswith("restoring")
    assert [pod["status"]["phase"] for pod in cluster.pods("db").values()] == ["Pending"]
    cluster.skiff("backup", "restore", first, "--volume=db")
    assert shell(cluster, "cat rows hook; md5sum table") == "first\npre\n" + checksum

    (replaced,) = listed(cluster, "db", "--trash")
    cluster.skiff("volume", "undelete", "db", "--id", replaced["id"], "--name=replaced")
    assert in_volume(cluster, "replaced", "cat rows") == "latest\n"
    assert "keep the data of default/db" in cluster.skiff("backup", "restore", latest, "--namespace=default").stdout
    assert "storage is available" in rejected(cluster, "backup", "restore", first, "--volume=db", "--class=local-path")

    cluster.skiff("backup", "restore", latest, "--namespace=default", "--name=copy")
    assert shell(cluster, "cat rows", namespace="copy") == "latest\n"
    wait_until("each claim has one image", lambda: len(images(cluster)) == 4)
    cluster.kubectl("delete", "namespace", "copy")
    wait_until("the restored volumes are reclaimed", lambda: len(images(cluster)) == 2)


def restore_cluster(bench, is_storage_lost):
    """Restores a backup of a volume that has changed since. Returns the cluster, the backup and the printed steps."""
    cluster = small_cluster(bench)
    s1 = cluster["s1"]
    cluster.apply(claim("db", "64Mi"), workload("StatefulSet", "db", pod_with("db")))
    shell(cluster, "echo saved >rows")
    file = take(s1, bench.dir / "backup", "--volumes")
    shell(cluster, "echo newer >rows; sync rows")

    cluster.power_off(*cluster.machines)
    for machine in cluster.machines:
        machine.boot()
        if is_storage_lost:
            machine.sh("rm -r /var/lib/skiff/agent/storage")
    steps = s1.skiff("backup", "restore", file).stdout
    start(cluster, [s1] if is_storage_lost else cluster.machines)
    return cluster, file, steps


def start(cluster, machines):
    for machine in machines:
        machine.start()
    for machine in machines:
        cluster.wait_for_agent(machine)


def test_a_restored_cluster_finds_its_storage(bench):
    cluster, file, _ = restore_cluster(bench, is_storage_lost=False)
    cluster.wait_for_health()
    assert shell(cluster, "cat rows") == "newer\n"

    cluster.skiff("backup", "restore", file, "--volume=db")
    assert shell(cluster, "cat rows") == "saved\n"


def test_the_printed_steps_recover_from_lost_storage(bench):
    cluster, file, steps = restore_cluster(bench, is_storage_lost=True)
    cluster.wait_for_health("Unavailable")
    assert cluster.kubectl("exec", "db-0", "--", "true", check=False).returncode != 0

    # The agent reconnects for a moment when it finds the restored cluster.
    restore = ("backup", "restore", file, "--volume=db")
    wait_until("the error names the flag", lambda: "add --class local-path" in rejected(cluster, *restore))

    command = steps.split("a. skiff ")[1].splitlines()[0]
    wait_until("the printed command succeeds", lambda: cluster.skiff(*command.replace("NODE", "s1").split()))
    assert shell(cluster, "cat rows") == "saved\n"
    wait_for_class(cluster, "local-path")

    cluster.kubectl("delete", "node", "a1", "a2")
    cluster.skiff("storage", "disable", "--yes", "--timeout=1m")
    cluster.skiff("backup", "restore", file, "--volume=db", "--name=copy", "--to=s1")
    assert in_volume(cluster, "copy", "cat rows") == "saved\n"

    for agent in cluster.agents:
        agent.sh("rm -r /var/lib/skiff")
    start(cluster, cluster.agents)
    cluster.wait_for_nodes()
    cluster.enable()
    cluster.skiff("volume", "move", "db", "--class=replicated")
    assert shell(cluster, "cat rows") == "saved\n"
