"""Compose deploys and builds while clients, servers and agents of two releases run together.

$SKIFF_RELEASE_0_4 is commit 340bf618.
"""

import pytest

from harness.bench import BINARY, CLIENT, IMAGE, Cluster, wait_until
from harness.compose import Project, service
from harness.compose_updates import SERVE, START_FIRST, app
from harness.tools import require_variable
from harness.upgrades import restart

pytestmark = pytest.mark.long


def containers(cluster):
    """The ID of each container that is not stopping. The helper pods of a command belong to no service."""
    pods = cluster.get("/api/v1/namespaces/shop/pods?labelSelector=compose.skiff.dev/service")["items"]
    staying = [pod for pod in pods if "deletionTimestamp" not in pod["metadata"]]
    return {status.get("containerID") for pod in staying for status in pod["status"].get("containerStatuses", [{}])}


@pytest.mark.timeout(900)
def test_a_project_ships_throughout_an_upgrade(bench):
    old = require_variable("SKIFF_RELEASE_0_4")
    cluster = Cluster(bench, agents=1, binary=old)
    on_agent = {"placement": {"constraints": ["node.hostname == a1"]}}
    web = app("1", SERVE, restart="always", deploy=START_FIRST | on_agent)
    follows_web = {"web": {"condition": "service_started", "restart": True}}
    worker = service(restart="always", depends_on=follows_web, ulimits={"nofile": 500}, volumes=["./inbox:/inbox"])
    shop = Project(cluster, "shop", {"web": web, "worker": worker}, bench, volumes={"uploads": None})
    shop.write("inbox/order", "1")
    shop.write("Dockerfile", f"FROM {IMAGE}\nRUN echo built >/built\n")

    def expect(words):
        wait_until("each service has one container", lambda: len(containers(cluster)) == 2)
        assert shop.sh("web", "echo $V $(cat /uploads/a /built 2>/dev/null)") == words

    def deploy(version, binary):
        web["environment"]["V"] = version
        shop("up", binary=binary)

    shop("up", binary=old)
    shop.sh("web", "echo photo >/uploads/a")
    shop.sh("worker", "rm /inbox/order")

    # The new client with the old server.
    before = containers(cluster)
    shop("up", binary=CLIENT)
    assert containers(cluster) == before
    assert shop.sh("worker", "ls /inbox") == ""

    deploy("2", CLIENT)
    expect("2 photo")
    shop("rollback", "1", binary=CLIENT)
    expect("1 photo")

    before = containers(cluster)
    shop.services["web"] = {**web, "build": ".", "image": "skiff.local/shop/web"}
    failed = shop("up", "--build", binary=CLIENT, check=False)
    assert failed.returncode == 1 and "cannot build images; run `skiff upgrade`" in failed.stderr, failed
    assert containers(cluster) == before

    # The old release deploys last before the server's upgrade. The agent stays old.
    shop.services["web"] = web
    deploy("3", old)
    expect("3 photo")
    before = containers(cluster)
    restart(cluster, BINARY)
    cluster.wait_for_nodes()
    cluster.wait_for_agent(cluster["a1"])
    for flags in (["--timeout=1"], []):
        shop("up", *flags, binary=CLIENT)
        assert containers(cluster) == before

    # The server's node builds, and the old agent runs the image.
    web.update(build=".", image="skiff.local/shop/web")
    assert "on the node s1" in shop("up", "--build", binary=CLIENT).stderr
    expect("3 photo built")
    assert [row["node"] for row in shop.rows("web")] == ["a1"]

    # The old client with the new server. Its rollback leads to a release of the new client.
    assert sorted(shop("ps", "--services", binary=old).stdout.split()) == ["web", "worker"]
    web["environment"]["V"] = "4"
    shop("up", "--no-build", binary=old)
    expect("4 photo built")
    shop("rollback", binary=old)
    expect("3 photo built")
