"""Node taints and roles, manifests, users' kubeconfigs, and rotation of the service account signing key."""

import base64
import json
import signal
import stat

import pytest

from harness.bench import BINARY, KUBECTL, Cluster, wait_until, web_pod, workload
from harness.tools import require_variable

ROLE = "node-role.kubernetes.io/control-plane"
SOFT_TAINT = {"key": "server", "effect": "PreferNoSchedule"}


@pytest.fixture(scope="module")
def cluster(module_bench):
    return Cluster(module_bench, agents=0, server_flags=["--node-taint", "server:PreferNoSchedule"])


def node(cluster, name):
    return cluster.get(f"/api/v1/nodes/{name}")


def messages(cluster, reason):
    return "\n".join(event["message"] for event in cluster.events(reason))


def test_node_joins_with_its_taints_and_cannot_take_the_role_of_a_server(cluster):
    cluster.apply(workload("DaemonSet", "everywhere", web_pod()))
    agent = cluster.bench.boot("a1")
    flags = ["agent", "--server", cluster["s1"].address, "--token", cluster.token()]
    agent.start(*flags, "--node-taint=gpu=a100:NoSchedule", f"--node-label={ROLE}=", "--node-label=disk=ssd")
    wait_until("a1 is Ready", lambda: "a1" in cluster.ready_nodes())
    taints = [{"key": "gpu", "value": "a100", "effect": "NoSchedule"}]
    wait_until("only the flag's taint is left", lambda: node(cluster, "a1")["spec"]["taints"] == taints)
    assert [pod["spec"]["nodeName"] for pod in cluster.wait_for_pods(1).values()] == ["s1"]
    assert node(cluster, "s1")["spec"]["taints"] == [SOFT_TAINT]
    assert node(cluster, "a1")["metadata"]["labels"]["disk"] == "ssd"
    wait_until("the label is reported", lambda: f"node a1 {ROLE}=" in messages(cluster, "NodeFlagNotApplied"))

    cluster.kubectl("label", "node", "s1", f"{ROLE}-")
    wait_until("the role returns", lambda: ROLE in node(cluster, "s1")["metadata"]["labels"])
    rows = [line.split() for line in cluster.kubectl("get", "nodes", "--no-headers").stdout.splitlines()]
    assert {row[0]: row[2] for row in rows} == {"a1": "<none>", "s1": "control-plane"}

    agent.stop()
    agent.start(*flags, "--node-taint=db:NoExecute")
    for advice in ["node a1 db:NoExecute`", "node a1 gpu=a100:NoSchedule-`"]:
        wait_until("the changed flag is reported", lambda a=advice: a in messages(cluster, "NodeFlagNotApplied"))
        assert advice in agent.log()
    assert {"key": "db", "effect": "NoExecute"} not in node(cluster, "a1")["spec"]["taints"]


@pytest.mark.parametrize(
    ("flag", "error"),
    [
        ("--node-taint=gpu", "NoSchedule, PreferNoSchedule or NoExecute"),
        ("--node-taint=a=1:NoSchedule,a=2:NoSchedule", "twice"),
        ("--node-label=a b=c", "invalid key"),
    ],
)
def test_invalid_node_flag_is_an_error(cluster, flag, error):
    done = cluster["s1"].skiff("agent", "--server", cluster["s1"].address, "--data-dir=/run/unused", flag, check=False)
    assert done.returncode != 0 and error in done.stderr


CRD = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {"name": "widgets.example.com"},
    "spec": {
        "group": "example.com",
        "scope": "Namespaced",
        "names": {"plural": "widgets", "kind": "Widget"},
        "versions": [
            {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
        ],
    },
}
APPS = """\
---
apiVersion: example.com/v1
kind: Widget
metadata: {name: first, namespace: apps}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, namespace: apps}
data: {kept: "1", dropped: "2"}
"""
BROKEN = """\
kind: [
---
apiVersion: v1
kind: ConfigMap
metadata: {name: typo}
dta: {}
---
apiVersion: v1
kind: Secret
metadata: {name: password}
type: kubernetes.io/dockerconfigjson
stringData: {.dockerconfigjson: hunter2, hunter2!: hunter2}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: after-errors}
"""


def config_map(name):
    return json.dumps({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}})


def test_manifests_apply_in_any_order_and_errors_become_events(cluster):
    server, settings = cluster["s1"], "/api/v1/namespaces/apps/configmaps/settings"
    folder = server.data_dir / "server/manifests"
    (folder / "z").mkdir()
    (folder / "z/loop").symlink_to("..")
    for ignored in [".a.yaml.swp", ".#a.yaml", "a.yaml~", "#a.yaml#", "a.yaml.bak"]:
        (folder / ignored).write_text(config_map("ignored"))
    namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "apps"}}
    (folder / "z/base.json").write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": [CRD, namespace]}))
    (folder / "a.yaml").write_text("\ufeff" + APPS, newline="\r\n")
    (folder / "broken.yml").write_text(BROKEN)

    wait_until("the Widget exists", lambda: cluster.get("/apis/example.com/v1/namespaces/apps/widgets/first"))
    assert wait_until("the ConfigMap exists", lambda: cluster.get(settings))["data"] == {"kept": "1", "dropped": "2"}
    wait_until("the last document exists", lambda: cluster.get("/api/v1/namespaces/default/configmaps/after-errors"))
    for expected in [
        "broken.yml:1: ",
        'broken.yml:6: ConfigMap typo: unknown field "dta"',
        "Secret password: rejected",
    ]:
        wait_until(f"an event reports {expected}", lambda text=expected: text in messages(cluster, "FailedManifest"))
        assert expected in server.log()
    assert "hunter2" not in messages(cluster, "FailedManifest") + server.log()

    (folder / "broken.yml").unlink()
    (folder / "a.yaml").write_text(APPS.replace(', dropped: "2"', ""))
    wait_until("the field is removed", lambda: cluster.get(settings)["data"] == {"kept": "1"})
    names = {item["metadata"]["name"] for item in cluster.get("/api/v1/namespaces/default/configmaps")["items"]}
    assert "after-errors" in names and "ignored" not in names


def key_algorithm(kubeconfig):
    key = base64.b64decode(json.loads(kubeconfig)["users"][0]["user"]["client-key-data"]).decode()
    der = base64.b64decode("".join(key.splitlines()[1:-1]))
    rsa_encryption = bytes.fromhex("06092a864886f70d010101")
    return "RSA" if rsa_encryption in der[:32] else "other"


def test_user_kubeconfig_works_from_another_machine(cluster):
    server, path = cluster["s1"], cluster["s1"].var_lib / "ann"
    cluster.kubectl("create", "namespace", "shop")
    create = ["kubeconfig", "create", "ann", "--group=devs", "--group=CN=ops,O=corp", "--ttl=2d", "-n", "shop"]
    server.skiff(*create, "--clusterrole=admin", "--file=/var/lib/ann")
    assert stat.S_IMODE(path.stat().st_mode) == 0o600

    def kubectl(*arguments):
        cache = cluster.bench.dir / "kubectl-cache"
        return cluster.bench.run(KUBECTL, "--kubeconfig", path, "--cache-dir", cache, *arguments, check=False)

    user = json.loads(kubectl("auth", "whoami", "-o", "json").stdout)["status"]["userInfo"]
    assert (user["username"], set(user["groups"])) == ("ann", {"devs", "CN=ops,O=corp", "system:authenticated"})
    wait_until("ann has the role", lambda: kubectl("get", "pods").returncode == 0)
    assert "Forbidden" in kubectl("get", "pods", "-n", "default").stderr
    assert "Forbidden" in server.skiff("token-key", "rotate", "--kubeconfig=/var/lib/ann", check=False).stderr

    # Java's fabric8 client loads only RSA keys unless BouncyCastle is installed.
    again = server.skiff(*create, "--clusterrole=admin", "--server=api.example.com").stdout
    assert json.loads(again)["clusters"][0]["cluster"]["server"] == "https://api.example.com:6443"
    assert key_algorithm(again) == key_algorithm(cluster.kubeconfig.read_text()) == "RSA"

    before = path.read_text()
    for flags, error in [
        (["--file=/var/lib/ann"], "must be a new file"),
        (["--role=edit", "--file=/var/lib/none"], "use --clusterrole"),
        (["--group=system:masters"], "bypasses authorization"),
        (["--group=system:nodes"], "reserved"),
    ]:
        done = server.skiff(*create, *flags, check=False)
        assert done.returncode != 0 and error in done.stderr and not done.stdout
    assert path.read_text() == before and not (server.var_lib / "none").exists()


def new_token(cluster):
    return cluster.kubectl("create", "token", "default").stdout.strip()


def key_id(token):
    return json.loads(base64.urlsafe_b64decode(token.split(".")[0] + "=="))["kid"]


def is_valid(cluster, token, server=None):
    review = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}}
    at = f"--server=https://{(server or cluster.servers[0]).address}:6443"
    done = cluster.kubectl(
        at, "create", "--raw=/apis/authentication.k8s.io/v1/tokenreviews", "-f-", input=json.dumps(review)
    )
    return json.loads(done.stdout)["status"].get("authenticated", False)


def published_keys(cluster, server=None):
    return [key["kid"] for key in cluster.get("/openid/v1/jwks", server)["keys"]]


def key_status(server):
    return json.loads(server.skiff("token-key", "status", "-o", "json").stdout)


def test_old_tokens_stay_valid_until_their_key_is_retired(cluster):
    server, secret = cluster["s1"], "/api/v1/namespaces/default/secrets/legacy"
    metadata = {"name": "legacy", "annotations": {"kubernetes.io/service-account.name": "default"}}
    cluster.apply(
        {"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token", "metadata": metadata}
    )

    def legacy_token():
        return base64.b64decode(cluster.get(secret).get("data", {}).get("token", "")).decode()

    old = wait_until("the Secret has a token", legacy_token)
    server.skiff("token-key", "rotate")
    new = new_token(cluster)
    assert published_keys(cluster) == [key_id(new), key_id(old)]
    assert is_valid(cluster, old) and is_valid(cluster, new)
    key = (server.data_dir / "server/token.key").read_text().splitlines()[2].encode()
    assert not any(key in file.read_bytes() for file in (server.data_dir / "server/store").rglob("*") if file.is_file())

    declined = server.skiff("token-key", "retire", check=False, input="no\n")
    assert declined.returncode != 0 and "default/legacy" in declined.stdout and is_valid(cluster, old)
    server.skiff("token-key", "retire", "--yes")
    assert published_keys(cluster) == [key_id(new)]
    assert is_valid(cluster, new) and not is_valid(cluster, old)
    cluster.kubectl("patch", "secret", "legacy", "-p", '{"data": {"token": null}}')
    assert is_valid(cluster, wait_until("the Secret has a new token", legacy_token))


@pytest.mark.long
def test_rotation_waits_for_a_stopped_server_and_reaches_one_that_joins_later(bench):
    cluster = Cluster(bench, servers=3, agents=0)
    s1, s2, s3 = cluster.servers
    wait_until("every server reports its keys", lambda: not key_status(s1)["waiting"])
    old = new_token(cluster)
    s3.stop()
    done = s1.skiff("token-key", "rotate", "--timeout=3", check=False)
    assert done.returncode != 0 and "s3" in done.stderr
    assert key_id(new_token(cluster)) == key_id(old)
    assert "not every server" in s2.skiff("token-key", "retire", "--yes", check=False).stderr

    s3.start()
    wait_until("the rotation completes", lambda: (now := key_status(s2))["previous"] and not now["waiting"])
    new = new_token(cluster)
    s4 = bench.boot("s4")
    s4.start("server", "--join", s1.address, "--token", cluster.token("--server"))
    s2.restart(signal.SIGKILL)
    for server in [s1, s2, s3, s4]:
        wait_until("both keys are published", lambda s=server: published_keys(cluster, s) == [key_id(new), key_id(old)])
        assert wait_until("the old token is valid", lambda s=server: is_valid(cluster, old, s))
        assert is_valid(cluster, new, server)
        wait_until("the server has its role", lambda s=server: ROLE in node(cluster, s.name)["metadata"]["labels"])

    wait_until("s4 reports its keys", lambda: not key_status(s1)["waiting"])
    s4.stop()
    assert "s4" in s1.skiff("token-key", "retire", "--yes", "--timeout=1", check=False).stderr
    s4.start()
    wait_until("s4 drops the old key", lambda: published_keys(cluster, s4) == [key_id(new)])


@pytest.mark.long
def test_manifests_that_precede_the_first_start_are_applied_and_duplicates_are_reported(bench):
    server = bench.boot("s1")
    folder = server.data_dir / "server/manifests"
    folder.mkdir(parents=True)
    for name in ["a.yaml", "b.yaml"]:
        (folder / name).write_text(config_map("early"))
    server.start("server", "--no-agent")
    wait_until(
        "the duplicate is reported", lambda: "b.yaml:1: ConfigMap early: already defined at a.yaml:1" in server.log()
    )
    server.skiff("delete", "configmap", "early")
    server.restart()
    wait_until("the restart restores the object", lambda: server.skiff("get", "configmap", "early"))
    assert "the file was accessible" not in server.log()


@pytest.mark.long
def test_agent_with_the_name_of_a_server_gets_no_role(bench):
    server, agent = bench.boot("s1"), bench.boot("a1")
    server.start("server", "--no-agent")
    token = wait_until("the API serves", lambda: server.skiff("token", "create").stdout.strip())
    agent.start("agent", "--server", server.address, "--token", token, "--node-name=s1")
    wait_until("the node is Ready", lambda: " Ready " in server.skiff("get", "nodes").stdout)
    server.stop()
    server.start("server")
    wait_until("the server's own agent is rejected", lambda: "belongs to another machine" in server.log())
    assert "control-plane" not in server.skiff("get", "nodes").stdout


@pytest.mark.long
def test_older_server_is_reported_and_gets_its_role_with_the_upgrade(bench):
    cluster = Cluster(bench, servers=2, agents=0, binary=require_variable("SKIFF_PREVIOUS"))
    s1, s2 = cluster.servers
    assert "upgrade first" in s1.run(BINARY, "token-key", "rotate", check=False).stderr
    agent = bench.boot("a1")
    agent.start("agent", "--server", s1.address, "--token", cluster.token(), "--node-taint=gpu:NoSchedule")
    wait_until("the missing taint is reported", lambda: "gpu:NoSchedule" in messages(cluster, "NodeFlagNotApplied"))

    s1.restart(binary=BINARY)
    wait_until("s1 has its role", lambda: ROLE in node(cluster, "s1")["metadata"]["labels"])
    wait_until("s1 reports its keys", lambda: key_status(s1)["waiting"] == ["s2"])
    assert "without key rotation or are still starting: s2" in s1.skiff("token-key", "rotate", check=False).stderr
    s2.restart(binary=BINARY)
    wait_until("s2 reports its keys", lambda: not key_status(s1)["waiting"])
    s1.skiff("token-key", "rotate")
    assert len(published_keys(cluster, s2)) == 2
