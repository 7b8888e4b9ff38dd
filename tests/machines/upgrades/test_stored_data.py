"""The stored data of earlier releases, after an upgrade.

$SKIFF_RELEASE_0_5 is commit 10ecefd2, $SKIFF_RELEASE_0_4 is 340bf618, and $SKIFF_RELEASE_0_3 is 1496f05a.
"""

import io
import json
import os
import shutil
import tarfile
import time
from pathlib import Path

import pytest

from harness.alerts import alerts, crashing, history, wait_for
from harness.bench import BINARY, Cluster, http_get, network_of, wait_until
from harness.compose import IDLE, Project, service, site
from harness.maintenance import deploy_held_site, states, wait_for_budget
from harness.moves import nodes_of
from harness.receiver import Receiver
from harness.record_fixtures import stored_value
from harness.tools import require_variable
from harness.upgrades import restart

pytestmark = pytest.mark.long


def deploy_shop(cluster, binary):
    """A site with a volume, a stored variable and a stored secret, in two releases. The first leaves a kept log."""
    web = site("hello") | {"environment": {"WORD": "${WORD}"}, "secrets": ["key"], "volumes": ["data:/data"]}
    web["command"][-1] = f"echo $$WORD; {web['command'][-1]}"
    shop = Project(cluster, "shop", {"web": web}, volumes={"data": {}}, secrets={"key": {"file": "key"}})
    shop.write("key", "secret")
    shop.write(".env", "WORD=one")
    shop("env", "import", binary=binary)
    for name in ("key", ".env"):
        (shop.dir / name).unlink()

    shop("up", binary=binary)
    shop("env", "set", "WORD=two", binary=binary)
    shop("up", binary=binary)
    shop("exec", "web", "sh", "-c", "echo saved >/data/rows", binary=binary)
    return shop


def site_history(cluster, binary):
    """The requests of each minute that had some."""
    report = json.loads(cluster["s1"].run(binary, "history", "--namespace=shop", "-o", "json").stdout)
    points = zip(report["times"], report["sites"][0]["points"], strict=True)
    return {start: point["requests"] for start, point in points if point and point["requests"]}


def record_fixtures(cluster, binary, folder):
    """Copies what the server has stored. `tests/fixtures/README.md` describes the files."""
    server = cluster["s1"]
    folder.mkdir(parents=True)
    server.run(binary, "backup", "create", folder / "backup.tar.gz", "--volumes")
    server.run(binary, "backup", "create")
    shutil.copytree(server.data_dir / "backups", folder / "incremental")
    shutil.copytree(server.data_dir / "agent/history", folder / "history")
    shutil.copytree(server.data_dir / "agent/kept-logs/shop", folder / "kept/shop")

    (folder / "operations.json").write_bytes(stored_value(folder / "backup.tar.gz", "cluster/operations", "operations"))
    (folder / "alerts.json").write_bytes(stored_value(folder / "backup.tar.gz", "alerts/ledger", "term"))


def test_the_variables_history_and_running_drain_of_0_5_survive(bench):
    old = require_variable("SKIFF_RELEASE_0_5")
    cluster = Cluster(bench, agents=1, server_flags=["--backup-incremental", "--backup-no-images"], binary=old)
    server = cluster["s1"]
    deploy_held_site(cluster, "a1")
    cluster.kubectl("cordon", "a1")

    with Receiver(bench) as receiver:
        server.run(old, "alerts", "add", receiver.url())
        cluster.apply(crashing("crashing"))
        shop = deploy_shop(cluster, old)
        with network_of(bench.pid):
            for _ in range(20):
                http_get(server.address, host="shop.example")
        next_minute = time.time() // 60 * 60 + 60
        wait_for(receiver, "firing", "crashing", timeout=300)

        # A node writes the minutes that have ended when it stops.
        wait_until("the minute has ended", lambda: time.time() > next_minute + 5, timeout=90, pause=1)
        requests = site_history(cluster, old)
        assert sum(requests.values()) >= 20
        restart(cluster, old)

        server.spawn(old, "drain", "--delete-emptydir-data", "a1")
        wait_for_budget(cluster)
        if folder := os.environ.get("SKIFF_RECORD_FIXTURES"):
            record_fixtures(cluster, old, Path(folder))

    [drain] = cluster.get("/skiff/operations")
    pods = shop("ps", "-q", binary=old).stdout
    restart(cluster, BINARY)
    assert site_history(cluster, BINARY).items() >= requests.items()

    wait_for_budget(cluster)
    cluster.kubectl("delete", "poddisruptionbudget", "web")
    wait_until("the drain ends", lambda: states(cluster) == ["done"], timeout=120)
    assert cluster.get("/skiff/operations")[0]["id"] == drain["id"] and nodes_of(cluster, "web") == ["s1"]

    shop("up")
    assert shop("ps", "-q").stdout == pods
    shop("up", "--force-recreate")
    assert shop.sh("web", "echo $WORD $(cat /run/secrets/key /data/rows)") == "two secretsaved"


def test_a_project_of_0_4_keeps_its_pods_releases_logs_and_backups(bench):
    old = require_variable("SKIFF_RELEASE_0_4")
    cluster = Cluster(bench, agents=0, binary=old)
    server = cluster["s1"]
    db = service(f"echo $$WORD; {IDLE}", env_file="db.env", secrets=["key"], volumes=["./data:/data"])
    # Without the address, the port would gain IPv6, which is a release.
    db["ports"] = ["0.0.0.0:81:80"]
    shop = Project(cluster, "shop", {"db": db}, secrets={"key": {"file": "key"}})
    shop.write("key", "secret")
    shop.write("data/rows", "saved")
    for word in ("one", "two"):
        shop.write("db.env", f"WORD={word}")
        shop("up", binary=old)
    file = bench.dir / "backup.tar.gz"
    server.run(old, "backup", "create", file, "--volumes")
    shop.write("data/rows", "newer")
    pods = shop("ps", "-q").stdout
    releases = shop("history", binary=old).stdout

    restart(cluster, BINARY)
    for binary in (BINARY, old, BINARY):
        shop("up", binary=binary)
        assert (shop("ps", "-q").stdout, shop("history").stdout) == (pods, releases)
    assert shop("logs", "--all", "--no-log-prefix").stdout.split() == ["one", "two"]

    # Each client returns to a release of the other.
    shop.write("db.env", "WORD=three")
    shop("up")
    for binary, number, word in [(BINARY, "1", "one"), (old, "3", "three")]:
        shop("rollback", number, binary=binary)
        assert shop.sh("db", "echo $WORD") == word

    # The earlier client knows no copies, and still uses the copy's folder.
    server.skiff("backup", "restore", file, "--namespace=shop", "--name=copy")
    del db["ports"]
    shop("-p", "copy", "up", binary=old)
    assert shop("-p", "copy", "exec", "db", "cat", "/data/rows").stdout == "saved"

    server.skiff("backup", "restore", file, f"--volume=shop:{shop.dir}/data")
    wait_until("the folder is restored", lambda: shop.sh("db", "cat /data/rows") == "saved")


def test_an_alert_of_0_4_is_resolved_and_not_repeated(bench):
    cluster = Cluster(bench, agents=0, binary=require_variable("SKIFF_RELEASE_0_4"))
    with Receiver(bench) as receiver:
        alerts(cluster, "add", receiver.url())
        cluster.apply(crashing("web"))
        wait_for(receiver, "firing", "web", timeout=300)

        restart(cluster, BINARY)
        cluster.kubectl("delete", "deployment", "web")
        wait_for(receiver, "resolved", "web", timeout=300)
        assert history(receiver) == [("firing", "web"), ("resolved", "web")]


def without_folders(file):
    """Gives a backup the two documents of 0.3.0."""
    with tarfile.open(fileobj=io.BytesIO(file.read_bytes())) as source, tarfile.open(file, "w:gz") as target:
        for entry in source:
            content = source.extractfile(entry).read()
            if entry.name == "manifest.json":
                content = json.dumps({**json.loads(content), "version": "0.3.0+1496f05a"}).encode()
            elif entry.name == "summary.json":
                content = json.dumps({key: json.loads(content)[key] for key in ("images", "volumes")}).encode()

            entry.size = len(content)
            target.addfile(entry, io.BytesIO(content))


@pytest.mark.parametrize("release", ["SKIFF_RELEASE_0_3", "SKIFF_RELEASE_0_4"])
def test_a_backup_that_lists_no_folders_starts_no_database_empty(bench, release):
    old = require_variable(release)
    cluster = Cluster(bench, agents=0, binary=old)
    server = cluster["s1"]
    for name in ("removed", "running"):
        db = service(f"test -e /data/rows || echo fresh >/data/rows; {IDLE}", volumes=[f"/var/lib/{name}:/data"])
        project = Project(cluster, name, {"db": db})
        project("up", binary=old)
        if name == "removed":
            project("down", binary=old)

    # 0.4.0 also notes a folder on the project's Services.
    cluster.kubectl("-n", "running", "delete", "services", "--all")
    file = bench.dir / "backup.tar.gz"
    server.run(old, "backup", "create", file, "--images")
    if release == "SKIFF_RELEASE_0_4":
        without_folders(file)
    assert "running:/var/lib/running" in server.run(BINARY, "backup", "verify", file).stderr

    server.power_off()
    server.boot().sh("rm -rf /var/lib/skiff /var/lib/removed /var/lib/running")
    done = server.run(BINARY, "backup", "restore", file)
    assert "removed:/var/lib/removed" in done.stderr
    assert "running:/var/lib/running: not in the backup; its pods wait" in done.stdout

    server.start(binary=BINARY)
    wait_until("the pod waits", lambda: "had data" in cluster.kubectl("-n", "running", "get", "events").stdout)
    server.sh("mkdir /var/lib/new; echo precious >/var/lib/new/rows; mv -T /var/lib/new /var/lib/running")
    wait_until("it has its data", lambda: project.sh("db", "cat /data/rows") == "precious", timeout=120)
