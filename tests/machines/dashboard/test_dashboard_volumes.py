"""Volumes on the dashboard's map and Volumes page in Chromium: backups, a move, limited rights and a lost node."""

import json
import re

import pytest

from harness.bench import BINARY, Cluster, workload
from harness.browser import ESCAPES, MARKUP, Dashboard, expect, inspect, press
from harness.volume_backups import annotate
from harness.volumes import VOLUMES, claim, in_volume, listed, pod_with, running_on

pytestmark = pytest.mark.long

STATUS = "**/skiff/admin/backup/status"
AGE = r"\d+[sm] ago"


def cell(dashboard, name, column):
    return dashboard.page.locator(f"tr[data-volume='default/{name}'] [data-label={column}]")


def on_map(dashboard, node, name):
    return dashboard.page.locator(f"[data-node={node}] [data-volume='default/{name}']")


def start_database(cluster):
    """Starts a pod on s1 that exits only once /db/exit exists, which lets the test hold a move."""
    pod = pod_with("db", "wal")
    pod["terminationGracePeriodSeconds"] = 600
    wait = ["sh", "-c", "until [ -e /db/exit ]; do sleep 0.2; done; rm /db/exit"]
    pod["containers"][0]["lifecycle"] = {"preStop": {"exec": {"command": wait}}}

    cluster.kubectl("cordon", "a1")
    database = workload("StatefulSet", "db", pod, {"skiff.dev/backup-pause": "60s"})
    cluster.apply(claim("db"), claim("wal"), claim("unused"), database)
    running_on(cluster, "db", "s1")
    cluster.kubectl("uncordon", "a1")
    in_volume(cluster, "db", "head -c 3M /dev/urandom >table")


def check_list(dashboard):
    rows = dashboard.page.locator("tbody tr")
    expect(on_map(dashboard, "s1", "db")).to_have_text("dbNo good backup")
    on_map(dashboard, "s1", "db").get_by_role("link").click()
    expect(rows.locator("td")).to_have_text(["default/db", "s1", "1 GiB", "\u2013", "db-0", "No good backup", "Bound"])

    dashboard.go("volumes")
    expect(rows.filter(has_text="default/unused")).to_contain_text("Pending")
    notice = dashboard.page.locator(".notice")
    expect(notice).to_contain_text(re.compile(r"No good backup of default/db, default/wal\..*--backup-incremental"))

    press(dashboard.page, "Measure use")
    expect(cell(dashboard, "db", "Used")).to_have_text("3 MiB")
    inspect(dashboard, "volumes")


def check_unknown_backups(dashboard):
    main = dashboard.page.get_by_role("main")
    for response, reason in [
        ({"status": 404}, "older release"),
        ({"status": 403}, "needs the role cluster-admin"),
        ({"json": {"now": "2026-01-01T00:00:00Z", "servers": []}}, "older release"),
    ]:
        dashboard.page.route(STATUS, lambda route, _request, response=response: route.fulfill(**response))
        dashboard.page.reload()
        expect(main).to_contain_text(reason)
        expect(cell(dashboard, "db", "Backup")).to_have_text("Unknown")
        expect(main).not_to_contain_text("No good backup")
        dashboard.page.unroute(STATUS)


def check_backups(cluster, dashboard):
    def back_up(hook, pause):
        annotate(cluster, "pre.hook.backup.velero.io/command", hook)
        annotate(cluster, "skiff.dev/backup-pause", pause)
        cluster["s1"].skiff("backup", "create", "--quiet")

    backup = cell(dashboard, "db", "Backup")
    back_up("false", "0s")
    expect(backup).to_have_text("No good backupNewest copy not consistent")

    back_up("true", "60s")
    expect(backup).to_have_text(re.compile(f"^{AGE}$"))
    expect(dashboard.page.locator(".notice")).to_have_count(0)

    back_up("false", "0s")
    expect(backup).to_have_text(re.compile(f"^{AGE}Newest copy not consistent$"))
    dashboard.go("map")
    expect(on_map(dashboard, "s1", "db")).to_have_text("dbBackup not consistent")


def check_move(cluster, dashboard):
    move = cluster["s1"].spawn(BINARY, "volume", "move", "db", "--to", "a1")
    for name in "db", "wal":
        expect(on_map(dashboard, "s1", name)).to_contain_text("Moving to a1")
        expect(on_map(dashboard, "a1", name)).to_contain_text("Arriving from s1")
    inspect(dashboard, "map-moving")

    dashboard.go("volumes")
    expect(dashboard.page.get_by_role("main")).to_contain_text("Moving to a1Stopping its pods")
    inspect(dashboard, "volumes-moving")

    in_volume(cluster, "db", "touch exit")
    expect(cell(dashboard, "db", "Node")).to_have_text("a1")
    assert move.wait(60) == 0
    expect(dashboard.page.locator("tbody .prose")).to_have_text(["Bound", "Pending", "Bound"])


def check_annotations_stay_text(cluster, dashboard):
    main = dashboard.page.get_by_role("main")
    volume = listed(cluster, "db")[0]["volume"]
    failed = {"id": 2**40, "from": "a1", "to": "s1", "volumes": [{"name": volume}], "phase": "Failed"}
    failed["error"] = MARKUP + ESCAPES

    for ignored in "{", "null", json.dumps(failed | {"volumes": [{"name": "another"}, {"name": volume}]}):
        cluster.kubectl("annotate", "--overwrite", "pv", volume, f"skiff.dev/move={json.dumps(failed)}")
        expect(main).to_contain_text(f"Move failedNot moved to s1: {MARKUP}␛[31m")
        expect(main.locator("img, script")).to_have_count(0)

        cluster.kubectl("annotate", "--overwrite", "pv", volume, f"skiff.dev/move={ignored}")
        expect(main.locator("tbody .prose")).to_have_text(["Bound", "Pending", "Bound"])


def check_lost_node(cluster, dashboard):
    cluster.suspect_quickly(cluster["a1"])
    cluster["a1"].power_off()
    dashboard.go("map")
    expect(on_map(dashboard, "a1", "db")).to_have_text("dbNode unreachable")
    expect(on_map(dashboard, "s1", "db")).to_have_count(0)
    inspect(dashboard, "map-unreachable")

    dashboard.go("volumes")
    press(dashboard.page, "Measure use")
    expect(dashboard.page.get_by_role("main")).to_contain_text("Cannot measure volumes on a1")


def check_volumes_without_a_claim(cluster, dashboard):
    def volume(name, **source):
        spec = {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "2Gi"}, **source}
        return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec}

    csi = {"driver": "local-path.skiff.dev", "volumeAttributes": {"node": "gone"}}
    stranded = [volume(f"old-{n}", csi=csi | {"volumeHandle": f"old-{n}"}) for n in range(5)]
    cluster.apply(volume("host", hostPath={"path": "/srv/data"}), *stranded)
    expect(dashboard.page.locator("[data-volume=host]")).to_contain_text("Not backed up by Skiff")

    dashboard.go("map")
    shown = dashboard.page.locator("[data-volume]")
    dashboard.page.get_by_role("searchbox").fill("node removed")
    expect(shown).to_have_count(4)
    press(dashboard.page, "Show all 5 volumes")
    expect(shown).to_have_text([f"old-{n}Node removed" for n in range(5)])


def check_user_of_one_namespace(cluster):
    kubeconfig = cluster.bench.dir / "viewer.kubeconfig"
    create = ["kubeconfig", "create", "viewer", "--clusterrole=view", "--namespace=default", f"--file={kubeconfig}"]
    cluster["s1"].skiff(*create, f"--kubeconfig={cluster.kubeconfig}")

    with Dashboard(cluster.bench, kubeconfig) as viewer:
        viewer.go("volumes")
        expect(viewer.page.get_by_role("main")).to_contain_text("you do not have access to PersistentVolumes")
        for column, text in {"Node": "Unknown", "Size": "1 GiB", "Backup": "Unknown"}.items():
            expect(cell(viewer, "db", column)).to_have_text(text)


def test_the_dashboard_follows_volumes_through_backups_a_move_and_the_loss_of_their_node(bench):
    cluster = Cluster(bench, agents=1, server_flags=["--backup-volumes"])
    for machine in cluster.machines:
        machine.sh(f"mkdir -p {VOLUMES}; mount -t tmpfs -o size=100M volumes {VOLUMES}")
    start_database(cluster)
    check_user_of_one_namespace(cluster)

    with Dashboard(bench, cluster.kubeconfig) as dashboard:
        check_list(dashboard)
        check_unknown_backups(dashboard)
        check_backups(cluster, dashboard)
        check_move(cluster, dashboard)
        check_annotations_stay_text(cluster, dashboard)
        check_lost_node(cluster, dashboard)
        check_volumes_without_a_claim(cluster, dashboard)
