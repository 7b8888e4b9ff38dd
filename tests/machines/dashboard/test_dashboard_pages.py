"""The dashboard's Workloads, Actions and Health pages in Chromium, with each action's effect checked in the API.

With SKIFF_SCREENSHOTS=DIR, the tests save a picture of each view there.
"""

import json
import re

import pytest

from harness.bench import IMAGE, Cluster, wait_until, web_pod, workload
from harness.browser import Dashboard, expect, inspect, press

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def cluster(module_bench):
    return Cluster(module_bench, agents=1)


@pytest.fixture
def dashboard(cluster):
    with Dashboard(cluster.bench, cluster.kubeconfig) as dashboard:
        yield dashboard


@pytest.fixture(autouse=True)
def clean_up(cluster):
    yield
    cluster.kubectl("delete", "deployments,statefulsets,daemonsets,cronjobs,pdb,pods", "--all", "--now")
    cluster.kubectl("uncordon", "a1")


def open_dialog(page, button):
    press(page, button)
    return page.get_by_role("dialog")


def confirm(dialog, action):
    press(dialog, action)
    expect(dialog).to_have_count(0)


def pod(name, script, **fields):
    container = {"name": "main", "image": IMAGE, "command": ["sh", "-c", script], **fields}
    spec = {"containers": [container], "terminationGracePeriodSeconds": 0}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}


def test_pending_and_crashing_pods_are_explained(cluster, dashboard):
    page, main = dashboard.page, dashboard.page.get_by_role("main")
    large = pod("large", "true", resources={"requests": {"cpu": "1000"}})
    crashes = pod("crashes", "echo last words; echo no database >/dev/termination-log; exit 3")
    cluster.apply(workload("Deployment", "large", large["spec"]), crashes)
    dashboard.go("workloads")
    expect(page.get_by_role("group", name="Controllers")).to_contain_text("largeUnavailable0 of 1")
    inspect(dashboard, "list")
    page.get_by_role("link", name="large", exact=True).click()
    expect(main).to_contain_text("Waiting for 1 pod to become available")
    page.locator(".notice", has_text="No node can take it").get_by_role("link").click()
    rows = page.get_by_role("group", name="Nodes").locator("tbody tr")
    expect(rows).to_have_text([re.compile(r"^[as]1RejectedInsufficient cpu$")] * 2)
    inspect(dashboard, "pending")

    dashboard.go("workloads/Pod/default/crashes")
    expect(main).to_contain_text(re.compile(r"exited with code 3 \(Error\), after \d+ restarts?no database"))
    inspect(dashboard, "crashing")
    page.get_by_role("link", name="Logs").click()
    expect(page.get_by_role("group", name="Log")).to_have_text("last words")
    cluster.kubectl("delete", "pod", "crashes")
    expect(main).to_contain_text("There is no Pod crashes in default")


def test_a_cron_job_lists_the_pods_of_its_jobs(cluster, dashboard):
    page, main = dashboard.page, dashboard.page.get_by_role("main")
    cluster.kubectl("create", "cronjob", "report", f"--image={IMAGE}", "--schedule=0 0 29 2 *", "--", "true")
    cluster.kubectl("create", "job", "once", "--from=cronjob/report")
    dashboard.go("workloads/CronJob/default/report")
    expect(main).to_contain_text("Schedule: 0 0 29 2 *")
    page.get_by_role("row").filter(has_text="Completed").get_by_role("link").click()
    page.get_by_role("link", name="Job once").click()
    expect(main).to_contain_text("The Job is complete.Succeeded1 of 1")


def test_logs_follow_search_and_keep_only_the_newest_lines(cluster, dashboard):
    page, log = dashboard.page, dashboard.page.get_by_role("group", name="Log")
    cluster.apply(pod("talks", "printf '\\033[31mred <b>\\n'; sleep 1000000"))
    cluster.wait_for_pods(1)
    dashboard.go("workloads/Pod/default/talks/logs")
    expect(log).to_have_text("␛[31mred <b>")
    cluster.kubectl("exec", "talks", "--", "sh", "-c", "seq 6000 >/proc/1/fd/1")
    expect(log).to_contain_text("6000")
    assert log.inner_text().split() == [str(n) for n in range(1001, 6001)]
    assert log.evaluate("log => log.scrollHeight - log.scrollTop - log.clientHeight") < 2
    page.get_by_label("Search the log").fill("599")
    expect(log.locator("mark")).to_have_count(15)
    expect(page.get_by_role("main")).to_contain_text("15 of the last 5000 lines")
    inspect(dashboard, "logs")
    page.get_by_label("Search the log").fill(".*")
    expect(log.locator("mark")).to_have_count(0)


def test_logs_of_the_previous_run(cluster, dashboard):
    page, log = dashboard.page, dashboard.page.get_by_role("group", name="Log")
    script = "if [ -e /scratch/ran ]; then echo second; sleep 1000000; else echo first; : >/scratch/ran; exit 1; fi"
    twice = pod("twice", script, volumeMounts=[{"name": "scratch", "mountPath": "/scratch"}])
    twice["spec"]["volumes"] = [{"name": "scratch", "emptyDir": {}}]
    cluster.apply(twice)
    dashboard.go("workloads/Pod/default/twice/logs")
    expect(log).to_have_text("second")
    page.get_by_label("Previous run").check()
    expect(log).to_have_text("first")
    page.get_by_label("Previous run").uncheck()
    expect(log).to_have_text("second")
    page.get_by_label("All runs").check()
    expect(log).to_have_text("first second")


def test_logs_of_a_workload_follow_it_into_its_next_pod(cluster, dashboard):
    log = dashboard.page.get_by_role("group", name="Log")
    dashboard.go("workloads/Deployment/default/merged/logs")
    for version, expected in [("one", r"^merged-\S+ \| one$"), ("two", r"\| one\s+merged-\S+ \| two$")]:
        spec = pod("merged", f"echo {version}; trap exit TERM; sleep 1000000 & wait")["spec"]
        cluster.apply(workload("Deployment", "merged", spec))
        expect(log).to_contain_text(re.compile(expected))
    inspect(dashboard, "merged-logs")


def test_the_terminal_runs_commands_and_ignores_title_and_link_escapes(cluster, dashboard):
    page, screen = dashboard.page, dashboard.page.locator(".xterm-rows")
    cluster.apply(pod("idle", "sleep 1000000"))
    cluster.wait_for_pods(1)
    dashboard.go("workloads/Pod/default/idle/terminal")
    expect(screen).to_contain_text("#")
    page.keyboard.type("echo typed >/tmp/proof; stty size\n")
    expect(screen).to_contain_text(re.compile(r"\d\d 1\d\d"))
    assert cluster.kubectl("exec", "idle", "--", "cat", "/tmp/proof").stdout == "typed\n"
    page.keyboard.type(r"printf '\033]0;title\007\033]8;;http://example.com\007link%d\033]8;;\007\n' 42" + "\n")
    expect(screen).to_contain_text("link42")
    assert page.title() == "idle · Skiff"
    expect(screen.locator("[class*=underline]")).to_have_count(0)
    inspect(dashboard, "terminal")
    page.keyboard.press("Shift+Tab")
    expect(page.get_by_role("link", name="Terminal")).to_be_focused()
    page.keyboard.press("Tab")
    page.keyboard.type("exit\n")
    press(page, "Reconnect")
    expect(screen).to_have_text(re.compile(r"^[^#]*/ #\s*$"))
    page.keyboard.type("exec sleep 777777\n")
    wait_until("the command runs", lambda: "777777" in cluster.kubectl("exec", "idle", "--", "ps").stdout)
    dashboard.go("workloads")
    wait_until("the session has ended", lambda: "777777" not in cluster.kubectl("exec", "idle", "--", "ps").stdout)


@pytest.mark.parametrize("kind", ["Deployment", "StatefulSet"])
def test_scale_restart_and_roll_back(cluster, dashboard, kind):
    page, main = dashboard.page, dashboard.page.get_by_role("main")
    path = f"/apis/apps/v1/namespaces/default/{kind.lower()}s/web"
    cluster.apply(workload(kind, "web", web_pod(), replicas=1))
    template = cluster.get(path)["spec"]["template"]
    dashboard.go(f"workloads/{kind}/default/web")
    dialog = open_dialog(page, "Roll back")
    expect(dialog).to_contain_text("It has no earlier revision")
    confirm(dialog, "Cancel")

    open_dialog(page, "Scale").get_by_label("Replicas").fill("5")
    confirm(dialog, "Cancel")
    assert cluster.get(path)["spec"]["replicas"] == 1
    open_dialog(page, "Scale").get_by_label("Replicas").fill("2")
    page.keyboard.press("Enter")
    before = {one["metadata"]["uid"] for one in cluster.wait_for_pods(2).values()}
    expect(main).to_contain_text("Ready2 of 2")
    expect(page.get_by_role("img", name="Memory use")).to_contain_text(re.compile(r"Used[\d.]+ [KM]iB"))

    confirm(open_dialog(page, "Restart"), "Restart")
    wait_until("the pods are new", lambda: not before & {one["metadata"]["uid"] for one in cluster.pods().values()})
    expect(main).to_contain_text("All pods are up to date and available")
    assert cluster.get(path)["spec"]["template"] != template
    inspect(dashboard, "workload")

    expect(open_dialog(page, "Roll back").get_by_label("Revision 1")).to_be_checked()
    inspect(dashboard, "roll-back")
    confirm(dialog, "Roll back")
    assert cluster.get(path)["spec"]["template"] == template


@pytest.mark.parametrize("kind", ["DaemonSet", "Deployment"])
def test_a_roll_back_restores_the_pods_of_the_revision_before_a_restart(cluster, dashboard, kind):
    page, count = dashboard.page, 2 if kind == "DaemonSet" else 1
    path = f"/apis/apps/v1/namespaces/default/{kind.lower()}s/web"

    def restarted():
        pods = cluster.wait_for_pods(count).values()
        return {"kubectl.kubernetes.io/restartedAt" in one["metadata"].get("annotations", {}) for one in pods}

    cluster.apply(workload(kind, "web", web_pod()))
    assert restarted() == {False}
    template = cluster.get(path)["spec"]["template"]
    dashboard.go(f"workloads/{kind}/default/web")
    confirm(open_dialog(page, "Restart"), "Restart")
    wait_until("the pods are restarted", lambda: restarted() == {True})
    cluster.kubectl("annotate", kind, "web", "kubernetes.io/change-cause=a restart")
    dialog = open_dialog(page, "Roll back")
    expect(dialog.get_by_label("Revision 1")).to_be_checked()
    confirm(dialog, "Roll back")
    assert cluster.get(path)["spec"]["template"] == template
    wait_until("the pods are rolled back", lambda: restarted() == {False})
    expect(page.get_by_role("main")).to_contain_text("All pods are up to date and available")
    if kind == "Deployment":
        assert "kubernetes.io/change-cause" not in cluster.get(path)["metadata"]["annotations"]


def test_cordon_and_a_drain_that_waits_for_a_disruption_budget(cluster, dashboard):
    page, main = dashboard.page, dashboard.page.get_by_role("main")
    spec = {"minAvailable": 1, "selector": {"matchLabels": {"app": "web"}}}
    budget = {"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "web"}, "spec": spec}
    cluster.apply(workload("Deployment", "web", web_pod("a1")), workload("DaemonSet", "agent", web_pod()), budget)
    agents, [original] = cluster.wait_for_pods(2, "agent"), cluster.wait_for_pods(1, "web")
    dashboard.go("actions")
    page.get_by_role("link", name="a1").click()
    for action, expected in (("Cordon", True), ("Uncordon", False)):
        confirm(open_dialog(page, action), action)
        assert cluster.get("/api/v1/nodes/a1")["spec"].get("unschedulable", False) == expected

    dialog = open_dialog(page, "Drain")
    expect(dialog).to_contain_text("emptyDir")
    expect(dialog.get_by_role("button", name="Drain")).to_be_disabled()
    dialog.get_by_label("Evict these pods too").check()
    inspect(dashboard, "drain-dialog")
    confirm(dialog, "Drain")
    expect(page.get_by_role("group", name="Evictions")).to_contain_text(re.compile("Blocked.*disruption budget"))
    inspect(dashboard, "drain")
    assert "deletionTimestamp" not in cluster.pods()[original]["metadata"]

    press(page, "Stop")
    expect(main).to_contain_text("Stopped0 of 1 pod evicted")
    cluster.kubectl("scale", "deployment/web", "--replicas=2")
    cluster.wait_for_pods(2, "web")
    # A drain that still ran would evict the pod in its next round.
    page.wait_for_timeout(1500)
    assert original in cluster.wait_for_pods(2, "web")
    open_dialog(page, "Drain").get_by_label("Evict these pods too").check()
    confirm(dialog, "Drain")
    expect(main).to_contain_text("Drained1 of 1 pod evicted")
    assert {one["spec"]["nodeName"] for one in cluster.wait_for_pods(2, "web").values()} == {"s1"}
    assert cluster.pods("agent").keys() == agents.keys()
    assert cluster.get("/api/v1/nodes/a1")["spec"]["unschedulable"]


@pytest.mark.alone
def test_a_drill_shows_the_prediction_and_the_measurement_and_outlives_its_tab(cluster, dashboard):
    page = dashboard.page
    cluster.apply(workload("Deployment", "web", web_pod("a1")))
    [original] = cluster.wait_for_pods(1)
    dashboard.go("actions/a1")
    dialog = open_dialog(page, "Drill")
    expect(dialog).to_contain_text(re.compile(rf"default/{original}\d+ sServes again on s1"))
    dialog.get_by_label("Seconds").fill("15")
    inspect(dashboard, "drill-dialog")
    confirm(dialog, "Disconnect")
    wait_until("a1 is disconnected", lambda: "a1" not in cluster.ready_nodes())
    expect(page.get_by_role("main")).to_contain_text("a1 was disconnected for 15 s and is Ready again")
    expect(page.get_by_role("group", name="Impact").locator("strong")).to_have_text(re.compile(r"^[\d.]+ s$"))
    inspect(dashboard, "drill")

    tab = page.context.new_page()
    tab.goto(f"{dashboard.url}#/actions/a1")
    open_dialog(tab, "Drill").get_by_label("Seconds").fill("10")
    confirm(tab.get_by_role("dialog"), "Disconnect")
    wait_until("a1 is disconnected", lambda: "a1" not in cluster.ready_nodes())
    tab.close()
    cluster.wait_for_nodes()


def test_apply_shows_errors_by_line_and_a_diff_before_it_writes(cluster, dashboard):
    page, path = dashboard.page, "/api/v1/namespaces/default/configmaps/settings"
    settings = "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: settings\ndata:\n  colour: red\n  size: large\n"
    secret = "---\napiVersion: v1\nkind: Secret\nmetadata:\n  name: key\nstringData:\n  key: hunter2\n"
    dashboard.go("actions")
    page.get_by_label("YAML").fill(settings + secret.replace("stringData", "stringDate"))
    press(page, "Review changes")
    expect(page.get_by_role("alert")).to_contain_text('Line 13 secret/key: unknown field "stringDate"')
    inspect(dashboard, "apply-error")

    content = (settings + secret).replace("\n", "\r\n").encode("utf-16")
    page.get_by_label("Open files").set_input_files({"name": "a.yaml", "mimeType": "text/yaml", "buffer": content})
    expect(page.get_by_label("YAML")).to_have_value(settings + secret)
    dialog = open_dialog(page, "Review changes")
    expect(dialog).to_contain_text("Apply changes to 2 objects?")
    assert not re.search("hunter2|aHVudGVyMg", dialog.inner_text())
    assert cluster.kubectl("get", "configmap/settings", "--ignore-not-found").stdout == ""
    confirm(dialog, "Apply")
    assert cluster.get(path)["data"] == {"colour": "red", "size": "large"}

    expect(open_dialog(page, "Review changes")).to_contain_text("Nothing changes")
    confirm(dialog, "Cancel")
    page.get_by_label("YAML").fill(settings.replace("red", "blue") + secret)
    changed = open_dialog(page, "Review changes").locator(".diff > :is(.ok, .bad)")
    expect(changed).to_have_text(["- colour: red", "+ colour: blue"])
    inspect(dashboard, "diff")
    assert cluster.get(path)["data"]["colour"] == "red"
    confirm(dialog, "Apply")
    assert cluster.get(path)["data"]["colour"] == "blue"


def test_forbidden_actions_are_unavailable(cluster):
    cluster.apply(workload("Deployment", "web", web_pod()))
    [name] = cluster.wait_for_pods(1)
    kubeconfig = cluster.bench.dir / "viewer.kubeconfig"
    create = ["kubeconfig", "create", "viewer", "--clusterrole=view", "--namespace=default", f"--file={kubeconfig}"]
    cluster["s1"].skiff(*create, f"--kubeconfig={cluster.kubeconfig}")
    with Dashboard(cluster.bench, kubeconfig) as viewer:
        page, main = viewer.page, viewer.page.get_by_role("main")
        viewer.go("workloads/Deployment/default/web")
        for action in ("Scale", "Restart", "Roll back"):
            expect(page.get_by_role("button", name=action)).to_be_disabled()
        page.get_by_role("button", name="Scale").press("Enter")
        expect(main).to_contain_text("Scale is unavailable: you may not patch deployments/scale in default")
        inspect(viewer, "viewer")
        viewer.go(f"workloads/Pod/default/{name}/terminal")
        expect(main).to_contain_text("You do not have access to a terminal in this pod")
        viewer.go("actions")
        page.get_by_label("YAML").fill(json.dumps(workload("Deployment", "web", web_pod(), replicas=3)))
        press(page, "Review changes")
        expect(page.get_by_role("alert")).to_contain_text("forbidden")
        viewer.go("health")
        for what in ("the checks", "backups", "nodes"):
            expect(main).to_contain_text(f"You do not have access to {what}")
        expect(main).to_contain_text("Your kubeconfig")


def test_pages_keep_their_state_while_disconnected_and_recover(cluster, dashboard):
    page, main = dashboard.page, dashboard.page.get_by_role("main")
    cluster.apply(workload("Deployment", "web", web_pod("a1")), pod("talks", "echo hello; sleep 1000000"))
    cluster.wait_for_pods(2)
    dashboard.go("workloads/Pod/default/talks/logs")
    expect(page.get_by_role("group", name="Log")).to_have_text("hello")
    tabs = {}
    for route in ("workloads/Deployment/default/web", "actions/a1"):
        tabs[route] = page.context.new_page()
        tabs[route].goto(f"{dashboard.url}#/{route}")
        expect(tabs[route].get_by_role("group", name="Pods")).to_contain_text("web-")

    listing = page.context.new_page()
    listing.goto(f"{dashboard.url}#/workloads")
    expect(listing.get_by_role("main")).to_contain_text("talksReady")

    cluster["s1"].stop()
    try:
        expect(main).to_contain_text(re.compile("Reconnecting to the cluster.*Reconnecting to the log.*hello"))
        for tab, action in zip(tabs.values(), ("Restart", "Drain"), strict=True):
            expect(tab.get_by_role("group", name="Pods")).to_contain_text("web-")
            expect(tab.get_by_role("button", name=action)).to_be_disabled()
            tab.get_by_role("button", name=action).press("Enter")
            expect(tab.get_by_role("main")).to_contain_text(f"{action} is unavailable: the cluster is unreachable")
        expect(listing.get_by_role("main")).to_contain_text(re.compile("Reconnecting to the cluster.*talksReady"))
        dashboard.go("workloads")
        expect(main).to_contain_text("Cannot load workloads")
        dashboard.go("apps")
        expect(main).to_contain_text("Cannot load applications")
        dashboard.go("actions")
        page.get_by_label("YAML").fill("kind: Pod")
        expect(page.get_by_role("button", name="Review changes")).to_be_disabled()
        dashboard.go("health")
        expect(main).to_contain_text(re.compile("when the cluster is reachable again.*Cannot load backups"))
        inspect(dashboard, "disconnected")
    finally:
        cluster["s1"].start()
        cluster.wait_for_agent(cluster["a1"])
    expect(page.get_by_role("group", name="Findings")).to_be_visible()
    expect(page.get_by_role("group", name="Certificates")).to_contain_text("Server s1364 days left")
    expect(main).not_to_contain_text(re.compile("Cannot load|Reconnecting"))
    tab = tabs["workloads/Deployment/default/web"]
    cluster.kubectl("scale", "deployment/web", "--replicas=2")
    expect(tab.get_by_role("main")).to_contain_text("Ready2 of 2")
    expect(tab.get_by_role("button", name="Restart")).to_be_enabled()


def test_health_reports_findings_certificates_backups_and_versions(cluster, dashboard):
    page = dashboard.page
    dashboard.go("health")
    findings, certificates, backups, versions = (
        page.get_by_role("group", name=name) for name in ("Findings", "Certificates", "Backups", "Versions")
    )
    expect(findings).to_contain_text("Passedfrom a pod on each of 2 nodes")
    for name in ("Your kubeconfig", "Server s1", "Node s1", "Node a1"):
        expect(certificates).to_contain_text(f"{name}364 days left")
    expect(certificates).to_contain_text(re.compile(r"Cluster CA36\d\d days left"))
    expect(backups).to_contain_text(re.compile("s1(Scheduled|On schedule)"))
    expect(versions.locator("tbody tr")).to_have_text([re.compile("a1, s1$")])
    inspect(dashboard, "health")

    cluster["a1"].stop()
    patch = json.dumps({"status": {"nodeInfo": {"containerRuntimeVersion": "skiff://0.0.1"}}})
    cluster.kubectl("patch", "node", "a1", "--subresource=status", "-p", patch)
    expect(versions).to_contain_text("0.0.1a1")
    press(page, "Run again")
    expect(findings).to_contain_text("Faulta1: it could not be queried")
    cluster["a1"].start()
    cluster.wait_for_nodes()


def test_health_shows_a_failing_task(bench):
    cluster = Cluster(bench, agents=0, server_flags=["--backup-interval=1s", "--backup-dir=/proc/none"])
    wait_until("the task fails", lambda: "task backups" in cluster["s1"].skiff("status", check=False).stdout)

    with Dashboard(bench, cluster.kubeconfig) as dashboard:
        dashboard.go("health")
        findings = dashboard.page.get_by_role("group", name="Findings")
        expect(findings).to_contain_text(re.compile("(Warning|Fault)s1: server task backups .*/proc/none"))
