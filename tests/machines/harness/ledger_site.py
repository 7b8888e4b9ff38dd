"""A site behind the virtual IP that starts slowly, and reports each write to a ledger outside the cluster."""

import collections
import contextlib
import socketserver
import threading

from harness.bench import GATEWAY, http_get, ingress, network_of, service, unprobed_pod, wait_until, workload
from harness.virtual_ip import VIP
from harness.visitors import Visitors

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


def check_writes(visitors, applied):
    assert [number for number, count in collections.Counter(applied).items() if count > 1] == []
    assert visitors.acknowledged_writes() and visitors.acknowledged_writes() <= set(applied)
