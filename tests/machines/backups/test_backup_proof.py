"""A backup counts only once it was read back, and covers the folders of Compose projects."""

import json
import re
import tarfile
from functools import partial

from backups import mock_bucket
from harness.backups import replace
from harness.bench import BINARY, Cluster, wait_until
from harness.folder_database import CACHE, DATA, FOLDER, SETTINGS, deploy_database, wait_for_rows


def take(server):
    return re.search(r"copied it to (\S+),", server.skiff("backup", "create").stderr)[1]


def problems(cluster):
    found = cluster.get("/skiff/health")["problems"]
    return {(one["kind"], one["subject"]["kind"]) for one in found if "Back" in one["kind"]}


def waits_for_data(cluster, name):
    events = [event for event in cluster.events("FailedMount") if event["involvedObject"]["name"].startswith(name)]
    return "had data, which is missing" in str(events)


def check_failures_are_reported(cluster, bucket):
    s1 = cluster["s1"]
    bucket.is_rejecting = True
    rejected = s1.skiff("backup", "create", check=False)
    assert rejected.returncode == 1 and "the bucket does not have the backup" in rejected.stderr
    expected = {("BackupFailing", "Backups"), ("BackupFailing", "Folder")}
    wait_until("the server and the folder have problems", lambda: problems(cluster) == expected)

    bucket.is_rejecting = False
    bucket.truncated_suffix = ".age"
    truncated = s1.skiff("backup", "create", check=False)
    assert truncated.returncode == 1 and "differs from the backup that was written" in truncated.stderr

    bucket.truncated_suffix = None
    take(s1)
    wait_until("the problems clear", lambda: problems(cluster) == set())


def damage_packs(bucket):
    intact = delete_from_repositories(bucket, "/data/")
    bucket.objects.update({key: bytes([content[0] ^ 1]) + content[1:] for key, content in intact.items()})
    return intact


def delete_from_repositories(bucket, part):
    keys = [key for key in bucket.objects if "/folder_" in key and part in key]
    return {key: bucket.objects.pop(key) for key in keys}


def check_lost_metadata_costs_no_backup(cluster, bucket, verify):
    delete_from_repositories(bucket, "/index/")
    for key in [key for key in bucket.objects if key.endswith("/config")]:
        bucket.objects[key] = b"damaged"
    assert re.search(r"warning: .*/repositories/.*`config` or `index` is damaged", verify().stderr)

    take(cluster["s1"])
    events = str(cluster.events("BackupDamaged"))
    assert "(config)" in events and "(index)" in events
    assert "/repositories/" not in verify().stderr
    assert "has lost data" not in cluster["s1"].skiff("backup", "list").stderr


def check_lost_data_is_a_problem_until_it_returns(cluster, bucket, lost):
    s1 = cluster["s1"]
    first = take(s1)
    wait_until("the loss is a problem", lambda: problems(cluster) == {("BackupDamaged", "Backups")})
    assert re.search("the copy of shop:.* has lost data", s1.skiff("backup", "list").stderr)

    bucket.objects.update(lost)
    take(s1)
    wait_until("the problem ends", lambda: problems(cluster) == set())
    return first


def check_a_disk_inside_blocks_a_restore_and_is_missed(cluster, restore):
    s1, a1 = cluster.machines
    a1.sh(f"mkdir {DATA}/wal; mount -t tmpfs disk {DATA}/wal")
    assert f"a disk is mounted inside {DATA}" in restore("--dry-run", check=False).stderr
    take(s1)

    a1.sh(f"umount {DATA}/wal")
    failed = s1.skiff("backup", "create", check=False)
    assert failed.returncode == 1 and f"not mounted at {DATA}/wal" in failed.stderr
    a1.skiff("start-empty", "volume", re.search(r"start-empty volume (\w+)", failed.stderr)[1], "--yes")


def check_a_replaced_folder_fails_its_backup(cluster):
    for change, undo in [
        (f"mv {DATA} {DATA}.old; mkdir {DATA}", f"rmdir {DATA}; mv {DATA}.old {DATA}"),
        (f"mount -t tmpfs disk {DATA}", f"umount {DATA}"),
    ]:
        cluster["a1"].sh(change)
        failed = cluster["s1"].skiff("backup", "create", check=False)
        assert failed.returncode == 1 and re.search(f"{DATA} was replaced.*skiff compose restart db", failed.stderr)
        cluster["a1"].sh(undo)


def test_a_folder_survives_a_faulty_bucket_and_the_loss_of_its_machine(bench):
    key = bench.dir / "key"
    recipient = bench.run(BINARY, "backup", "keygen", key).stdout.strip()
    flags = ["--backup-incremental", "--backup-no-images", "--backup-s3=s3://backups/site", *mock_bucket.FLAGS]
    source = ["-i", key, *mock_bucket.FLAGS]

    with mock_bucket.serving(bench) as bucket:
        cluster = Cluster(bench, agents=1, server_flags=[*flags, "--backup-recipient", recipient])
        s1, a1 = cluster.machines
        project = deploy_database(cluster, "a1")

        # The record is the tenant's to write, and names nothing that a backup reads.
        path = "/api/v1/namespaces/shop/configmaps/compose.shop"
        record = json.loads(cluster.get(path)["data"]["record.json"])
        record["binds"]["stolen"] = {"source": "/var/lib/other", "place": {"node": "a1"}}
        cluster.patch(path, {"data": {"record.json": json.dumps(record)}})

        # The alerts' ledger changes at any time, so a backup must not take it for a key.
        ledger = s1.data_dir / "server/alerts.json"
        ledger.write_text("{}")
        lacking = s1.skiff("backup", "create", bench.dir / "objects").stderr
        ledger.unlink()
        with tarfile.open(bench.dir / "objects") as archive:
            assert {"server/ca.key", "server/alerts.json"} & set(archive.getnames()) == {"server/ca.key"}

        assert re.search(f"{FOLDER} on node a1.*; pass --volumes", lacking)
        assert f"{CACHE} on node a1, as the annotation" in lacking
        check_failures_are_reported(cluster, bucket)

        backup = check_lost_data_is_a_problem_until_it_returns(cluster, bucket, damage_packs(bucket))
        assert cluster.events("BackupDamaged")
        described = json.loads(s1.skiff("backup", "verify", backup, "-o", "json", *source).stdout)
        copies = {folder["folder"]["path"]: folder["copy"] for folder in described["folders"]}
        assert copies == {DATA: "consistent", SETTINGS: "consistent", CACHE: "notRequested"}
        assert re.search(rf"{FOLDER} +a1 .*Z +Folder", s1.skiff("volume", "ls").stdout)

        check_lost_metadata_costs_no_backup(cluster, bucket, partial(s1.skiff, "backup", "verify", backup, *source))
        check_lost_data_is_a_problem_until_it_returns(cluster, bucket, delete_from_repositories(bucket, "/snapshots/"))
        check_a_replaced_folder_fails_its_backup(cluster)

        restore = partial(s1.skiff, "backup", "restore", backup, "--volume", FOLDER, *source)
        check_a_disk_inside_blocks_a_restore_and_is_missed(cluster, restore)
        nested = s1.skiff("backup", "restore", backup, "--volume", f"{FOLDER}/wal", *source, check=False)
        assert f"only as a part of the folder {FOLDER};" in nested.stderr

        project.sh("db", "echo mistake >/d/rows")
        restore()
        wait_for_rows(project, "precious")
        wait_until("the reader has the restored folder", lambda: project.sh("reader", "cat /d/rows") == "precious")
        assert a1.sh(f"cat {DATA}.before-restore-1/rows").stdout == "mistake\n"

        # The replacement knows nothing of the folder, and the database still waits for it.
        a1.power_off()
        cluster.kubectl("delete", "node", "a1")
        wait_until("its pods are gone", lambda: not any(row["status"] == "Running" for row in project.rows()))
        assert re.search(f"not covered: .*{FOLDER}.*whose Node is deleted", s1.skiff("backup", "list").stderr)
        assert ("NotBackedUp", "Folder") in problems(cluster)

        new = replace(cluster, a1)
        new.start("agent", "--server", s1.address, "--token", cluster.token())
        for name in ("db", "reader"):
            wait_until(f"{name} waits", partial(waits_for_data, cluster, name))
        new.sh(f"test ! -e {DATA}")

        s1.skiff("backup", "restore", backup, "--namespace", "shop", *source)
        wait_for_rows(project, "precious")
        wait_until("the reader starts", lambda: project.sh("reader", "cat /d/rows") == "precious")
