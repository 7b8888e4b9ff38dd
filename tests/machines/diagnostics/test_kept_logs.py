"""The logs of earlier runs and replaced pods stay readable, merged by time, for those who may read `pods/log`."""

import re

import pytest

from harness.bench import BINARY, IMAGE, Cluster, wait_until, workload
from harness.tools import require_variable

IDLE = "trap exit TERM; sleep 1000000 & wait"
RBAC = "rbac.authorization.k8s.io"


def spec(script, node):
    container = {"name": "c", "image": IMAGE, "command": ["sh", "-c", script]}
    container["volumeMounts"] = [{"name": "scratch", "mountPath": "/scratch"}]
    return {"containers": [container], "volumes": [{"name": "scratch", "emptyDir": {}}], "nodeName": node}


def pod(name, node, namespace="default"):
    metadata = {"name": name, "namespace": namespace, "labels": {"app": "bare"}}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec(f"echo {name}; {IDLE}", node)}


def logs(cluster, *arguments, **options):
    return cluster["s1"].run(BINARY, "logs", *arguments, **options)


def wait_for_lines(cluster, expected, *arguments):
    wait_until(f"the log is {expected}", lambda: logs(cluster, *arguments).stdout.split() == expected.split())


@pytest.fixture(scope="module")
def cluster(module_bench):
    return Cluster(module_bench, agents=1)


def test_runs_and_replaced_pods_are_merged_and_outlast_a_reboot(cluster):
    a1 = cluster["a1"]
    crash_once = f"if [ -e /scratch/ran ]; then echo second; {IDLE}; else echo first; : >/scratch/ran; exit 1; fi"
    expected = ""
    for node, script, lines in [("a1", crash_once, "first second"), ("s1", "", "third"), ("a1", "", "fourth")]:
        cluster.apply(workload("Deployment", "web", spec(script or f"echo {lines}; {IDLE}", node)))
        expected += f" {lines}"
        wait_for_lines(cluster, expected, "deployment/web", "--all")
    [name] = cluster.wait_for_pods(1, "web")
    assert logs(cluster, name).stdout == "fourth\n"
    assert logs(cluster, "deployment/web").stdout == "fourth\n", "a script gets one run"
    assert logs(cluster, "deployment/web", "--all", "--tail=2", "--since=1d").stdout == "third\nfourth\n"

    cluster.kubectl("delete", "deployment", "web", "--cascade=foreground")
    assert logs(cluster, name).stdout == "fourth\n"
    assert not a1.sh("find /var/log -name '*.log*' -path '*web*'").stdout, "collectors would read them again"
    assert "NotFound" in logs(cluster, "never", check=False).stderr

    a1.power_off()
    partial = logs(cluster, "-l", "app=web")
    assert partial.stdout == "third\n" and "lines from a1 may be missing" in partial.stderr
    a1.boot().start()
    wait_for_lines(cluster, expected, "-l", "app=web")


def test_access_follows_pods_log_and_ends_with_the_namespace(cluster):
    s1 = cluster["s1"]
    cluster.kubectl("create", "namespace", "shop")
    rules = [{"apiGroups": [""], "resources": ["pods/log"], "verbs": ["get"], "resourceNames": ["open"]}]
    role = {"apiVersion": f"{RBAC}/v1", "kind": "Role", "metadata": {"name": "r", "namespace": "shop"}, "rules": rules}
    wait_until(
        "the namespace takes pods",
        lambda: cluster.get("/api/v1/namespaces/shop/serviceaccounts/default"),
    )
    cluster.apply(role, pod("open", "s1", "shop"), pod("closed", "s1", "shop"))
    wait_until("both have run", lambda: len(logs(cluster, "-n", "shop", "-l", "app=bare").stdout.split()) == 2)
    cluster.kubectl("delete", "pods", "-n", "shop", "--all")
    s1.skiff("kubeconfig", "create", "ann", "-n", "shop", "--role=r", "--file=/run/ann")

    def as_ann(*arguments):
        return logs(cluster, "--kubeconfig=/run/ann", *arguments, check=False)

    assert as_ann("open").stdout == as_ann("open", "--all").stdout == "open\n"
    for arguments in (["closed", "--all"], ["-l", "app=bare"], ["open", "--all", "-n", "default"]):
        denied = as_ann(*arguments)
        assert (denied.returncode, denied.stdout) == (1, "") and "Forbidden" in denied.stderr, arguments

    rules.append({"apiGroups": [""], "resources": ["pods"], "verbs": ["list"]})
    cluster.apply(role)
    listed = as_ann("-l", "app=bare")
    assert listed.stdout == "open\n" and "pods/log of closed" in listed.stderr

    cluster.kubectl("delete", "namespace", "shop")
    cluster.kubectl("create", "namespace", "shop")
    s1.skiff("kubeconfig", "create", "ann", "--admin", "--file=/run/admin")
    assert as_ann("-n", "kube-system", "-l", "none").stderr.endswith("keeps the logs of earlier ones\n")
    for arguments in (["open"], ["-l", "app=bare"]):
        inherited = logs(cluster, "-n", "shop", *arguments, check=False)
        assert (inherited.returncode, inherited.stdout) == (1, "")


@pytest.mark.long
def test_a_follower_continues_through_restarts_replacements_and_a_lost_agent(cluster):
    s1, a1 = cluster["s1"], cluster["a1"]
    counting = "echo >>/scratch/runs; n=$(wc -l </scratch/runs); echo run$n; [ $n = 3 ] || exit 1"
    cluster.apply(workload("Deployment", "api", spec(f"{counting}; {IDLE}", "a1")))
    s1.spawn("sh", "-c", f"exec {BINARY} logs -f --all deployment/api >/run/followed 2>/run/warnings")

    def wait_for_followed(expected):
        wait_until(f"it prints {expected}", lambda: s1.sh("cat /run/followed").stdout.split() == expected.split())

    wait_for_followed("run1 run2 run3")
    a1.restart()
    cluster.apply(workload("Deployment", "api", spec(f"echo next; {IDLE}", "a1")))
    wait_for_followed("run1 run2 run3 next")
    assert "a1 may be missing" in s1.sh("cat /run/warnings").stdout
    wait_for_lines(cluster, "run1 run2 run3 next", "deployment/api", "--all")


@pytest.mark.long
def test_an_earlier_release_gives_its_current_lines_and_a_warning(bench):
    previous = require_variable("SKIFF_RELEASE_0_3")
    cluster = Cluster(bench, agents=1, binary=previous)
    cluster.apply(pod("on-s1", "s1"), pod("on-a1", "a1"))
    cluster.wait_for_pods(2)
    assert "the server is from an earlier release" in logs(cluster, "-l", "app=bare").stderr
    wait_for_lines(cluster, "on-a1 on-s1", "-l", "app=bare")

    cluster["s1"].restart(binary=BINARY)
    wait_for_lines(cluster, "on-s1 on-a1", "-l", "app=bare")
    assert "a1 runs an earlier release" in logs(cluster, "-l", "app=bare").stderr


@pytest.mark.long
def test_a_busy_tenant_displaces_only_its_own_logs_and_a_full_disk_frees_all(bench):
    cluster = Cluster(bench, agents=1, agent_flags=["--kept-log-max-size=1Mi"])
    a1 = cluster["a1"]
    busy = [pod(f"busy-{number}", "a1", "kube-public") for number in range(3)]
    for one in busy:
        one["spec"] = spec(f"seq 10000; {IDLE}", "a1")
    for one in [pod("quiet", "a1"), *busy]:
        name, namespace = one["metadata"]["name"], one["metadata"]["namespace"]
        cluster.apply(one)
        wait_until(
            "it has written", lambda n=name, s=namespace: re.search("quiet|10000", logs(cluster, n, "-n", s).stdout)
        )
        cluster.kubectl("delete", "pod", name, "-n", namespace)

    wait_until("the oldest is gone", lambda: logs(cluster, "busy-0", "-n", "kube-public", check=False).returncode)
    assert logs(cluster, "busy-2", "-n", "kube-public", "--tail=1").stdout == "10000\n"
    assert logs(cluster, "quiet").stdout == "quiet\n"

    a1.stop()
    a1.start(*a1.arguments, "--eviction-hard=nodefs.available<99.99%")
    wait_until("the kept logs are gone", lambda: not list((a1.data_dir / "agent/kept-logs").iterdir()))
