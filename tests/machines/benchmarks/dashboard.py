"""Measures the dashboard in Chromium, on one server with Node and Pod objects that no agent runs. Run it as root:

SKIFF_BINARY=$PWD/target/release/skiff tests/machines/benchmark dashboard --minutes 60
"""

import argparse
import contextlib
import http.client
import itertools
import json
import re
import signal
import statistics
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness.bench import IMAGE, Bench, Cluster, network_of
from harness.browser import Dashboard, expect

PODS = "/api/v1/namespaces/default/pods"
READY = {"type": "Ready", "status": "True"}
# Records when the first pod is on the screen, relative to the start of the navigation.
WATCH_FIRST_PODS = """new MutationObserver((_, observer) => {
    if (!document.querySelector(".squares, [data-pod]")) return;
    observer.disconnect();
    requestAnimationFrame(() => setTimeout(() => (window.podsShown = performance.now())));
}).observe(document, {childList: true, subtree: true})"""
LOAD_FIGURES = """() => ({
    paint: performance.getEntriesByName("first-contentful-paint")[0].startTime,
    pods: window.podsShown,
    bytes: performance.getEntries().filter(e => /^http.*(\\/|js|css|svg)$/.test(e.name))
        .reduce((sum, e) => sum + e.encodedBodySize, 0),
})"""
WATCH_POD = """name => { window.shown = new Promise(done => new MutationObserver((_, observer) => {
    if (!document.querySelector(`[data-node=n0] [title*="${name}"]`)) return;
    observer.disconnect();
    requestAnimationFrame(() => setTimeout(() => done(Date.now())));
}).observe(document, {childList: true, subtree: true})) }"""
WATCH_INCIDENT = """text => { window.shown = new Promise(done => new MutationObserver((_, observer) => {
    if (document.querySelector("[aria-label=Incident] .badge")?.textContent !== text) return;
    observer.disconnect();
    requestAnimationFrame(() => setTimeout(() => done(Date.now())));
}).observe(document, {childList: true, characterData: true, subtree: true})) }"""
SCROLL_FRAMES = """async () => {
    const frame = () => new Promise(requestAnimationFrame), gaps = [];
    for (let last = await frame(); gaps.length < 300;) {
        scrollTo(0, gaps.length * 30 % document.body.scrollHeight);
        const now = await frame();
        gaps.push(now - last);
        last = now;
    }
    scrollTo(0, 0);
    return gaps;
}"""


class Writer:
    """Writes objects over one connection."""

    def __init__(self, cluster):
        self._connection = http.client.HTTPSConnection(cluster["s1"].address, 6443, context=cluster._tls)
        with network_of(cluster.bench.pid):
            self._connection.connect()

    def send(self, method, path, body=None):
        media = "application/merge-patch+json" if method == "PATCH" else "application/json"
        self._connection.request(method, path, body and json.dumps(body), {"Content-Type": media})
        response = self._connection.getresponse()
        text = response.read()
        assert response.status < 300, text

    def add_node(self, name):
        capacity = {"cpu": "4", "memory": "8Gi", "pods": "110"}
        status = {"conditions": [READY], "capacity": capacity, "allocatable": capacity}
        self.send("POST", "/api/v1/nodes", {"metadata": {"name": name}, "status": status})

    def add_pod(self, name, node):
        spec = {"nodeName": node, "containers": [{"name": "main", "image": IMAGE}]}
        self.send("POST", PODS, {"metadata": {"name": name}, "spec": spec})

    def set_ready(self, name):
        self.send("PATCH", f"{PODS}/{name}/status", {"status": {"phase": "Running", "conditions": [READY]}})

    def delete_pod(self, name):
        self.send("DELETE", f"{PODS}/{name}?gracePeriodSeconds=0")


@contextlib.contextmanager
def churn(cluster, nodes):
    """Creates, updates and deletes pods, at up to 10 writes a second. Yields the list of those pods."""
    stop, writer, names = threading.Event(), Writer(cluster), []

    def repeat():
        for number in itertools.count():
            name = f"churn-{time.time_ns()}"
            writer.add_pod(name, f"n{number % nodes}")
            for step in (writer.set_ready, writer.delete_pod, names.append):
                stop.wait(0.1)
                step(name)
            if stop.is_set():
                return

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield names
    finally:
        stop.set()
        thread.join()


def populate(cluster, nodes, pods):
    def fill(index):
        writer = Writer(cluster)
        writer.add_node(f"n{index}")
        for number in range(index, pods, nodes):
            writer.add_pod(f"pod-{number}", f"n{index}")

    with ThreadPoolExecutor(16) as pool:
        list(pool.map(fill, range(nodes)))


def report(name, samples):
    p95 = sorted(samples)[int(0.95 * (len(samples) - 1))]
    figures = f"median {statistics.median(samples):.0f}, p95 {p95:.0f}, max {max(samples):.0f}"
    print(f"{name}: {figures} ms ({len(samples)} samples)", flush=True)


def measure_loads(dashboard):
    dashboard.page.add_init_script(WATCH_FIRST_PODS)
    loads = []
    for _ in range(10):
        dashboard.page.reload()
        while not dashboard.page.evaluate("window.podsShown"):
            time.sleep(0.2)
        loads.append(dashboard.page.evaluate(LOAD_FIGURES))
    print(f"first screen: {loads[0]['bytes'] / 1000:.1f} KB compressed")
    report("first contentful paint", [load["paint"] for load in loads])
    report("pods on the screen", [load["pods"] for load in loads])


def measure_changes(page, writer):
    delays = []
    for number in range(40):
        name = f"marker-{number:02}"
        page.evaluate(WATCH_POD, name)
        sent = time.time() * 1000
        writer.add_pod(name, "n0")
        delays.append(page.evaluate("window.shown") - sent)
        writer.delete_pod(name)
    report("API request to screen", delays)


def measure_timeline(bench):
    """From the leader's observation of a node's loss or return until the Timeline page shows it."""
    cluster, delays = Cluster(bench, agents=1), []
    with Dashboard(bench, cluster.kubeconfig) as dashboard:
        dashboard.go("timeline")
        steps = [(signal.SIGSTOP, "Node lost", "detectedMs"), (signal.SIGCONT, "Node returned", "endMs")]
        for number, text, field in 10 * steps:
            dashboard.page.evaluate(WATCH_INCIDENT, text)
            cluster["a1"].send_signal(number)
            shown = dashboard.page.evaluate("window.shown")
            delays.append(shown - cluster.get("/skiff/timeline")["incidents"][0][field])
    report("failover step to screen", delays)


def measure_memory(dashboard, minutes, churned):
    devtools, begun = dashboard.page.context.new_cdp_session(dashboard.page), time.monotonic()
    for minute in range(0, minutes + 1, min(minutes, 5)):
        dashboard.page.wait_for_timeout(max(0, begun + 60 * minute - time.monotonic()) * 1000)
        devtools.send("HeapProfiler.collectGarbage")
        heap = devtools.send("Runtime.getHeapUsage")["usedSize"] / 2**20
        dom = devtools.send("Memory.getDOMCounters")["nodes"]
        own = int(re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{dashboard.process.pid}/status").read_text())[1]) / 1024
        figures = f"JS heap {heap:.2f} MiB, {dom} DOM nodes, skiff dashboard {own:.1f} MiB"
        print(f"after {minute} min and {len(churned)} pods: {figures}", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, default=100)
    parser.add_argument("--pods", type=int, default=5000)
    parser.add_argument("--minutes", type=int, default=0, help="how long to follow the memory use")
    parser.add_argument("--screenshot", type=Path, help="a PNG file for the map")
    parser.add_argument("--timeline", action="store_true", help="measure the Timeline page instead, with a real agent")
    options = parser.parse_args()
    with contextlib.closing(Bench(Path(tempfile.mkdtemp(prefix="machines-")))) as bench:
        if options.timeline:
            return measure_timeline(bench)
        cluster = Cluster(bench, agents=0)
        populate(cluster, options.nodes, options.pods)
        with Dashboard(bench, cluster.kubeconfig) as dashboard:
            expect(dashboard.page.get_by_role("region", name="Nodes")).to_contain_text(f"of {options.pods} pods")
            if options.screenshot:
                dashboard.screenshot(options.screenshot)
            measure_loads(dashboard)
            with churn(cluster, options.nodes) as churned:
                measure_changes(dashboard.page, Writer(cluster))
                report("frame time while scrolling", dashboard.page.evaluate(SCROLL_FRAMES))
                if options.minutes:
                    measure_memory(dashboard, options.minutes, churned)


if __name__ == "__main__":
    main()
