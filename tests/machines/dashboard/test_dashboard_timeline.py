"""The dashboard's Timeline page in Chromium, and the demo that it narrates."""

import contextlib
import re
import signal

import pytest

from harness.bench import BINARY, Cluster
from harness.browser import Dashboard, expect
from harness.tenants import tenant_kubeconfig
from harness.timeline import deploy_web, failover_of_a1, ingress_traffic

pytestmark = [pytest.mark.long, pytest.mark.alone]


class Demo(Dashboard):
    def __init__(self, bench):
        super().__init__(bench, None)
        self._command = [
            BINARY,
            "demo",
            "--no-time-limits",
            "--dashboard",
            "--no-open",
            "--dir",
            str(bench.dir / "demo"),
        ]


def test_the_page_follows_a_failover(bench):
    cluster = Cluster(bench, agents=2)
    deploy_web(cluster)
    with Dashboard(bench, cluster.kubeconfig) as dashboard, ingress_traffic(cluster) as traffic:
        page = dashboard.page
        dashboard.go("timeline")
        incident, history = page.get_by_role("region", name="Incident"), page.get_by_role("region", name="History")
        expect(incident).to_contain_text(re.compile("Rollout of web.*Complete.*New pods ready2 of 2"))

        traffic.wait_for_successes(30)
        cluster["a1"].power_off()
        expect(incident).to_contain_text(re.compile("Failover of a1.*Node lost"))
        expect(incident.get_by_role("row", name=re.compile("^Endpoint added"))).to_be_visible()
        expect(incident.get_by_role("img", name=re.compile(r"\d+ requests, of which [1-9]\d* failed"))).to_be_visible()
        expect(incident.locator("canvas")).to_be_visible()
        failover = failover_of_a1(cluster)
        detection = f"{failover['phases'][0]['longestMs'] / 1000:g} s"
        expect(incident.get_by_role("row", name="Detection").locator("td").last).to_have_text(detection)
        expect(incident.get_by_role("link")).to_have_text(failover["workloads"][0]["pods"][0]["name"])
        dashboard.check_accessibility()

        cluster["a1"].boot().start()
        expect(incident).to_contain_text("Node returned")
        incident.get_by_role("button", name="Whole incident").click()
        expect(incident.locator(".tl-bar[data-step=restoration]")).to_be_visible()
        page.set_viewport_size({"width": 375, "height": 700})
        page.wait_for_function("() => document.documentElement.scrollWidth <= innerWidth")
        dashboard.check_accessibility()

        history.get_by_role("link", name="s1 became leader").click()
        expect(incident.get_by_role("row", name="Takeover")).to_be_visible()
        history.get_by_label("Type").select_option("Rollouts")
        expect(history.get_by_role("link")).to_have_text([re.compile("Rollout of web")])
        dashboard.go("timeline/0-0")
        expect(page.get_by_role("main")).to_contain_text("This incident is not in the history")

    with Dashboard(bench, tenant_kubeconfig(cluster, "default")) as dashboard:
        dashboard.go("timeline")
        main = dashboard.page.get_by_role("main")
        expect(main).to_contain_text(re.compile("Failover of a1.*Ingress rates require permission"))
        expect(main).not_to_contain_text("became leader")
        expect(main.locator("canvas")).to_have_count(0)


def test_the_demo_has_a_caption_for_each_step(bench):
    with Demo(bench) as dashboard, contextlib.ExitStack() as stack:
        page, demo = dashboard.page, dashboard.process
        # The demo removes its cluster only if it is interrupted, not killed.
        stack.callback(demo.wait, 60)
        stack.callback(demo.send_signal, signal.SIGINT)
        caption = page.locator(".caption")
        for text in ("1 of 11.*Deploying", "Rolling out", "Killing the Raft leader", "Cutting off node a3"):
            expect(caption).to_contain_text(re.compile(text), timeout=180_000)
        dashboard.go("timeline")
        incident = page.get_by_role("region", name="Incident")
        expect(incident).to_contain_text(re.compile("Failover of a3.*Ingress traffic"))
        expect(caption).to_contain_text(re.compile("11 of 11.*That was the demo"))
        expect(page.get_by_role("region", name="History")).to_contain_text("became leader")
        demo.send_signal(signal.SIGINT)
        output = demo.stdout.read()
        print(output)
        assert "<-- FAILED" not in output
        assert re.search(r"\b\d+ checks passed", output)
