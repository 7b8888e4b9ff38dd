"""A viewer's unread logs take a bounded part of a server's memory, and other users keep their streams."""

import contextlib
import http.client
import re
import ssl
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness.bench import IMAGE, Cluster, network_of, wait_until, workload

LONG_LINES = "for i in $(seq 40); do head -c 200000 /dev/zero | tr '\\0' x; echo; done; echo end; sleep 1000000"


def anonymous_mib(machine):
    status = Path(f"/proc/{machine.service_pid()}/status").read_text()
    return int(re.search(r"RssAnon:\s+(\d+)", status)[1]) >> 10


@pytest.mark.parametrize(
    "path", ["/skiff/logs/default", pytest.param("/api/v1/namespaces/default/pods/{}/log", marks=pytest.mark.long)]
)
def test_unread_logs_stay_within_the_viewers_share(bench, path):
    cluster = Cluster(bench, agents=0)
    s1 = cluster["s1"]
    # Otherwise the kernel would buffer megabytes for each client.
    s1.sh("echo 4096 16384 65536 >/proc/sys/net/ipv4/tcp_wmem")
    container = {"name": "c", "image": IMAGE, "command": ["sh", "-c", LONG_LINES]}
    cluster.apply(workload("Deployment", "app", {"containers": [container]}))
    [pod] = cluster.wait_for_pods(1, "app")
    wait_until("the log is complete", lambda: s1.skiff("logs", pod, "--tail=1").stdout.strip() == "end")

    cluster.kubectl("create", "rolebinding", "view", "--clusterrole=view", "--serviceaccount=default:default")
    headers = {"Authorization": f"Bearer {cluster.kubectl('create', 'token', 'default').stdout.strip()}"}
    tls = ssl.create_default_context(cafile=s1.data_dir / "agent/ca.crt")
    server_pid = s1.service_pid()
    before = anonymous_mib(s1)

    def follow(connections):
        connection = http.client.HTTPSConnection(s1.address, 6443, timeout=60, context=tls)
        connections.callback(connection.close)
        with network_of(server_pid):
            connection.request("GET", f"{path.format(pod)}?follow=true", headers=headers)
        return connection.getresponse().status

    with contextlib.ExitStack() as connections, ThreadPoolExecutor(300) as pool:
        assert set(pool.map(follow, [connections] * 300)) == {200, 429}
        # This process is also the node, which buffers about as much as the server.
        assert anonymous_mib(s1) - before < 400
        assert s1.skiff("logs", "-l", "app=app", "--tail=1").stdout.split() == ["end"]
        assert s1.skiff("exec", pod, "--", "echo", "served").stdout.strip() == "served"

    with contextlib.ExitStack() as connections:
        wait_until("the viewer's share is free again", lambda: follow(connections) == 200)
