"""Backups, restores and recovery from lost quorum."""

import gzip
import json
import os
import re

import pytest

from harness.backups import create_counter, replace, revision, start_seaweedfs, use_server
from harness.bench import BINARY, GATEWAY, Cluster, is_ready, wait_until, web_pod, workload


def metric(cluster, name):
    return float(re.search(f"^{name} (.+)", cluster.kubectl("get", "--raw", "/metrics").stdout, re.MULTILINE)[1])


def files(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def test_scheduled_backups_report_failures_and_bad_files_change_nothing(bench):
    cluster = Cluster(bench, agents=0, server_flags=["--backup-interval=1s", "--backup-retention=2"])
    s1 = cluster["s1"]
    folder, seen = s1.data_dir / "backups", set()

    def three_were_taken():
        listed = {one["location"] for one in json.loads(s1.skiff("backup", "list", "-o", "json").stdout)}
        seen.update(listed)
        return len(seen) >= 3 and len(listed) == 2

    wait_until("old backups expire", three_were_taken)
    assert metric(cluster, "skiff_backup_last_timestamp_seconds") > 0
    s1.sh("cd /var/lib/skiff; mount --bind -o ro backups backups")
    assert "Read-only" in wait_until("an event reports it", lambda: cluster.events("BackupFailed"))[0]["message"]
    assert metric(cluster, "skiff_backup_failed") == 1
    assert "Read-only" in s1.skiff("status", check=False).stdout
    # The mount is busy while the server lists the folder.
    wait_until("the folder is unmounted", lambda: s1.sh("umount /var/lib/skiff/backups"))
    wait_until("backups resume", lambda: metric(cluster, "skiff_backup_failed") == 0)
    denied = cluster.kubectl("--as=someone", "get", "--raw", "/skiff/admin/backup/archive", check=False)
    assert "Forbidden" in denied.stderr
    s1.stop()

    good = max(folder.glob("scheduled-*")).read_bytes()
    before, bad = files(s1.data_dir / "server"), bench.dir / "bad"
    for content, expect in [
        (good[:-4], "truncated or corrupt"),
        (good[:5000] + bytes([good[5000] ^ 0xFF]) + good[5001:], "truncated or corrupt"),
        (gzip.compress(gzip.decompress(good).replace(b'"format": 1', b'"format": 9', 1)), "has format 9"),
        (b"", "not a Skiff backup"),
    ]:
        bad.write_bytes(content)
        for command in ("verify", "restore"):
            assert expect in s1.skiff("backup", command, bad, check=False).stderr
    assert files(s1.data_dir / "server") == before
    assert sorted(path.name for path in s1.data_dir.iterdir() if path.name != "logs") == ["agent", "backups", "server"]

    bad.write_bytes(good)
    assert "before-restore-1" in s1.skiff("backup", "restore", bad).stdout
    assert len(files(s1.data_dir / "before-restore-1/server")) == len(before)


@pytest.mark.parametrize(
    "state", ["running", *(pytest.param(s, marks=pytest.mark.long) for s in ("restarted", "stopped"))]
)
def test_recovers_from_lost_quorum(bench, state):
    cluster = Cluster(bench, servers=2, agents=0)
    s1, s2 = cluster.servers
    wait_until("both vote", lambda: "learner" not in s1.skiff("member", "ls").stdout)
    cluster.apply(workload("Deployment", "web", web_pod(nodeName="s1")))
    cluster.wait_for_pods(1)
    running, last_revision = cluster.web_servers(), revision(cluster)
    assert "have a quorum" in s1.skiff("recover", "--yes", check=False).stderr
    s2.power_off()
    if state == "restarted":
        s1.restart()
    wait_until("the log names the command", lambda: "skiff recover" in s1.log())
    if state == "stopped":
        s1.stop()
        assert "nothing was changed" in s1.skiff("recover", check=False).stderr
    s1.skiff("recover", "--yes")
    if state == "stopped":
        s1.start()
    wait_until("writes succeed", lambda: cluster.kubectl("create", "configmap", "after"))
    assert revision(cluster) > last_revision + 1_000_000
    cluster.wait_for_agent(s1)
    assert cluster.web_servers() == running


@pytest.mark.long
def test_restores_three_servers_and_names_lost_volumes(bench):
    cluster = Cluster(bench, servers=3, agents=1)
    old, a1, backup = cluster.servers, cluster["a1"], bench.dir / "backup"
    create_counter(cluster, "two", "s2")
    volume = create_counter(cluster, "three", "s3")
    create_counter(cluster, "absent", "a1")
    post = (old[2].data_dir / volume / "post").read_text()
    a1.power_off()
    created = old[1].skiff("backup", "create", backup, "--images", "--volumes", check=False)
    assert created.returncode == 1 and "lacks these volumes: default/absent on node a1" in created.stderr
    for server in old:
        server.power_off()

    s1, s2, s3 = (replace(cluster, server) for server in old)
    restored = s1.skiff("backup", "restore", backup).stdout
    assert "default/absent on node a1: not in the backup" in restored
    assert "--volumes-only --node s3" in restored
    s1.start("server")
    use_server(cluster, s1)
    s3.skiff("backup", "restore", backup, "--volumes-only")
    for server in (s2, s3):
        server.start("server", "--join", s1.address, "--token", cluster.token("--server"))
        wait_until("it joins", lambda s=server: "node is running" in s.log())
    wait_until("the pod runs", lambda: cluster.kubectl("exec", "three-0", "--", "cat", "/data/post").stdout == post)
    (lost,) = cluster.events("VolumeLost")
    assert "default/two on node s2" in lost["message"]
    assert len(json.loads(s1.skiff("member", "ls", "-o", "json").stdout)) == 3
    assert is_ready(cluster.get("/api/v1/nodes/s3"))


@pytest.mark.long
def test_overdue_backup_is_reported(bench):
    cluster = Cluster(bench, agents=0, server_flags=["--backup-interval=1s", "--backup-dir=/proc/none"])
    wait_until("an event reports it", lambda: cluster.events("BackupOverdue"))
    assert metric(cluster, "skiff_backup_overdue") == 1
    doctor = cluster["s1"].skiff("doctor", check=False)
    assert doctor.returncode == 1 and "/proc/none" in doctor.stdout


@pytest.mark.long
def test_uploads_encrypted_backups_to_s3(bench):
    store, s3 = start_seaweedfs(bench)
    key = bench.dir / "key"
    flags = ["--backup-s3=s3://backups/site a", "--backup-interval=2s", "--backup-retention=2", "--backup-images", *s3]
    assert "--backup-recipient" in store.skiff("server", *flags, "--advertise", GATEWAY, check=False).stderr
    recipient = bench.run(BINARY, "backup", "keygen", key).stdout.strip()
    cluster = Cluster(bench, agents=0, server_flags=[*flags, "--backup-recipient", recipient])
    s1, seen = cluster["s1"], set()
    # Enough for a multipart upload.
    (s1.data_dir / "server/manifests").mkdir(exist_ok=True)
    (s1.data_dir / "server/manifests/large.bin").write_bytes(large := os.urandom(9 << 20))

    def uploaded():
        listed = json.loads(store.skiff("backup", "list", "s3://backups/site a", "-o", "json", *s3).stdout)
        seen.update(one["location"] for one in listed)
        return len(seen) >= 3 and len(listed) == 2 and listed[-1]["bytes"] > len(large) and listed[-1]["location"]

    newest = wait_until("old objects expire", uploaded, 180)
    assert "s3://backups/site a/scheduled-s1-" in s1.skiff("backup", "list").stdout
    s1.power_off()
    new = replace(cluster, s1)
    assert "--identity" in new.skiff("backup", "restore", newest, *s3, check=False).stderr
    assert "credentials" in new.skiff("backup", "restore", newest, *s3[:2], "--s3-secret-key=x", check=False).stderr
    new.skiff("backup", "restore", newest, "-i", key, *s3)
    assert (new.data_dir / "server/manifests/large.bin").read_bytes() == large
    new.start("server")
    use_server(cluster, new)
