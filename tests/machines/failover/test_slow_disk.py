"""Three servers elect a leader and keep it although every sync takes a second."""

import json
import signal

import pytest

from harness import preload
from harness.bench import Cluster, run, wait_until

pytestmark = [pytest.mark.long, pytest.mark.alone]

SLOW_SYNC = """
#define _GNU_SOURCE
#include <dlfcn.h>
#include <unistd.h>
#define SLOW(name) int name(int fd) { \\
    if (access("/var/lib/slow", F_OK) == 0) sleep(1); \\
    return ((int (*)(int))dlsym(RTLD_NEXT, #name))(fd); \\
}
SLOW(fsync)
SLOW(fdatasync)
"""


def leader(server):
    members = json.loads(server.skiff("member", "ls", "-o", "json").stdout)
    return next((member["name"] for member in members if member["role"] == "leader"), None)


def write(server, name):
    config_map = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}}
    return server.skiff("apply", "-f", "-", input=json.dumps(config_map))


@pytest.mark.parametrize("loss", ["power cut", "crash", "stop"])
def test_a_lost_leader_is_replaced(bench, loss):
    run("gcc", "-shared", "-fPIC", "-x", "c", "-o", bench.dir / "slow.so", "-", input=SLOW_SYNC)
    cluster = Cluster(bench, servers=3, agents=0, binary=preload.wrapper(bench, bench.dir / "slow.so"))
    for server in cluster.servers:
        (server.var_lib / "slow").touch()

    lost = cluster[wait_until("a server leads", lambda: leader(cluster["s1"]))]
    survivor = next(server for server in cluster.servers if server is not lost)
    write(survivor, "before")
    if loss == "power cut":
        lost.power_off()
    else:
        lost.stop(signal.SIGKILL if loss == "crash" else signal.SIGTERM)

    wait_until("a new leader accepts writes", lambda: write(survivor, "after"))
    successor = leader(survivor)
    for number in range(3):
        write(survivor, f"later-{number}")
        assert leader(survivor) == successor != lost.name
    assert cluster.get("/api/v1/namespaces/default/configmaps/before", survivor)
