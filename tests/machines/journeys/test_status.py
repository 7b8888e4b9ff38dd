"""Green means that it works: `skiff status` on a workstation names what is broken, and a tenant sees only their part."""

import json

from diagnostics.verdict_faults import firewall, needs_secret, site
from harness.bench import Cluster, wait_until, web_pod, workload
from harness.tenants import tenant_kubeconfig
from harness.workstation import Laptop

SERVICE = "/api/v1/namespaces/default/services/web"


def test_status_names_a_site_whose_ready_pods_do_not_serve(bench):
    cluster = Cluster(bench, agents=1)
    cluster.apply(workload("Deployment", "web", web_pod(), replicas=2), *site("web"))
    laptop = Laptop(bench).log_in(cluster)

    def status(*flags, kubeconfig=laptop.kubeconfig):
        return laptop.skiff("status", "--kubeconfig", kubeconfig, *flags, check=False)

    def wait_for(what, condition):
        return wait_until(what, lambda: condition(report := cluster.get("/skiff/health")) and report, pause=0.5)

    def wait_for_site(*states):
        wait_for(f"the site is {states}", lambda report: report["sites"][0]["state"] in states)

    wait_for("both pods serve", lambda report: [one["serving"] for one in report["sites"]] == [2])
    wait_for("every machine reports", lambda report: all(one["kind"] != "NotObserved" for one in report["problems"]))
    assert "Up        http://web.test  2 of 2 pods serving" in status().stdout
    assert status("-n", "default", "--fail-on=warning").returncode == 0
    misspelled = status("-n", "defualt")
    assert misspelled.returncode == 1 and 'the namespace "defualt" does not exist' in misspelled.stderr, misspelled

    # The servers take half a minute to confirm this, so the last step checks it.
    cluster.apply(*needs_secret("mailer"))
    cluster.wait_for_pods(1, "mailer")
    cluster.kubectl("delete", "secret", "mailer")

    cluster.patch(SERVICE, {"spec": {"ports": [{"port": 80, "targetPort": 9090}]}})
    wait_for("no pod serves", lambda report: len(report["failingPods"]) == 2)
    assert "does not listen on port 9090" in status().stdout

    cluster.patch(SERVICE, {"spec": {"ports": [{"port": 80, "targetPort": "absent"}]}})
    wait_for_site("down")
    broken = status()
    assert broken.returncode == 0 and broken.stdout.startswith("Something is broken."), broken
    assert status("--fail-on=critical").returncode == 1
    assert "critical: site web.test in namespace default is down" in cluster["s1"].skiff("doctor").stdout
    assert (
        'skiff_problem{kind="SiteDown",subject="Site default/web.test"'
        in cluster.kubectl("get", "--raw", "/metrics").stdout
    )

    cluster.kubectl("create", "namespace", "shop")
    tenant = tenant_kubeconfig(cluster, "shop")
    seen = json.loads(status("-o", "json", kubeconfig=tenant).stdout)["health"]
    assert (seen["namespaces"], seen["problems"], seen["sites"]) == (["shop"], [], [])
    assert "requires permission" in status("-n", "default", kubeconfig=tenant).stderr

    cluster.patch(SERVICE, {"spec": {"ports": [{"port": 80, "targetPort": 8080}]}})
    wait_for_site("up")
    assert "on this machine" in cluster["a1"].skiff("status").stdout

    with firewall(cluster["a1"], "tcp dport 80 drop"):
        wait_for_site("degraded")
        assert "the firewall of a1 closes port 80" in status().stdout

    def host_site(state):
        def find(report):
            return [one for one in report["sites"] if one["services"] == ["edge"] and one["state"] == state]

        return find(wait_for(f"the host port is {state}", find))[0]

    def responds(address):
        return bench.run("curl", "-sf", "--noproxy", "*", "-m", "1", address, check=False).returncode == 0

    edge = web_pod()
    edge["containers"][0]["ports"] = [{"containerPort": 8080, "hostPort": 8081}]
    cluster.apply(workload("Deployment", "edge", edge))
    address = host_site("up")["address"]
    wait_until("the host port responds", lambda: responds(address))

    policy = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "closed"}}
    cluster.apply(policy | {"spec": {"podSelector": {"matchLabels": {"app": "edge"}}}})
    host_site("down")
    wait_until("the policy blocks the host port", lambda: not responds(address))
    assert "NetworkPolicy closed closes port 8080" in status().stdout

    wait_for("a risk is listed", lambda report: any(one["kind"] == "WorkloadAtRisk" for one in report["problems"]))
    assert "it cannot start again without the Secret mailer" in status().stdout
