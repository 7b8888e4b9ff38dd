"""The dashboard in Chromium: a failover, a user of one namespace, planted markup, and accessibility.

With SKIFF_BLESS=1, the failover test writes the README's picture.
"""

import json
import os
import re

import pytest

from harness.bench import IMAGE, ROOT, Cluster, service, wait_until, web_pod, workload
from harness.browser import ESCAPES, MARKUP, Dashboard, expect, read_link

pytestmark = pytest.mark.long

PAGES = ["map", "timeline", "workloads", "actions", "health", "volumes", "apps"]


def spread(name, replicas):
    """A Deployment with its pods spread over the nodes."""
    constraint = {
        "maxSkew": 1,
        "topologyKey": "kubernetes.io/hostname",
        "whenUnsatisfiable": "ScheduleAnyway",
        "labelSelector": {"matchLabels": {"app": name}},
    }
    return workload("Deployment", name, web_pod(topologySpreadConstraints=[constraint]), replicas=replicas)


@pytest.mark.alone
def test_the_map_follows_the_loss_of_a_node_and_of_the_leader(bench):
    cluster = Cluster(bench, servers=3, agents=3)
    cluster.apply(spread("web", 6), service("web", "10.43.0.80"))
    cluster.apply(workload("Deployment", "api", web_pod("a1")), spread("cart", 2), service("cart", "10.43.0.81"))
    pods = cluster.wait_for_pods(9)
    originals = [name for name, pod in pods.items() if pod["spec"]["nodeName"] == "a1"]
    endpoint = next(name for name in originals if name.startswith("web-"))

    with Dashboard(bench, cluster.kubeconfig) as dashboard:
        page = dashboard.page
        a1, web = page.locator("[data-node=a1]"), page.locator("[data-service=web]")
        servers, leader = page.get_by_role("region", name="Servers"), page.locator("[data-server]", has_text="Leader")
        spares = page.locator("[data-pod]", has_text="spare")
        expect(page.get_by_role("region", name="Nodes")).to_contain_text("6 of 6 ready · 9 of 9 pods ready")
        expect(web).to_contain_text("6 of 6 serving")
        expect(servers).to_contain_text("3 of 3 up")
        expect(leader).to_contain_text(re.compile(r"lag \d+"))
        expect(a1).to_contain_text(re.compile(r"CPU\d+%Memory[\d.]+ [MG]iB"))

        cluster["a1"].power_off()
        expect(a1).to_contain_text("Suspected")
        expect(web.locator(f"[data-endpoint={endpoint}]")).to_contain_text("Withdrawn")
        expect(a1.locator(f"[data-pod={endpoint}]")).to_contain_text("Suspected")
        expect(spares.filter(has_text=re.compile("Ready$"))).to_have_count(len(originals))
        expect(a1.get_by_text("spare")).to_have_count(0)
        expect(page.locator("[data-failover=a1]")).to_contain_text(f"{len(originals)} of {len(originals)} spares ready")
        expect(web).to_contain_text(re.compile("6 of [78] serving"))
        dashboard.check_accessibility()
        picture = ROOT / "docs/failover.png" if os.environ.get("SKIFF_BLESS") else bench.dir / "failover.png"
        dashboard.screenshot(picture, clip={"x": 0, "y": 0, "width": 1280, "height": 656})

        cluster["a1"].boot().start()
        expect(a1.locator(".badge")).to_have_text("Ready")
        expect(web.locator(f"[data-endpoint={endpoint}]")).to_contain_text("Serving")
        expect(spares).to_have_count(0)
        expect(page.locator("[data-failover]")).to_have_count(0)
        expect(web).to_contain_text("6 of 6 serving")

    # The second dashboard talks to the leader, so it loses its own API server too.
    old = cluster[wait_until("there is a leader", lambda: leader_of(cluster))]
    kubeconfig = bench.dir / "leader.kubeconfig"
    kubeconfig.write_text(cluster.kubeconfig.read_text().replace(cluster["s1"].address, old.address))
    with Dashboard(bench, kubeconfig) as dashboard:
        page = dashboard.page
        servers, leader = page.get_by_role("region", name="Servers"), page.locator("[data-server]", has_text="Leader")
        banner, web = page.get_by_role("banner"), page.locator("[data-service=web]")
        expect(leader).to_have_attribute("data-server", old.name)
        expect(banner).to_contain_text(f"Live · {old.address}")
        term = term_of(servers)

        old.power_off()
        others = [server for server in cluster.servers if server is not old]
        expect(banner).to_contain_text(re.compile("|".join(f"Live · {server.address}" for server in others)))
        expect(page.locator(f"[data-server={old.name}]")).to_contain_text("Down")
        expect(leader).to_have_attribute("data-server", re.compile("|".join(server.name for server in others)))
        assert term_of(servers) > term
        expect(page.locator(f"[data-node={old.name}]")).to_contain_text("Suspected")
        expect(web).to_contain_text(re.compile("6 of [78] serving"))
        dashboard.go("timeline")
        expect(page.get_by_role("main")).to_contain_text("a1")
        dashboard.check_accessibility()
        dashboard.go("map")

        others[0].power_off()
        others[1].power_off()
        expect(page.get_by_role("alert")).to_contain_text("Reconnecting to the cluster")
        expect(web).to_be_visible()
        dashboard.check_accessibility()
        for server in cluster.servers:
            server.boot().start()
        expect(page.get_by_role("alert")).to_have_count(0)
        expect(servers).to_contain_text("3 of 3 up")
        expect(page.locator(f"[data-node={old.name}] .badge")).to_have_text("Ready")


def leader_of(cluster):
    return next((s["name"] for s in cluster.get("/skiff/servers")["servers"] if s["role"] == "leader"), None)


def term_of(servers):
    return int(re.search(r"Raft term (\d+)", servers.inner_text())[1])


@pytest.fixture(scope="module")
def cluster(module_bench):
    cluster = Cluster(module_bench, agents=0)
    cluster.apply(spread("web", 1), service("web", "10.43.0.80"))
    cluster.wait_for_pods(1)
    return cluster


def test_a_user_of_one_namespace_sees_only_that_namespace(cluster):
    cluster.kubectl("create", "namespace", "shop")
    shop = [spread("cart", 1), service("cart", "10.43.0.81")]
    cluster.apply(*({**one, "metadata": {**one["metadata"], "namespace": "shop"}} for one in shop))
    kubeconfig = cluster.bench.dir / "ann.kubeconfig"
    create = ["kubeconfig", "create", "ann", "--clusterrole=edit", "--namespace=shop", f"--file={kubeconfig}"]
    cluster["s1"].skiff(*create, f"--kubeconfig={cluster.kubeconfig}")
    with Dashboard(cluster.bench, kubeconfig) as dashboard:
        page, main = dashboard.page, dashboard.page.get_by_role("main")
        expect(page.get_by_label("Namespace")).to_have_value("shop")
        expect(page.locator("[data-node=s1] [data-pod]")).to_have_text(re.compile("^cart-.*Ready$"))
        expect(page.locator("[data-service]")).to_contain_text("1 of 1 serving")
        expect(main).to_contain_text("You do not have access to nodes")
        expect(main).to_contain_text("You do not have access to the servers")
        cluster.kubectl("scale", "-n", "shop", "deployment/cart", "--replicas=2")
        expect(page.locator("[data-service=cart]")).to_contain_text("2 of 2 serving")
        for route in PAGES:
            dashboard.go(route)
            assert not re.search(r"\bweb\b|Cannot load|Page not found", main.inner_text()), route
            dashboard.check_accessibility()

        dashboard.go("map")
        page.get_by_label("Namespace").fill("default")
        page.keyboard.press("Enter")
        expect(main).to_contain_text("You do not have access to pods")
        expect(page.locator("[data-pod]")).to_have_count(0)
        dashboard.check_accessibility()


def test_rejected_credentials_are_loaded_again(cluster):
    cluster.kubectl("create", "serviceaccount", "viewer")
    cluster.kubectl("create", "rolebinding", "viewer", "--clusterrole=view", "--serviceaccount=default:viewer")
    kubeconfig, config = cluster.bench.dir / "viewer.kubeconfig", json.loads(cluster.kubeconfig.read_text())

    def set_token(token):
        config["users"][0]["user"] = {"token": token}
        kubeconfig.write_text(json.dumps(config))

    set_token("expired")
    with Dashboard(cluster.bench, kubeconfig, "--namespace=kube-public") as dashboard:
        page = dashboard.page
        expect(page.get_by_role("main")).to_contain_text("The cluster rejected your credentials")
        set_token(cluster.kubectl("create", "token", "viewer").stdout.strip())
        expect(page.get_by_role("main")).to_contain_text("You do not have access to pods")
        page.get_by_role("textbox", name="Namespace").fill("default")
        page.keyboard.press("Enter")
        expect(page.locator("[data-service=web]")).to_contain_text("1 of 1 serving")


def planted_objects():
    """Objects with markup in each field whose validation admits it. Names and labels admit none."""
    text = MARKUP + ESCAPES
    notes = {"note": text, "kubernetes.io/change-cause": text}
    script = 'printf "%s\\n" "$1"; printf %s "$1" >/dev/termination-log; '
    talker = {"name": "main", "image": IMAGE, "env": [{"name": "TEXT", "value": text}]}
    pods = {
        "talks": {**talker, "command": ["sh", "-c", script + "sleep 1000000", "sh", text]},
        "crashes": {**talker, "command": ["sh", "-c", script + "exit 1", "sh", text]},
        "no-command": {**talker, "command": [text]},
        "no-image": {"name": "main", "image": MARKUP},
    }
    objects = [
        {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"containers": [container]}}
        for name, container in pods.items()
    ]
    objects.append(workload("Deployment", "marked", web_pod(), {"note": text}))
    for one in objects:
        one["metadata"]["annotations"] = notes
    address = {"addresses": ["10.42.9.9"], "targetRef": {"kind": "Pod", "name": text}}
    return [
        *objects,
        {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "manual"}, "spec": {"ports": [{"port": 80}]}},
        {
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {"name": "manual", "labels": {"kubernetes.io/service-name": "manual"}},
            "addressType": "IPv4",
            "endpoints": [address],
        },
    ]


def test_planted_markup_stays_text(cluster):
    text = MARKUP + ESCAPES
    cluster.apply(*planted_objects())
    for kind, path in [("Pod", "/api/v1/namespaces/default/pods/talks"), ("Node", "/api/v1/nodes/s1")]:
        about = {"kind": kind, **{k: v for k, v in cluster.get(path)["metadata"].items() if k in ("name", "uid")}}
        about |= {"namespace": "default"} if kind == "Pod" else {}
        event = {"involvedObject": about, "type": "Warning", "reason": MARKUP, "message": text}
        cluster.apply({"apiVersion": "v1", "kind": "Event", "metadata": {"name": kind.lower()}, **event})
    cluster.kubectl("annotate", "node", "s1", f"note={text}")
    condition = {"type": f"{MARKUP}Pressure", "status": "True", "reason": text, "message": text}
    patch = json.dumps({"status": {"conditions": [condition]}})
    cluster.kubectl("patch", "node", "s1", "--subresource=status", "-p", patch)
    wait_until("the pod has logged", lambda: MARKUP in cluster.kubectl("logs", "talks").stdout)
    wait_until("the pod has crashed", lambda: "onerror" in json.dumps(cluster.pods()["crashes"]["status"]))

    with Dashboard(cluster.bench, cluster.kubeconfig) as dashboard:
        page, main = dashboard.page, dashboard.page.get_by_role("main")
        pods = [f"workloads/Pod/default/{name}" for name in ("talks", "crashes", "no-command", "no-image")]
        with_text = ["map", *pods]
        in_address = [f"workloads/Pod/default/{MARKUP.replace('/', '%2F')}", f"actions/{MARKUP}", f"timeline/{MARKUP}"]

        def check(route):
            assert page.locator(".planted, main script, main img, main a[href^=http]").count() == 0, route
            assert not re.search("[\x1b\x07\u202e]", page.locator("body").inner_text()), route

        for route in [*with_text, *PAGES[1:], "workloads/Deployment/default/marked", "actions/s1", *in_address]:
            dashboard.go(route)
            if route in with_text:
                expect(main).to_contain_text(MARKUP)
            check(route)
            for tab in page.locator(".tabs > *").all():
                tab.click()
                expect(page.locator(".loading")).to_have_count(0)
                if route.endswith("/talks") and tab.inner_text() == "Logs":
                    expect(main).to_contain_text(MARKUP)
                check(route)


def test_every_page_is_accessible_on_a_desktop_and_on_a_phone(cluster):
    [pod] = cluster.pods("web")
    details = [f"workloads/Pod/default/{pod}", "workloads/Deployment/default/web", "actions/s1"]
    with Dashboard(cluster.bench, cluster.kubeconfig) as dashboard:
        page = dashboard.page
        expect(page.get_by_role("navigation", name="Pages").get_by_role("link")).to_have_count(len(PAGES))
        for width in (1280, 360):
            page.set_viewport_size({"width": width, "height": 800})
            for route in [*PAGES, *details, "unknown"]:
                dashboard.go(route)
                dashboard.check_accessibility()
                assert page.evaluate("document.documentElement.scrollWidth") <= width, route


def test_keys_open_pages_and_filter_the_map(cluster):
    with Dashboard(cluster.bench, cluster.kubeconfig) as dashboard:
        page = dashboard.page
        expect(page.locator("[data-service=web]")).to_be_visible()
        page.keyboard.type("/web-")
        expect(page.locator("[data-pod]")).to_have_text([re.compile("^web-")])
        page.keyboard.type("2-none")
        expect(page.get_by_role("main")).to_contain_text("No node or pod matches the filter")
        page.keyboard.press("Shift+Tab")
        page.keyboard.press("2")
        expect(page.get_by_role("heading", level=1)).to_have_text("Timeline")


def test_a_second_browser_needs_a_new_link_and_tabs_share_a_session(cluster):
    with Dashboard(cluster.bench, cluster.kubeconfig) as dashboard:
        assert "token" not in dashboard.page.url
        # Each tab holds several watches, so these exceed the browser's limit of six HTTP connections.
        tabs = [dashboard.page.context.new_page() for _ in range(3)]
        for tab in tabs:
            tab.goto(dashboard.url)
        cluster.apply(service("late", "10.43.0.82"))
        for tab in tabs:
            expect(tab.locator("[data-service=late]")).to_contain_text("No endpoints")

        second = dashboard.new_page()
        second.goto(dashboard.link)
        expect(second.get_by_role("main")).to_contain_text("This browser has no session")
        dashboard.check_accessibility(second)
        second.get_by_role("button", name="Print a new link").click()
        second.goto(read_link(dashboard.process))
        expect(second.locator("[data-service=web]")).to_be_visible()

        dashboard.process.terminate()
        expect(second.get_by_role("alert")).to_contain_text("skiff dashboard has stopped")
