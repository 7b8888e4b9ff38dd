"""The comparison with Swarm and Kubernetes computes its results correctly, and its jobs run on all three systems."""

from pathlib import Path

import pytest

from benchmarks.jobs import ROWS
from benchmarks.peers.client import Request, full_service_at
from benchmarks.peers.runner import install, measure


@pytest.mark.parametrize(
    ("responses", "since", "expected"),
    [
        pytest.param("a-aabaaaaa", 0, 4, id="the replacement comes last"),
        pytest.param("ab-a-ababa", 0, 4, id="a failure comes last"),
        pytest.param("ab-a-abab", 0, None, id="not yet stable"),
        pytest.param("ba-aaaaaaa", 1, None, id="the lost replica does not count"),
        pytest.param("", 0, None, id="no request"),
    ],
)
def test_full_service_needs_every_replica_and_no_failure(responses, since, expected):
    requests = [Request(second, second, None if name == "-" else name) for second, name in enumerate(responses)]

    assert full_service_at(requests, since, replicas=2) == expected


@pytest.mark.long
@pytest.mark.usefixtures("bench")
@pytest.mark.parametrize(
    ("system", "jobs"),
    [("skiff", ["idle", "replicas", "update", "reboot", "power-cut"]), ("swarm", ["idle"]), ("kubernetes", ["idle"])],
)
@pytest.mark.alone
def test_each_system_serves_and_leaves_the_hosts_sysctls(system, jobs):
    sysctls = [Path("/proc/sys", name) for name in ("vm/overcommit_memory", "kernel/panic", "kernel/panic_on_oops")]
    before = [sysctl.read_text() for sysctl in sysctls]
    install()

    [measured] = measure([system], jobs, idle_seconds=2)

    assert measured.error is None
    assert measured.values["server_memory"] > measured.values["worker_memory"] > 1
    assert [sysctl.read_text() for sysctl in sysctls] == before
    if system == "skiff":
        assert measured.values.keys() >= ROWS.keys()
        assert measured.values["power_cut_failures"] > 0
