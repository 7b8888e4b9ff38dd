"""A developer without root or Docker takes manifests/shop through its first month, with that project's credential.

The cluster has two rented machines, whose provider can read nothing that passes between them.
"""

import json

from harness.bench import PATIENT_SECONDS, Traffic, http_get, network_of, wait_until
from harness.rented import Capture, Provider
from harness.shop import Shop
from harness.workstation import CreatedCluster


def test_a_shop_is_shipped_from_a_laptop_without_a_failed_request(bench):
    provider = Provider(bench, count=2)
    created = provider.laptop.skiff("cluster", "create", "s1,backup-incremental", "s2")
    assert "work on 2 nodes, encrypted with WireGuard" in created.stdout, created
    shop = Shop(bench, CreatedCluster(provider.laptop, provider.hosts[:1], provider.hosts[1:]), provider.laptop)
    assert shop.laptop.skiff("get", "secrets", "-n", "kube-system", check=False).returncode == 1

    # The secrets are stored once. No deploy has their files.
    secrets = {".env": "SECRET_KEY=swordfish\n", "db_password": "marlin\n"}
    for name, text in secrets.items():
        (shop.dir / name).write_text(text)
    shop.compose("env", "import")
    for name in secrets:
        (shop.dir / name).unlink()

    # The volumes are together, and apart from their backups.
    assert "shop cannot lose s2, which has the only copy of: database, uploads" in shop.compose("up", "--build").stderr
    with Capture(bench, b"Print shop") as capture, network_of(shop.server.pid):
        assert http_get(shop.server.address, host="shop.example.com", timeout=PATIENT_SECONDS) == "Print shop"
    assert capture.bytes > 0 and capture.found == set()

    with Traffic(bench.pid, shop.order, pause=0.1) as customers:
        shop.edit("settings.py", "Print shop", "Poster shop")
        shop.compose("up", "--build")
        wait_until("the edit is served", lambda: shop.request() == "Poster shop")

        # The new code fails each order unless the migration has run before it.
        (shop.dir / "app/migrations/2-paper.sql").write_text("alter table orders add paper text")
        shop.edit("web.py", "(name) values ('{name}')", "(name, paper) values ('{name}', 'matte')")
        shop.compose("up", "--build")
        customers.wait_for_successes()

        shop.edit("settings.py", "Poster shop", "Broken shop")
        # As in gunicorn, the import fails when the port is already open.
        shop.edit("web.py", "server.serve_forever()", "threading.Event().wait(0.5); import payments")
        failed = shop.compose("up", "--build", check=False)
        assert failed.returncode == 1 and "No module named 'payments'" in failed.stderr, failed
        assert shop.request() == "Poster shop"

        shop.compose("rollback")
        customers.wait_for_successes()

    assert customers.failures == []
    assert {path: shop.request(path) for path in shop.uploads} == shop.uploads
    history = shop.compose("history", "-o", "json").stdout
    assert [release["status"] for release in json.loads(history)] == ["ready", "ready", "ready", "failed", "ready"]
    assert "swordfish" not in history + shop.laptop.skiff("get", "pods", "-n", "shop", "-o", "json").stdout

    # The history spans all releases. Each order was uploaded and downloaded once.
    past = json.loads(shop.laptop.skiff("history", "-o", "json").stdout)
    (site,) = past["sites"]
    assert site["name"] == "shop.example.com" and site["total"]["requests"] >= 2 * len(shop.uploads)
    assert site["points"][0] is None, "the cluster did not exist an hour ago"
    assert {series["namespace"] for series in past["workloads"]} == {"shop"}
    assert shop.laptop.skiff("history", "-n", "kube-system", check=False).returncode == 1
    metrics = shop.cluster.kubectl("get", "--raw", "/api/v1/nodes/s1/proxy/metrics").stdout
    assert 'skiff_site_response_duration_seconds_count{host="shop.example.com",namespace="shop"' in metrics

    # The job was rolled back too. kubectl starts it as its schedule would, without the wait for the night.
    assert "Scheduled (0 3 * * *)" in shop.compose("ps").stdout
    last = list(shop.uploads)[-1].removeprefix("/uploads/")
    wait_until("the worker has caught up", lambda: last in shop.compose("logs", "worker").stdout)
    shop.laptop.kubectl("-n", "shop", "create", "job", "tonight", "--from=cronjob/nightly")
    report = f"Poster shop: {len(shop.uploads)} orders with {sum(map(len, shop.uploads.values()))} bytes"
    wait_until("the report is logged", lambda: report in shop.compose("logs", "nightly").stdout)
