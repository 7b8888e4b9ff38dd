"""Support bundles, log levels and the reporting of failing tasks."""

import base64
import json
import re

import pytest

from harness.bench import BINARY, IMAGE, SUSPECTED, Cluster, conditions, wait_until
from harness.support_bundle import bundle
from harness.systemd_machine import SystemdMachine

ADMISSION = "admissionregistration.k8s.io/v1"
# Every planted secret contains this word.
CANARY = "c4nary"


@pytest.fixture(scope="module")
def cluster(module_bench):
    return Cluster(module_bench, agents=1, server_flags=[f"--s3-access-key={CANARY}1", "--s3-secret-key", f"{CANARY}2"])


def named(kind, name, api_version="v1", **fields):
    return {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, **fields}


def pod(name, container=None, **spec):
    container = {"name": "main", "image": IMAGE, "command": ["sleep", "1000"], **(container or {})}
    return named("Pod", name, spec={"containers": [container], "terminationGracePeriodSeconds": 0, **spec})


def probe(**handler):
    return {"readinessProbe": {"periodSeconds": 1, **handler}}


def messages(events, name):
    return "\n".join(event["message"] for event in events if event["involvedObject"]["name"] == name)


def wait_for_event(cluster, name, text):
    wait_until(f"{name} reports {text}", lambda: text in messages(cluster.get("/api/v1/events")["items"], name))


def at_debug_level(server):
    rows = [line.split() for line in server.skiff("log-level").stdout.splitlines()[1:]]
    return {f"{machine}/{process}" for machine, process, directives in rows if "skiff=debug" in directives}


def test_log_level_changes_on_one_machine_or_all(cluster):
    server = cluster["s1"]
    offset = len(server.log())
    server.skiff("log-level", "debug", "--machine", "a1")
    assert at_debug_level(server) == {"a1/agent", "a1/data-plane"}

    cluster.apply(pod("traced", nodeName="a1"))
    wait_until("a1 logs the pod", lambda: re.search("DEBUG.*pod=default/traced", cluster["a1"].log()))
    assert " DEBUG " not in server.log()[offset:]

    server.skiff("log-level", "debug")
    for arguments, error in [(["degub"], "is not a level"), (["info", "--machine=a9"], "the cluster has a1, s1")]:
        done = server.skiff("log-level", *arguments, check=False)
        assert done.returncode != 0 and error in done.stderr
    assert len(at_debug_level(server)) == 5

    server.skiff("log-level", "--reset")
    assert not at_debug_level(server)


def test_bundle_has_no_planted_secret(cluster):
    server = cluster["s1"]
    server.skiff("log-level", "debug")
    login = base64.b64encode(f"user:{CANARY}-pull".encode()).decode()
    registries = {".dockerconfigjson": json.dumps({"auths": {"127.0.0.1:1": {"auth": login}}})}
    holder = {
        "command": ["sh", "-c", f"echo {CANARY}-output; sleep 1000"],
        "args": [f"{CANARY}-argument"],
        "env": [{"name": "PLAIN", "value": f"{CANARY}-literal"}],
        "envFrom": [{"secretRef": {"name": "data"}}, {"configMapRef": {"name": "data"}}],
        **probe(httpGet={"port": 81, "path": f"/?k={CANARY}", "httpHeaders": [{"name": "X-Key", "value": CANARY}]}),
    }
    printer = {
        "env": [{"name": "DB_PASSWORD", "value": f"{CANARY}-printed"}],
        **probe(exec={"command": ["sh", "-c", "echo rejected $DB_PASSWORD; false"]}),
    }
    cluster.apply(
        named("Secret", "data", stringData={"A": f"{CANARY}-data"}),
        named("Secret", "pull", type="kubernetes.io/dockerconfigjson", stringData=registries),
        named("ConfigMap", "data", data={"B": f"{CANARY}-config"}),
        pod("holder", holder, nodeName="a1"),
        pod("printer", printer),
        pod("slow", probe(exec={"command": ["sh", "-c", "sleep 9", f"{CANARY}-probe"]})),
        pod("private", {"image": "127.0.0.1:1/private"}, imagePullSecrets=[{"name": "pull"}]),
    )
    for name, text in {"holder": "probe", "printer": "rejected", "slow": "timed out", "private": "Failed"}.items():
        wait_for_event(cluster, name, text)
    assert CANARY in str(cluster.pods()["holder"]["metadata"]["annotations"])

    read_token = "cat /var/run/secrets/kubernetes.io/serviceaccount/token"
    account_token = cluster.kubectl("exec", "holder", "--", "sh", "-c", read_token, f"{CANARY}-exec").stdout
    tokens = [account_token, cluster["a1"].arguments[-1], cluster.token()]
    encoded = base64.b64encode(CANARY.encode()).decode()
    secrets = [CANARY, encoded, login, "PRIVATE KEY", "last-applied", *(token.split(".")[-1] for token in tokens)]

    files = bundle(server)
    server.skiff("log-level", "--reset")
    cluster.kubectl("delete", "pods", "--all")

    assert "Not collected:\n  nothing\n" in files["index.txt"]
    assert re.search("DEBUG.*pod=default/holder", files["machines/a1/agent.log"])
    assert json.loads(files["machines/s1/server.json"])["tasks"]
    lines = [(path, line) for path, text in files.items() for line in text.splitlines()]
    assert not [(path, line) for path, line in lines if any(secret in line for secret in secrets)]


def test_bundle_replaces_no_file_and_leaves_no_partial_one(bench):
    machine = bench.boot("laptop")
    machine.sh("mkdir /run/full; mount -t tmpfs -o size=4k full /run/full; echo mine >/run/full/taken")

    for name, error in {"taken": "exists", "no/folder": "cannot create a file", "new": "No space left"}.items():
        done = machine.run("env", "HOME=/run", BINARY, "doctor", "--bundle", f"/run/full/{name}", check=False)
        assert done.returncode == 1 and error in done.stderr
    assert machine.sh("ls -A /run/full; cat /run/full/taken").stdout == "taken\nmine\n"


def create_unbindable_pod(cluster, name, webhook_name):
    """No node fits the pod until a webhook that is down rejects all bindings."""
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods/binding"]}
    webhook = {
        "name": webhook_name,
        "rules": [rule],
        "clientConfig": {"service": {"name": "absent", "namespace": "default"}},
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
    }
    cluster.apply(
        named("ValidatingWebhookConfiguration", name, ADMISSION, webhooks=[webhook]),
        pod(name, nodeSelector={"open": "yes"}),
    )

    request = ("create", "--raw", f"/api/v1/namespaces/default/pods/{name}/binding?dryRun=All", "-f", "-")
    body = json.dumps(named("Binding", name, target={"kind": "Node", "name": "s1"}))
    wait_until("it applies", lambda: webhook_name in cluster.kubectl(*request, input=body, check=False).stderr)
    cluster.kubectl("label", "node", "s1", "open=yes")


@pytest.mark.long
def test_bundle_explains_five_faults(bench):
    cluster = Cluster(bench, agents=1)
    create_unbindable_pod(cluster, "unbound", "freeze.policy.example")
    volume = {"name": "data", "csi": {"driver": "absent.example"}}
    cluster.apply(
        named("CSIDriver", "absent.example", "storage.k8s.io/v1", spec={"volumeLifecycleModes": ["Ephemeral"]}),
        pod("unpulled", {"image": "127.0.0.1:1/web"}, nodeName="s1"),
        pod("unmounted", {"volumeMounts": [{"name": "data", "mountPath": "/data"}]}, volumes=[volume], nodeName="s1"),
        pod("unready", probe(tcpSocket={"port": 81}), nodeName="s1"),
    )
    causes = {
        "unpulled": "refused",
        "unmounted": "absent.example",
        "unready": ":81: connect: connection refused",
        "unbound": "freeze.policy.example",
    }
    for name, cause in causes.items():
        wait_for_event(cluster, name, cause)
    cluster.suspect_quickly(cluster["a1"])
    cluster["a1"].power_off()
    wait_until("a1 is suspected", lambda: conditions(cluster.get("/api/v1/nodes/a1")).get(SUSPECTED) == "True")
    wait_until("the timeline has it", lambda: "a1" in cluster["s1"].skiff("timeline").stdout)

    files = bundle(cluster["s1"])

    assert " DEBUG " not in files["machines/s1/server.log"]
    assert {item["metadata"]["name"] for item in json.loads(files["cluster/pods.json"])} >= set(causes)
    for name, cause in causes.items():
        assert cause in messages(json.loads(files["cluster/events.json"]), name)

    (node,) = (node for node in json.loads(files["cluster/nodes.json"]) if node["metadata"]["name"] == "a1")
    (suspicion,) = (condition for condition in node["status"]["conditions"] if condition["type"] == SUSPECTED)
    assert suspicion["status"] == "True" and "heartbeat" in suspicion["message"]
    assert '"a1"' in files["cluster/timeline.json"]
    assert "node a1: " in files["index.txt"]
    assert "a1: it could not be queried" in files["doctor.txt"]

    changed = cluster["s1"].skiff("log-level", "debug", check=False)
    assert changed.returncode == 1 and "node a1: " in changed.stderr and "skiff=debug" in changed.stdout


@pytest.mark.long
def test_bundle_is_useful_while_servers_are_lost_one_by_one(bench):
    cluster = Cluster(bench, servers=3, agents=1)
    cluster["s3"].stop()
    files = bundle(cluster["s3"])
    assert files["machines/s1/server.log"] and "local/service.json" in files

    cluster["s2"].power_off()
    wait_until("the quorum is lost", lambda: "no quorum" in cluster["s1"].skiff("status", check=False).stdout)
    files = bundle(cluster["s1"])
    assert files["machines/s1/server.log"] and "server s2: " in files["index.txt"]
    assert len(json.loads(files["cluster/nodes.json"])) == 4
    assert "majority of servers" in files["doctor.txt"]

    cluster["s1"].power_off()
    files = bundle(cluster["a1"])
    assert files["local/agent.log"] and json.loads(files["local/agent.json"])["tasks"]
    assert "the cluster and its other machines: " in files["index.txt"]
    wait_until("status shows a task", lambda: "a1: agent task " in cluster["a1"].skiff("status", check=False).stdout)


@pytest.mark.long
def test_bundle_of_an_installed_server_has_its_journal(bench):
    server = bench.boot("s1", SystemdMachine)
    server.skiff("install", "server", "--data-dir=/srv/data", f"--s3-secret-key={CANARY}", "--backup-retention=17")
    running = bundle(server)
    assert "this server is ready" in running["machines/s1/server.log"]

    server.sh("systemctl stop skiff-server")
    stopped = bundle(server)
    assert "this server is ready" in stopped["local/journal.log"]

    for files in (running, stopped):
        assert "backup-retention" in files["local/service.json"] and CANARY not in str(files)


@pytest.mark.long
def test_bundle_of_a_stopped_local_cluster_has_its_logs(bench):
    laptop = bench.boot("laptop")
    laptop.run("env", "HOME=/run", BINARY, "up", "--servers=1", "--agents=1")
    assert json.loads(laptop.skiff("status", "-o", "json").stdout)["failingTasks"] == []
    laptop.power_off()

    files = bundle(laptop.boot())
    assert files["local/s1.log"] and files["local/a1.log"]
    assert "no server responds" in files["index.txt"]


@pytest.mark.long
def test_a_failing_task_is_a_warning_and_then_a_fault(bench):
    cluster = Cluster(bench, agents=0, server_flags=["--backup-interval=1s", "--backup-dir=/proc/none"])
    failing = r"s1: server task backups has been failing for (\d+) s: .*/proc/none"

    def is_fault(command, warning):
        done = cluster["s1"].skiff(command, check=False)
        found = re.search(f"({warning})?{failing}", done.stdout)
        assert not found or bool(found[1]) == (int(found[2]) < 30), done.stdout
        return found and not found[1] and done.returncode == 1

    wait_until("it is a fault", lambda: all([is_fault("doctor", "warning: "), is_fault("status", "Warning: ")]), 120)


@pytest.mark.long
def test_a_user_without_permission_gets_no_logs_and_no_fault(cluster):
    server = cluster["s1"]
    cluster.kubectl("create", "clusterrole", "checker", "--verb=get,list,create", "--resource=nodes,nodes/proxy")
    cluster.kubectl("create", "clusterrolebinding", "checker", "--clusterrole=checker", "--user=checker")
    config = json.loads(cluster.kubectl("config", "view", "--raw", "-o", "json").stdout)
    config["users"][0]["user"]["as"] = "checker"
    (server.var_lib / "checker").write_text(json.dumps(config))

    files = bundle(server, "--kubeconfig=/var/lib/checker")
    assert "not tested: background tasks: this needs the role cluster-admin" in files["doctor.txt"]
    assert not [path for path in files if path.startswith("machines/")]
    assert "cluster-admin" in server.skiff("log-level", "debug", "--kubeconfig=/var/lib/checker", check=False).stderr
