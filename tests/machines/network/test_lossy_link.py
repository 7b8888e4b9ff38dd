"""A cluster across slow and lossy links has no false failover. SKIFF_LOSSY_SECONDS sets the length, an hour by default."""

import os
import time

import pytest

from harness.bench import SUSPECTED, Machine, Traffic, http_get, is_ready, wait_until
from harness.lossy_link import LossyLinks
from harness.places import SITE_IP, Places, pod_on, start

LOSSY_SECONDS = int(os.environ.get("SKIFF_LOSSY_SECONDS", "3600"))


@pytest.mark.long
@pytest.mark.alone
@pytest.mark.timeout(LOSSY_SECONDS + 600)
def test_a_lossy_link_causes_no_failover(bench):
    """Each router's link has 80 ms of delay, 20 ms of jitter and 1 % loss, in each direction."""
    places = Places(bench, Machine)
    routers = [places.router(machine) for machine in places.machines[1:]]

    with LossyLinks(bench, routers, delay_s=0.08, jitter_s=0.02, loss=0.01) as links:
        cluster = start(places)
        places.assert_all_pairs(cluster, "web")
        wait_until("all tunnels are up", lambda: [len(cluster.tunnels(m)) for m in places.machines] == [3, 3, 2, 2])
        pods = set(cluster.pods())
        logged = {machine: len(machine.log()) for machine in places.machines}

        def state():
            nodes = cluster.get("/api/v1/nodes")["items"]
            suspicions = [c for node in nodes for c in node["status"]["conditions"] if c["type"] == SUSPECTED]
            taints = [taint for node in nodes for taint in node["spec"].get("taints", [])]
            return set(cluster.pods()), [is_ready(node) for node in nodes], suspicions, taints

        before = state()
        assert before[:2] == (pods, [True] * 4)
        visit = Traffic(bench.pid, lambda: http_get(places.public.address, host="site", timeout=30), pause=1)
        relayed = Traffic(pod_on(places.home2)[1], lambda: http_get(SITE_IP, timeout=30), pause=1)
        with visit, relayed:
            end = time.monotonic() + LOSSY_SECONDS
            while time.monotonic() < end:
                assert state() == before
                time.sleep(2)

        print(f"{links.dropped} of {links.passed + links.dropped} frames lost;", end=" ")
        print(f"{visit.successes} requests through the Ingress, {relayed.successes} through the relay")
        assert links.dropped > 0
        assert visit.failures + relayed.failures == []
        for machine, offset in logged.items():
            alarms = ("heartbeats", "is down", "avoids")
            assert [line for line in machine.log()[offset:].splitlines() if any(word in line for word in alarms)] == []
