"""Enabling encryption at rest leaves no plain text in any server's store, and loses no write."""

import signal

import pytest

from harness.bench import Cluster, wait_until

MARKER = "readable-marker"
MAPS = "/api/v1/namespaces/default/configmaps"


def has_plain_text(server):
    return any(MARKER.encode() in path.read_bytes() for path in (server.data_dir / "server/store").iterdir())


def restart(cluster, resources):
    for server in cluster.servers:
        server.stop()
        server.start("server", f"--encrypt-resources={resources}")
        wait_until(f"{server.name} serves", lambda s=server: cluster.get("/skiff/admin/settings", s))


@pytest.mark.long
@pytest.mark.parametrize("servers", [1, 3])
def test_plain_text_leaves_the_store(bench, servers):
    cluster = Cluster(bench, servers=servers, agents=0)
    written = []

    def write():
        name = f"map-{len(written)}"
        cluster.kubectl("create", "configmap", name, f"--from-literal=key={MARKER}")
        written.append(name)

    def is_clean_under_load():
        write()
        return not any(map(has_plain_text, cluster.servers))

    # The second round enables it again for a resource that was encrypted before.
    for _ in range(2):
        restart(cluster, "secrets")
        write()
        write()
        cluster.kubectl("delete", "configmap", written.pop())
        wait_until("every store has plain text", lambda: all(map(has_plain_text, cluster.servers)))

        restart(cluster, "secrets,configmaps")
        wait_until("no store has plain text", is_clean_under_load, 120)

    for server in cluster.servers:
        server.stop(signal.SIGKILL)
    for server in cluster.servers:
        server.start()
    for server in cluster.servers:
        items = wait_until(f"{server.name} serves", lambda s=server: cluster.get(MAPS, s))["items"]
        assert {item["metadata"]["name"] for item in items if item["data"] == {"key": MARKER}} == set(written)
