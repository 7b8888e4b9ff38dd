"""A client of the virtual IP notices neither a reboot of every machine nor the loss of one.

SKIFF_ROUNDS is the number of times that each event happens.
"""

import contextlib
import http.client
import os
import time
from pathlib import Path

import pytest

from benchmarks.recording import recording
from harness.bench import http_get, ingress, network_of, service, wait_until, workload
from harness.installed_cluster import InstalledCluster
from harness.installed_storage import InstalledStorageCluster
from harness.ledger_site import START_SECONDS, check_writes, ledger, slow_site, visitors_of_site
from harness.storage import CEPH_IMAGE, Database
from harness.virtual_ip import FLAGS, VIP, settled
from harness.visitors import Visitors

pytestmark = [pytest.mark.long, pytest.mark.alone]

ROUNDS = int(os.environ.get("SKIFF_ROUNDS", "3"))


def record(event: str, visitors: Visitors) -> None:
    with recording("reboots") as table:
        table.add(f"{ROUNDS} {event}: failed requests, of {len(visitors.visits):,}", "", len(visitors.failures()))
        table.add(f"{ROUNDS} {event}: the slowest request", "s", visitors.longest_wait())


def reboot_all(cluster, visitors):
    for number in range(1, ROUNDS + 1):
        started = time.monotonic()
        cluster.skiff("reboot", "--all", "--timeout=4m", timeout=900)
        assert cluster.boots() == [number + 1] * 3
        print(f"round {number}: {time.monotonic() - started:.0f} s, {len(visitors.failures())} failures so far")


@pytest.mark.timeout(300 + 180 * ROUNDS)
def test_no_request_fails_while_every_machine_reboots(bench):
    cluster = InstalledCluster(bench, server_flags=FLAGS)
    cluster.apply(*slow_site())
    settled(cluster)

    with ledger(bench) as applied, visitors_of_site(bench) as visitors:
        reboot_all(cluster, visitors)

    record("reboots of all machines", visitors)
    assert visitors.failures() == []
    check_writes(visitors, applied)


def orders_site():
    source = Path(__file__).with_name("orders_app.py").read_text()
    container = {
        "name": "web",
        "image": CEPH_IMAGE,
        "command": ["sh", "-c", f'sleep {START_SECONDS}; exec python3 -c "$0"', source],
    }
    return workload("Deployment", "web", {"containers": [container]}), service("web", "10.43.0.80"), ingress("web")


@pytest.mark.timeout(600 + 400 * ROUNDS)
def test_no_request_fails_while_every_machine_reboots_under_a_database(bench):
    cluster = InstalledStorageCluster(bench, server_flags=FLAGS)
    database = Database(cluster)
    database.query("create table orders (arrival uuid primary key, number int)")
    cluster.apply(*orders_site())
    cluster.wait_for_health()
    settled(cluster)

    with visitors_of_site(bench) as visitors:
        reboot_all(cluster, visitors)

    record("such reboots under PostgreSQL", visitors)
    assert visitors.failures() == []
    check_writes(visitors, [int(number) for number in database.query("select number from orders")])


def gather(cluster, machine):
    """Moves the replica to a machine."""
    others = [other.name for other in cluster.machines if other is not machine]
    cluster.kubectl("cordon", *others)
    for name in others:
        cluster.skiff("drain", name)
    cluster.kubectl("uncordon", *others)


def is_excused(visit, cut):
    """Whether a holder of the virtual IP died with the request."""
    began, ended, is_holder = cut
    return is_holder and visit.sent is not None and visit.started < ended and visit.finished > began


@pytest.mark.timeout(300 + 90 * ROUNDS)
def test_no_read_fails_when_any_machine_loses_power(bench):
    cluster = InstalledCluster(bench, server_flags=FLAGS)
    cluster.apply(*slow_site())
    cuts = []

    # A connection cannot outlive its holder.
    with ledger(bench) as applied, visitors_of_site(bench, keeps_connections=False) as visitors:
        for number in range(ROUNDS):
            victim = cluster.machines[number % 3]
            # The replica is lost in three rounds of four.
            gather(cluster, cluster.machines[(number + (number % 4 == 3)) % 3])
            is_holder = settled(cluster) is victim

            began = time.monotonic()
            bench.run("ip", "link", "set", victim.name, "nomaster")
            cuts.append((began, time.monotonic(), is_holder))
            victim.power_off()
            visitors.wait_for_successes()

            victim.boot()
            settled(cluster)
            wait_until("the cluster has recovered", lambda: cluster.skiff("status", check=False).returncode == 0, 120)
            cluster.wait_for_pods(1, "web")
            print(f"cut {number + 1}: {victim.name}, {is_holder=}, {len(visitors.failures())} failures so far")
            for visit in visitors.failures():
                if visit.finished > began:
                    print(f"  {visit.started - began:+.2f} to {visit.finished - began:+.2f} s: {visit.error}")

    record("power cuts", visitors)
    reads = [visit for visit in visitors.failures() if not visit.is_write]
    print(f"{len(reads)} of them were reads; the cuts were {cuts}")
    assert [visit for visit in reads if not any(is_excused(visit, cut) for cut in cuts)] == []
    check_writes(visitors, applied)


@pytest.mark.timeout(420)
def test_a_stream_ends_when_its_pod_loses_power(bench):
    cluster = InstalledCluster(bench, server_flags=FLAGS)
    cluster.apply(*slow_site(script="#!/bin/sh\nprintf 'Content-Type: text/plain\\r\\n\\r\\nbegun'\nsleep 1000"))
    holder = settled(cluster)
    victim = next(machine for machine in cluster.machines if machine is not holder)
    cluster.wait_for_pods(1, "web")
    gather(cluster, victim)

    connection = http.client.HTTPConnection(VIP, timeout=180)
    with network_of(bench.pid), contextlib.closing(connection):
        wait_until("the site serves", lambda: http_get(VIP, host="web") is not None, 120)
        connection.request("GET", "/cgi-bin/write", headers={"Host": "web"})
        response = connection.getresponse()
        assert response.read(5) == b"begun"

        bench.run("ip", "link", "set", victim.name, "nomaster")
        victim.power_off()
        with pytest.raises(http.client.IncompleteRead):
            response.read()
