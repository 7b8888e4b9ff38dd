"""File backups of busy volumes: hooks, the pause, little disk space, and downloads that break."""

import http.server
import json
import re
import threading

import pytest

from harness.bench import BINARY, GATEWAY, Cluster, network_of, wait_until, workload
from harness.tools import require_programs
from harness.volume_backups import WRITER, annotate, restore, start
from harness.volumes import VOLUMES, claim, in_volume, listed, pod_with, running_on


def test_hooks_surround_the_copy_and_a_torn_copy_is_marked(bench):
    cluster = Cluster(bench, agents=0, server_flags=["--backup-volumes"])
    hooks = {
        "pre.hook.backup.velero.io/command": json.dumps(["sh", "-c", "echo dumped >/db/dump"]),
        "post.hook.backup.velero.io/command": json.dumps(["rm", "-f", "/db/dump"]),
        "skiff.dev/backup-pause": "60s",
    }
    s1 = start(cluster, hooks)

    def take():
        result = s1.skiff("backup", "create", "--quiet")
        return re.search(r"wrote (\S+)", result.stdout)[1], result.stderr

    def status():
        return s1.skiff("status", check=False).stdout

    assert "default/db has no good backup" in status()
    good, warnings = take()
    assert (restore(s1, good)[0] / "dump").read_text() == "dumped\n"
    assert "warning" not in warnings and in_volume(cluster, "db", "ls") == ""
    assert re.search("default/db was backed up .* ago$", status(), re.MULTILINE)
    last_good = listed(cluster, "db")[0]["lastBackup"]

    annotate(cluster, "skiff.dev/backup-pause", "0s")
    annotate(cluster, "pre.hook.backup.velero.io/command", "false")
    torn, warnings = take()
    for text in warnings, status(), restore(s1, torn)[1]:
        assert "not consistent" in text
    warnings = re.findall("^warning: (.*)", s1.skiff("backup", "list").stderr, re.MULTILINE)
    assert warnings == [f"the copy of default/db in {torn} is not consistent"]
    assert last_good and listed(cluster, "db")[0]["lastBackup"] == last_good

    events = str(wait_until("an event names the causes", lambda: cluster.events("BackupInconsistent")))
    assert "pre hook of the pod db-0 failed: it exited with 1" in events and "skiff.dev/backup-pause" in events

    annotate(cluster, "skiff.dev/backup-pause", "60s")
    annotate(cluster, "pre.hook.backup.velero.io/on-error", "Continue")
    assert "warning" not in take()[1]


def test_a_slow_volume_fails_alone_and_a_backup_stops_with_its_client(bench):
    cluster = Cluster(bench, agents=0, server_flags=["--backup-incremental", "--backup-volume-timeout=15s"])
    hooks = {
        "pre.hook.backup.velero.io/command": json.dumps(["sh", "-c", "touch /db/started; sleep 300"]),
        "pre.hook.backup.velero.io/timeout": "5m",
        "post.hook.backup.velero.io/command": json.dumps(["rm", "/db/started"]),
    }
    # The sync of a shared disk could take longer than the time limit.
    cluster["s1"].sh(f"mkdir -p {VOLUMES}; mount -t tmpfs volumes {VOLUMES}")
    s1 = start(cluster, hooks)
    cluster.apply(claim("sparse"), workload("StatefulSet", "sparse", pod_with("sparse")))
    running_on(cluster, "sparse", "s1")
    in_volume(cluster, "sparse", "truncate -s 8000G hole; echo end >>hole")

    def is_hook_running():
        return in_volume(cluster, "db", "ls") != ""

    for arguments in [], ["/var/lib/full.tar.gz", "--volumes"]:
        result = s1.skiff("backup", "create", "--quiet", *arguments, check=False)
        assert result.returncode == 1 and "default/sparse" not in result.stderr
        assert re.search("default/db.*longer than 15s.*--backup-volume-timeout", result.stderr)
        wait_until("the node gives up the pre hook, and runs the post hook", lambda: not is_hook_running())

    backups = s1.sh("ls /var/lib/skiff/backups").stdout.split()
    client = s1.spawn("sh", "-c", f"echo $$ >/var/lib/client; exec {BINARY} backup create")
    wait_until("the pre hook runs", is_hook_running)
    s1.sh("kill $(cat /var/lib/client)")
    wait_until("the backup stops", lambda: client.poll() is not None and not is_hook_running())

    annotate(cluster, "pre.hook.backup.velero.io/command", "true")
    s1.skiff("backup", "create", "--quiet")
    assert len(s1.sh("ls /var/lib/skiff/backups").stdout.split()) == len(backups) + 1


@pytest.mark.parametrize("disk", ["tmpfs", pytest.param("xfs", marks=[pytest.mark.long, pytest.mark.alone])])
def test_a_busy_file_that_takes_most_of_its_disk_is_saved_as_of_one_moment(bench, disk):
    if disk == "xfs":
        require_programs("mkfs.xfs")

    # Only a reflink copies the larger file within the default pause.
    mount, size_mib, annotations = {
        "tmpfs": ("mount -t tmpfs -o size=50M volumes", 30, {"skiff.dev/backup-pause": "100s"}),
        "xfs": ("truncate -s 2G /var/lib/disk; mkfs.xfs -q /var/lib/disk; mount -o loop /var/lib/disk", 1200, {}),
    }[disk]
    cluster = Cluster(bench, agents=0)
    cluster["s1"].sh(f"mkdir -p {VOLUMES}; {mount} {VOLUMES}")
    s1 = start(cluster, annotations)
    in_volume(cluster, "db", f"head -c {size_mib}M /dev/zero >table")
    cluster.kubectl("exec", "db-0", "--", "sh", "-c", f"({WRITER}) >/dev/null 2>&1 &", size_mib)
    wait_until("it writes", lambda: in_volume(cluster, "db", "tail -c 8 table").startswith("1"))

    s1.skiff("backup", "create", "/var/lib/backup.tar.gz", "--volumes", timeout=600)
    restored, warnings = restore(s1, "/var/lib/backup.tar.gz")
    with (restored / "table").open("rb") as table:
        first = int(table.read(8))
        table.seek(size_mib << 20)
        assert first - int(table.read()) in (0, 1)
    assert "not consistent" not in warnings
    cluster.kubectl("exec", "db-0", "--", "test", "!", "-e", "/tmp/failed")


def test_backups_with_volumes_stop_above_the_eviction_threshold(bench):
    s1 = bench.boot("s1")
    s1.sh("mount -t tmpfs -o size=2G disk /var/lib")
    s1.start("server", "--backup-volumes", "--eviction-hard", "nodefs.available<1600Mi")
    # The agent takes space for its copy of the binary while it starts.
    wait_until("the agent runs", lambda: "node is running" in s1.log())
    wait_until("a backup fits", lambda: s1.skiff("backup", "create"))

    s1.sh("fallocate -l $(($(df -B1M --output=avail /var/lib | tail -n 1) - 1612))M /var/lib/filler")
    assert "1620 MiB must stay free" in s1.skiff("backup", "create", check=False).stderr


def test_a_download_continues_after_each_cut(bench):
    Cluster(bench, agents=0)["s1"].skiff("backup", "create", bench.dir / "backup")
    content = (bench.dir / "backup").read_bytes()
    requests = []

    class Bucket(http.server.BaseHTTPRequestHandler):
        """Closes each connection after a tenth of the object. The object `gone` disappears after one request."""

        def do_GET(self):
            requests.append(self.headers)
            offset = int(re.search(r"\d+", self.headers.get("Range", "0"))[0])
            if offset and self.path.endswith("gone"):
                return self.send_error(404)

            self.send_response(206 if offset else 200)
            self.send_header("Content-Range", f"bytes {offset}-{len(content) - 1}/{len(content)}")
            self.send_header("Content-Length", len(content) - offset)
            self.send_header("Last-Modified", self.date_time_string(0))
            self.send_header("ETag", '"1"')
            self.end_headers()
            self.wfile.write(content[offset : offset + len(content) // 10])

    with network_of(bench.pid):
        server = http.server.HTTPServer((GATEWAY, 9000), Bucket)
    threading.Thread(target=server.serve_forever).start()
    variables = "AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=key AWS_SESSION_TOKEN=token AWS_DEFAULT_REGION=eu-west-3"
    verify = f"{variables} {BINARY} backup verify --s3-endpoint http://{GATEWAY}:9000 s3://backups"
    try:
        assert "the backup is intact" in bench.sh(f"{verify}/cut").stdout
        error = bench.sh(f"{verify}/gone", check=False).stderr
    finally:
        server.shutdown()
        server.server_close()

    assert "may be intact" in error and "corrupt" not in error
    assert all(sent["x-amz-security-token"] == "token" and "/eu-west-3/" in sent["Authorization"] for sent in requests)
