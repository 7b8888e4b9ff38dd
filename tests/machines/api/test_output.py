"""Progress of the image commands, and `-o json` of the commands that list things."""

import base64
import json
import re

import pytest

from harness.bench import BINARY, IMAGE, KUBECTL, Cluster, wait_until

RATE = r": [\d.]+ \w*B, [\d.]+ \w*B/s$"


@pytest.fixture(scope="module")
def server(module_bench):
    return Cluster(module_bench, agents=0)["s1"]


def shows(done, step):
    return re.search(f"^{step}{RATE}", done.stderr, re.MULTILINE)


def test_transfers_show_their_rate_unless_quiet(server):
    archive = server.bench.image()
    loud, quiet = server.skiff("image", "import", archive), server.skiff("image", "import", "-q", archive)
    assert shows(loud, f"importing {archive}") and loud.stdout.startswith("imported ")
    assert (quiet.stdout, quiet.stderr) == (loud.stdout, "")

    context = server.var_lib / "context"
    context.mkdir()
    (context / "Dockerfile").write_text(f"FROM {IMAGE}\nRUN echo built >/file\n")
    outputs = ["-t", "built:1", "--push", "--output", "/run/built.tar"]
    built = server.skiff("build", "--data-dir=/var/lib/builder", *outputs, "/var/lib/context")
    for step in (f"pulling {IMAGE} from the cluster", "writing /run/built.tar", "pushing to the cluster"):
        assert shows(built, step), built.stderr

    words = ["--network=none", "--rm", IMAGE, "echo", "hello"]
    loud = server.skiff("run", "--data-dir=/var/lib/loud", *words)
    quiet = server.skiff("run", "--data-dir=/var/lib/quiet", "--quiet", *words)
    assert shows(loud, f"pulling {IMAGE} from the cluster") and loud.stdout == "hello\n"
    assert (quiet.stdout, quiet.stderr) == ("hello\n", "")


def test_registry_transfers_show_their_rate(server):
    """The cluster's own registry stands in for another one."""
    host, trust = f"{server.address}:6443", server.var_lib / "ca.crt"
    kubeconfig = json.loads((server.data_dir / "server/admin.kubeconfig").read_text())
    trust.write_bytes(base64.b64decode(kubeconfig["clusters"][0]["cluster"]["certificate-authority-data"]))
    kubectl = [KUBECTL, "--kubeconfig=/var/lib/skiff/server/admin.kubeconfig", "--cache-dir=/run/kubectl"]
    server.run(*kubectl, "create", "serviceaccount", "pusher")
    binding = ["pusher", "--clusterrole=skiff:image-pusher", "--serviceaccount=default:pusher"]
    server.run(*kubectl, "create", "clusterrolebinding", *binding)
    login = {"username": "any", "password": server.run(*kubectl, "create", "token", "pusher").stdout.strip()}
    (server.var_lib / "config.json").write_text(json.dumps({"auths": {host: login}}))

    def skiff(verb, *words):
        flags = [f"--registry-ca={host}=/var/lib/ca.crt", f"--data-dir=/var/lib/registry-{verb[-1]}"]
        # With a kubeconfig, a pull would take the image from the cluster without the registry's protocol.
        variables = ["DOCKER_CONFIG=/var/lib"] + ([] if "push" in verb else ["KUBECONFIG=/dev/null"])
        return server.run("env", *variables, BINARY, *verb, *flags, *words)

    name = f"{host}/default/copy:1"
    pushed = wait_until("the binding applies", lambda: skiff(["image", "push"], IMAGE, name))
    assert shows(pushed, f"fetching {IMAGE} from the cluster") and pushed.stdout.startswith(f"pushed {name} ")
    assert shows(pushed, f"pushing {name}"), pushed.stderr
    pulled = rf"pulling {name} \(100%, 1 of 1 layer\)"
    ran = skiff(["run"], "--network=none", "--rm", name, "true")
    assert shows(ran, pulled), ran.stderr
    (server.var_lib / "from").mkdir()
    (server.var_lib / "from/Dockerfile").write_text(f"FROM {name}\n")
    built = skiff(["build"], "/var/lib/from")
    assert shows(built, pulled), built.stderr


def test_store_members_as_json(server):
    server.spawn(BINARY, "store", "serve", "--name=one", "--data-dir=/var/lib/store", "--listen-peer=127.0.0.1:2381")
    done = wait_until("the store serves", lambda: server.skiff("store", "members", "-o", "json"))
    [member] = json.loads(done.stdout)
    assert member["name"] == "one" and member["id"] in server.skiff("store", "members").stdout.split()


def test_listings_as_json(server):
    def listing(*words):
        return json.loads(server.skiff(*words, "-o", "json").stdout)

    [member] = listing("member", "ls")
    assert (member["name"], member["role"], member["status"]) == ("s1", "leader", "up")
    assert member["id"] in server.skiff("member", "ls").stdout.split()
    [image] = [image for image in listing("image", "ls") if image["name"] == f"docker.io/library/{IMAGE}"]
    assert image["sizeBytes"] > 0 and image["id"].startswith("sha256:")
    assert listing("ca", "status") == {"step": "", "old": "", "new": "", "waiting": []}
    assert [one["name"] for one in listing("secrets-encrypt", "status")["servers"]] == ["s1"]
    assert listing("token", "list")[0]["role"] == "agent"

    server.skiff("run", "--network=none", "--name=done", IMAGE, "false", check=False)
    assert listing("ps") == []
    [container] = listing("container", "ps", "-a")
    expected = {"name": "done", "image": IMAGE, "command": ["false"], "state": "exited", "exitCode": 1, "ports": []}
    assert container.items() >= expected.items()


def test_invisible_characters_in_a_manifest_work_or_are_named(server):
    lines = ["# two", "apiVersion: v1", "kind: Secret", "metadata:", "  name: a", "---"]
    applied = server.skiff("apply", "-f", "-", input="\r".join(lines + lines).replace("name: a", "name: b", 1))
    assert applied.stdout.split() == ["secret/b", "created", "secret/a", "created"]

    for number, key in [(3, "kind:"), (5, "name:")]:
        text = "\n".join(lines).replace(f"{key} ", f"{key}\u00a0")
        error = server.skiff("apply", "-f", "-", input=text, check=False).stderr
        assert f"stdin:{number}: the line has a no-break space" in error


def test_a_user_without_access_learns_the_next_step(server):
    user = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "env", "-u", "KUBECONFIG", "HOME=/none"]
    server.sh(f"install -m 755 {BINARY} /var/lib/skiff-copy; chmod a+x /var/lib")
    error = server.run(*user, "/var/lib/skiff-copy", "get", "pods", check=False).stderr
    assert "Permission denied" in error and "sudo skiff kubeconfig create $USER --admin" in error
