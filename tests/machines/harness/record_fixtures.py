"""Lets an earlier release write the files that `tests/fixtures/README.md` describes. Run it as root in tests/machines.

python -m harness.record_fixtures alerts|backup|data BINARY FOLDER
"""

import contextlib
import json
import shutil
import sys
import tarfile
import tempfile
from pathlib import Path

from harness.alerts import crashing, wait_for
from harness.bench import Bench, Cluster, run, use_long_failure_timeouts, wait_until, workload, write_image
from harness.compose import IDLE, Project, service
from harness.receiver import Receiver
from harness.volumes import claim, pod_with


def stored_value(backup, key, first_field):
    """The JSON object that a backup's store has under /skiff/KEY, unchanged."""
    with tarfile.open(backup) as archive:
        parts = [archive.extractfile(entry).read() for entry in archive if "store.snapshot" in entry.name]
    snapshot = b"".join(parts).decode("latin-1")

    # The snapshot has each version of a key in ascending order, followed by its value.
    start = snapshot.index(f'{{"{first_field}":', snapshot.rindex(f"/skiff/{key}"))
    _, end = json.JSONDecoder().raw_decode(snapshot, start)
    return snapshot[start:end].encode("latin-1")


def record_alerts(cluster, _binary, folder):
    server = cluster["s1"]
    backup = cluster.bench.dir / "backup.tar.gz"

    with Receiver(cluster.bench) as receiver:
        server.skiff("alerts", "add", receiver.url())
        cluster.apply(crashing("crashing"))
        wait_for(receiver, "firing", "crashing", timeout=300)
        server.skiff("backup", "create", backup)

    (folder / "alerts.json").write_bytes(stored_value(backup, "alerts/ledger", "term"))


def record_backup(cluster, binary, folder):
    server = cluster["s1"]
    db = service(f"echo $$WORD; {IDLE}", env_file="db.env", secrets=["key"], volumes=["/var/lib/shop:/data"])
    shop = Project(cluster, "shop", {"db": db}, secrets={"key": {"file": "key"}})
    shop.write("key", "secret")
    for word in ("one", "two"):
        shop.write("db.env", f"WORD={word}")
        shop("up", binary=binary)
    server.sh("cd /var/lib/shop; echo saved >rows; chown 70:71 rows; chmod 640 rows; ln -s rows link")

    # One replicated volume makes a backup format 3, even without Ceph.
    spec = {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "storageClassName": "replicated"}
    spec["csi"] = {"driver": "replicated.skiff.dev", "volumeHandle": "unused"}
    unused = claim("unused")
    unused["metadata"]["annotations"] = {"skiff.dev/no-backup": "true"}
    unused["spec"] |= {"storageClassName": "replicated", "volumeName": "unused"}
    cluster.apply(
        {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "unused"}, "spec": spec}, unused
    )
    cluster.kubectl("wait", "pvc/unused", "--for=jsonpath={.status.phase}=Bound")

    server.skiff("backup", "create", folder / "backup.tar.gz", "--volumes")
    kept = server.data_dir / "agent/kept-logs/shop"
    wait_until("the first release's log is kept", lambda: list(kept.rglob("*.log")))
    shutil.copytree(kept, folder / "kept/shop")


def record_data(cluster, _binary, folder):
    server = cluster["s1"]
    cluster.kubectl("create", "configmap", "settings", "--from-literal=color=green")
    cluster.kubectl("create", "secret", "generic", "password", "--from-literal=password=hunter2")
    cluster.kubectl("create", "configmap", "deleted")
    cluster.kubectl("delete", "configmap", "deleted")

    write_image(cluster.bench.dir / "empty.tar", "empty:test", bytes(1024))
    server.skiff("image", "import", cluster.bench.dir / "empty.tar")

    pod = pod_with("data")
    if "local-path" in cluster.kubectl("get", "storageclasses", check=False).stdout:
        cluster.apply(claim("data"))
    else:
        pod["volumes"] = [{"name": "data", "emptyDir": {}}]
    cluster.apply(workload("Deployment", "web", pod))
    [name] = cluster.wait_for_pods(1)
    cluster.kubectl("exec", name, "--", "sh", "-c", "echo saved >/data/rows")

    server.stop()
    server.power_off()
    blobs = (server.data_dir / "server/images").rglob("*")
    large = [path.relative_to(server.data_dir) for path in blobs if path.is_file() and path.stat().st_size > 100_000]
    excluded = [f"--exclude=./{path}" for path in ["agent/run", "agent/images", *large]]
    run("tar", "-czf", folder / "data.tar.gz", "--numeric-owner", "--sparse", *excluded, "-C", server.data_dir, ".")


def main(kind, binary, folder):
    record = {"alerts": record_alerts, "backup": record_backup, "data": record_data}[kind]
    folder = Path(folder).resolve()
    folder.mkdir(parents=True, exist_ok=True)
    use_long_failure_timeouts(True)

    with contextlib.closing(Bench(Path(tempfile.mkdtemp(prefix="machines-")))) as bench:
        record(Cluster(bench, agents=0, binary=binary), binary, folder)


if __name__ == "__main__":
    main(*sys.argv[1:])
