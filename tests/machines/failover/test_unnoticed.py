"""A client of the virtual IP notices neither a reboot of every machine nor the loss of one.

SKIFF_ROUNDS is the number of times that each event happens.
"""

import collections
import contextlib
import http.client
import os
import socketserver
import threading
import time
from pathlib import Path

import pytest

from benchmarks.recording import recording
from failover.test_virtual_ip import FLAGS, VIP, settled
from harness.bench import GATEWAY, http_get, ingress, network_of, service, unprobed_pod, wait_until, workload
from harness.installed_cluster import InstalledCluster
from harness.installed_storage import InstalledStorageCluster
from harness.storage import CEPH_IMAGE, Database
from harness.visitors import Visitors

pytestmark = [pytest.mark.long, pytest.mark.alone]

ROUNDS = int(os.environ.get("SKIFF_ROUNDS", "3"))
START_SECONDS = 5
LEDGER_PORT = 7000
# The ledger closes the connection once it has the number. BusyBox closes the proxy's after each script, but leaves the
# header to the script. Without it, the proxy may send the next write on that connection.
WRITE_SCRIPT = f"""#!/bin/sh
[ "$(echo "$QUERY_STRING" | nc {GATEWAY} {LEDGER_PORT})" = stored ] || exit 1
printf 'Connection: close\\r\\nContent-Length: 0\\r\\n\\r\\n'
"""


@contextlib.contextmanager
def ledger(bench):
    """Yields the numbers of the writes that have reached a pod. It is outside the cluster, and so outlives them."""
    numbers = []

    class Handler(socketserver.StreamRequestHandler):
        def handle(self):
            if line := self.rfile.readline():
                numbers.append(int(line))
                self.wfile.write(b"stored\n")

    with network_of(bench.pid):
        server = socketserver.ThreadingTCPServer((GATEWAY, LEDGER_PORT), Handler)
    server.daemon_threads = True
    threading.Thread(target=server.serve_forever, daemon=True).start()
    with server:
        yield numbers
        server.shutdown()


def slow_site(script=WRITE_SCRIPT, start_seconds=START_SECONDS, **spec):
    """One replica without a probe, which reports each write to the ledger. It finishes its requests on SIGTERM."""
    pod = unprobed_pod(start_seconds, **spec)
    container = pod["containers"][0]
    container["env"].append({"name": "SCRIPT", "value": script.replace("$(", "$$(")})
    container["command"][2] = (
        'mkdir /tmp/cgi-bin; echo "$SCRIPT" >/tmp/cgi-bin/write; chmod +x /tmp/cgi-bin/write; '
        + container["command"][2].replace("trap exit", "trap 'sleep 1; exit'")
    )
    del container["volumeMounts"], pod["volumes"]
    return workload("Deployment", "web", pod), service("web", "10.43.0.80"), ingress("web")


@contextlib.contextmanager
def visitors_of_site(bench, **options):
    with network_of(bench.pid):
        wait_until("the site serves", lambda: http_get(VIP, host="web") is not None, 120)

    with Visitors(bench, VIP, "web", **options) as visitors:
        visitors.wait_for_successes()
        yield visitors
        visitors.wait_for_successes()

    failed = len(visitors.failures())
    print(f"{failed} of {len(visitors.visits)} requests failed; the slowest took {visitors.longest_wait():.1f} s")
    for visit in visitors.failures():
        print(visit)


def record(event: str, visitors: Visitors) -> None:
    with recording("reboots") as table:
        table.add(f"{ROUNDS} {event}: failed requests, of {len(visitors.visits):,}", "", len(visitors.failures()))
        table.add(f"{ROUNDS} {event}: the slowest request", "s", visitors.longest_wait())


def check_writes(visitors, applied):
    assert [number for number, count in collections.Counter(applied).items() if count > 1] == []
    assert visitors.acknowledged_writes() and visitors.acknowledged_writes() <= set(applied)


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
