"""Replicated storage on the dashboard in Chromium, through the loss and return of a machine."""

import re

import pytest

from harness.browser import MARKUP, Dashboard, expect, inspect
from harness.storage import Database, StorageCluster

pytestmark = [pytest.mark.long, pytest.mark.alone]

STATUS = "**/skiff/admin/storage"


def test_the_dashboard_shows_copies_free_space_and_rebuild_progress(bench):
    cluster = StorageCluster(bench)
    database = Database(cluster, prefer="s3")

    with Dashboard(bench, cluster.kubeconfig) as dashboard:
        page = dashboard.page
        main = page.get_by_role("main")
        volume = page.locator("tr[data-volume='default/db']")
        dashboard.go("volumes")
        expect(volume).to_contain_text(re.compile("Replicated.*No good backup.*3 of 3 copies"))
        expect(main).to_contain_text(re.compile(r"512 MiB, [\d.]+ .iB free for new claims"))

        cluster["s3"].power_off()
        expect(page.locator("[data-machine=s3]")).to_contain_text("DownOut of quorum")
        expect(volume).to_contain_text("2 of 3 copies")
        database.query("select 1")
        inspect(dashboard, "storage-degraded")

        # A real rebuild of so little data ends between two polls.
        rebuilding = cluster.status() | {"health": "Rebuilding", "rebuiltPercent": 40, "problems": [MARKUP]}
        page.route(STATUS, lambda route: route.fulfill(json=rebuilding))
        expect(page.get_by_role("meter", name="Rebuilt")).to_have_attribute("aria-valuenow", "40")
        expect(main).to_contain_text(MARKUP)

        page.route(STATUS, lambda route: route.fulfill(status=403))
        expect(main).to_contain_text("The state of replicated storage is unknown")
        expect(volume).not_to_contain_text("copies")

        page.unroute(STATUS)
        cluster.power_on(cluster["s3"])
        cluster.wait_for_health()
        expect(volume).to_contain_text("3 of 3 copies")
