"""The comparison with Swarm and Kubernetes computes its results correctly, and its jobs run on all three systems."""

import math
from pathlib import Path
from xml.etree import ElementTree

import pytest

from benchmarks.peers.client import Request, full_service_at
from benchmarks.peers.results import ROWS, Results, Run
from benchmarks.peers.runner import install, measure
from harness.bench import ROOT, run

COMMAND = (ROOT / "tests/machines/benchmark", "jobs")


def results_of(**samples):
    runs = [Run(system, values={"start": value}) for system, values in samples.items() for value in values]
    return Results("2 cores", 120, runs)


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


@pytest.mark.parametrize(
    ("skiff", "swarm", "kubernetes", "expected"),
    [
        ([1, 2, 90], [6], [20], 3),
        ([2], [20], [1], 0.5),
        ([0], [0], [5], 1),
        ([0], [1], [5], math.inf),
        ([1], [], [5], None),
    ],
)
def test_the_ratio_is_to_the_better_peer(skiff, swarm, kubernetes, expected):
    assert results_of(skiff=skiff, swarm=swarm, kubernetes=kubernetes).ratio("start") == expected


def test_the_report_shows_medians_a_failed_peer_and_a_busy_host(tmp_path):
    results = results_of(skiff=[1, 2, 9], kubernetes=[8])
    results.runs.append(Run("swarm", other_work_cores=1.5, error="start: no VXLAN"))
    results.save(tmp_path / "peers.json")

    done = run(*COMMAND, "--report", "--json", tmp_path / "peers.json", check=False)

    assert done.returncode == 1
    assert "| 2 s (1 to 9) | not measured | 8 s |  |" in done.stdout
    assert "Docker Swarm stopped at start: no VXLAN" in done.stdout

    svg = ElementTree.parse(tmp_path / "peers.svg").getroot()
    widths = {bar.get("class"): float(bar.get("width")) for bar in svg.findall(".//{*}rect")}
    assert widths["kubernetes"] == 4 * widths["skiff"] > widths["swarm"] == 0
    for text in (done.stdout, "".join(svg.itertext())):
        assert "1 to 3 runs" in text and "busy with other work" in text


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
