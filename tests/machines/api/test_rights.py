"""RBAC decides every cluster command: each runs as a viewer, a namespace's editor and a revocable administrator."""

import contextlib
import json
import os
import re
import shlex
import subprocess
from dataclasses import dataclass
from urllib.parse import urlencode

import pytest

from harness.bench import (
    BINARY,
    ENVIRONMENT,
    IMAGE,
    PATIENT_SECONDS,
    SUBNET,
    Cluster,
    http_get,
    network_of,
    run,
    wait_until,
    web_pod,
    workload,
)
from harness.issuer import Issuer
from harness.receiver import Receiver
from harness.tools import require_variable

# Each may do what those before it may. The first two have their roles in the namespace shop.
ROLES = VIEWER, EDITOR, ADMIN = "viewer", "editor", "admin"
# A denial names the missing right.
DENIAL = re.compile(r'cannot \S+ (resource|path) "|role cluster-admin|permission to \w+|ClusterRole skiff:image-pu')
# The repositories of the namespace in the registry of s1.
SHOP = f"{SUBNET}.11:6443/shop"
SSH_ERROR = "this mock of ssh reaches no host"
# These act on the machine that runs them.
LOCAL = """agent builder completion container demo down help install node-shutdown ps recover rm run server
    start-empty stop store uninstall up version""".split()


@dataclass
class Row:
    least_role: str
    # `{role}` is the user, `{url}` a receiver of alerts, and `{untrusted}` a server with an unknown CA.
    command: str
    # The error of an authorized request, if this cluster cannot fulfil it.
    fails_with: str = ""
    # The command prints a local port, and serves HTTP there.
    listens: bool = False


# Later rows use what earlier ones have created.
TABLE = [
    Row(EDITOR, "apply -f web.json"),
    Row(EDITOR, "diff -f web.json"),
    Row(VIEWER, "get pods"),
    Row(VIEWER, "describe pod web-0"),
    Row(VIEWER, "logs web-0"),
    Row(EDITOR, "exec web-0 -- true"),
    Row(EDITOR, "port-forward web-0 :8080", listens=True),
    Row(EDITOR, "scale statefulset/web --replicas 1"),
    Row(EDITOR, "delete configmap {role}"),
    Row(ADMIN, "explain pod web-0"),
    Row(VIEWER, "policy trace web-0 192.0.2.1 80"),
    Row(VIEWER, "status"),
    Row(VIEWER, "timeline"),
    Row(VIEWER, "history"),
    Row(ADMIN, "usage"),
    Row(VIEWER, "dashboard --no-open --port 0", listens=True),
    Row(EDITOR, "image import app.tar"),
    Row(EDITOR, "build --remote --push -t skiff.local/shop/built:1 ."),
    Row(VIEWER, "image ls"),
    Row(ADMIN, "image pull {untrusted}/shop/app:1", fails_with="certificate"),
    Row(VIEWER, "image push {shop}/app:1 {untrusted}/shop/app:1", fails_with="certificate"),
    Row(EDITOR, "image rm {shop}/{role}:1"),
    Row(VIEWER, "compose version"),
    Row(VIEWER, "compose config"),
    Row(VIEWER, "compose convert"),
    Row(VIEWER, "compose build"),
    Row(EDITOR, "compose up -d"),
    Row(EDITOR, "compose pull"),
    Row(VIEWER, "compose ls -n shop"),
    Row(VIEWER, "compose ps"),
    Row(VIEWER, "compose logs"),
    Row(VIEWER, "compose images"),
    Row(VIEWER, "compose port app 80"),
    Row(EDITOR, "compose port-forward app :80", listens=True),
    Row(VIEWER, "compose volumes"),
    Row(VIEWER, "compose history"),
    Row(EDITOR, "compose rollback 1"),
    Row(EDITOR, "compose restore-points"),
    Row(EDITOR, "compose restore gone", fails_with="has no restore point"),
    Row(VIEWER, "compose requests"),
    Row(VIEWER, "compose maintenance"),
    Row(EDITOR, "compose maintenance off"),
    Row(EDITOR, "compose exec -T app true"),
    Row(EDITOR, "compose run --rm -T app true"),
    Row(EDITOR, "compose cp web.json app:/tmp"),
    Row(EDITOR, "compose top"),
    Row(EDITOR, "compose stats --no-stream"),
    Row(EDITOR, "compose kill -s CONT"),
    Row(EDITOR, "compose restart"),
    Row(EDITOR, "compose stop"),
    Row(EDITOR, "compose start"),
    Row(EDITOR, "compose rm --stop --force"),
    Row(EDITOR, "compose down"),
    Row(EDITOR, "compose env set {role}=1"),
    Row(EDITOR, "compose env import shop.env"),
    Row(EDITOR, "compose env ls"),
    Row(EDITOR, "compose env unset {role}"),
    Row(ADMIN, "compose access grant ci -p team"),
    Row(ADMIN, "compose access ls -p team"),
    Row(ADMIN, "compose access revoke ci -p team"),
    Row(ADMIN, "doctor"),
    Row(ADMIN, "cluster check"),
    Row(ADMIN, "cluster encrypt --off --no-check"),
    Row(ADMIN, "drill"),
    Row(ADMIN, "log-level --reset"),
    Row(ADMIN, "alerts add {url}"),
    Row(ADMIN, "alerts ls"),
    Row(ADMIN, "alerts test"),
    Row(ADMIN, "alerts rm json"),
    Row(ADMIN, "dns enable rfc2136 --zone a.test --endpoint {untrusted} --token-file shop.env", fails_with="TSIG|HOST"),
    Row(ADMIN, "dns status"),
    Row(ADMIN, "dns disable"),
    Row(VIEWER, "backup keygen {role}.key"),
    Row(ADMIN, "backup create backup.tar.gz"),
    Row(ADMIN, "backup list"),
    Row(VIEWER, "backup verify backup.tar.gz"),
    Row(ADMIN, "backup restore backup.tar.gz --namespace shop --name copy"),
    Row(ADMIN, "volume ls"),
    Row(ADMIN, "volume move data --to s1", fails_with="there is no claim"),
    Row(ADMIN, "volume undelete data", fails_with="no such copy"),
    Row(VIEWER, "storage dockerfile"),
    Row(ADMIN, "storage status"),
    Row(ADMIN, "storage enable --image ceph", fails_with="three|3"),
    Row(ADMIN, "storage add s1", fails_with="not enabled"),
    Row(ADMIN, "storage remove s1", fails_with="not enabled"),
    Row(ADMIN, "storage update --image ceph", fails_with="skiff storage enable"),
    Row(ADMIN, "storage disable --yes"),
    Row(ADMIN, "gateway install"),
    Row(ADMIN, "member ls"),
    Row(ADMIN, "member rm s9", fails_with='no server "s9"'),
    Row(VIEWER, "cluster create new --dry-run", fails_with=SSH_ERROR),
    Row(ADMIN, "cluster add new", fails_with=SSH_ERROR),
    Row(ADMIN, "apply -f node.json"),
    Row(ADMIN, "cluster remove --lost gone --yes"),
    Row(ADMIN, "rebalance"),
    Row(ADMIN, "drain s1 --dry-run --delete-emptydir-data"),
    Row(ADMIN, "uncordon s1"),
    Row(ADMIN, "reboot --status"),
    Row(ADMIN, "upgrade --dry-run --binary /bin/true"),
    Row(ADMIN, "token create"),
    Row(ADMIN, "token list"),
    Row(ADMIN, "token delete abcdef", fails_with="no such token"),
    Row(ADMIN, "kubeconfig create ann --admin"),
    Row(ADMIN, "token-key status"),
    Row(ADMIN, "token-key rotate"),
    Row(ADMIN, "token-key retire --yes"),
    Row(ADMIN, "secrets-encrypt status"),
    Row(ADMIN, "secrets-encrypt forget 0011223344556677", fails_with="no server has a key"),
    Row(ADMIN, "secrets-encrypt drop 0011223344556677", fails_with="no undecryptable value"),
    Row(ADMIN, "secrets-encrypt rotate --no-wait"),
    Row(ADMIN, "ca status"),
    Row(ADMIN, "ca rotate"),
]


class Users:
    """Runs commands on the operator's machine, in the bench's folder, where each user has USER.kubeconfig."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.dir = cluster.bench.dir
        (self.dir / "master.kubeconfig").write_text(cluster.kubeconfig.read_text())

    def command(self, user, arguments):
        variables = [
            f"KUBECONFIG={self.dir}/{user}.kubeconfig",
            f"HOME={self.dir}",
            f"PATH={self.dir}:{os.environ['PATH']}",
        ]
        network = ["nsenter", f"--target={self.cluster.bench.pid}", "--net"]
        return [*network, "env", "-C", self.dir, *variables, BINARY, *shlex.split(arguments)]

    def skiff(self, user, arguments, **options):
        return run(*self.command(user, arguments), **options)

    def add_token(self, user, token):
        config = json.loads((self.dir / "viewer.kubeconfig").read_text())
        config["users"][0]["user"] = {"token": token}
        (self.dir / f"{user}.kubeconfig").write_text(json.dumps(config))

    def attempt(self, user, arguments, listens):
        """Returns whether the command worked, and its output."""
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        with subprocess.Popen(self.command(user, arguments), text=True, env=ENVIRONMENT, **pipes) as process:
            try:
                output = ""
                for line in process.stdout:
                    output += line
                    if listens and DENIAL.search(line):
                        return False, output
                    if listens and (address := re.search(r"127\.0\.0\.1:(\d+)", line)):
                        with network_of(self.cluster.bench.pid), contextlib.suppress(ConnectionError):
                            http_get("127.0.0.1", int(address[1]), address[0], PATIENT_SECONDS)
                            return True, output
                return process.wait() == 0, output
            finally:
                process.kill()

    def mismatches(self, rows, suffix="", **values):
        for row in rows:
            for role in ROLES:
                arguments = row.command.format(role=role, shop=SHOP, **values)
                has_worked, output = self.attempt(role + suffix, arguments, row.listens)

                if ROLES.index(role) < ROLES.index(row.least_role):
                    is_expected = not has_worked and DENIAL.search(output)
                elif row.fails_with:
                    is_expected = not has_worked and re.search(row.fails_with, output) and not DENIAL.search(output)
                else:
                    is_expected = has_worked and not (role == ADMIN and DENIAL.search(output))

                if not is_expected:
                    yield f"{role}{suffix}: `{arguments}` {'worked' if has_worked else 'failed'}: {output}\n"

    def archive(self, name):
        return self.cluster.bench.image(f"{SHOP}/{name}:1").rename(self.dir / f"{name}.tar")

    def import_images(self):
        for role in ROLES:
            self.skiff("master", f"image import {self.archive(role)}")


def binding(role, cluster_role):
    """Binds the user and the ServiceAccount of that name."""
    return {
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": "ClusterRoleBinding" if role == ADMIN else "RoleBinding",
        "metadata": {"name": f"{role}-{cluster_role}", "namespace": "shop"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": cluster_role},
        "subjects": [{"kind": "User", "name": role}, {"kind": "ServiceAccount", "name": role, "namespace": "shop"}],
    }


def core_object(kind, name):
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name, "namespace": "shop"}}


@pytest.fixture(scope="module")
def issuer(module_bench):
    return Issuer(module_bench)


@pytest.fixture(scope="module")
def users(module_bench, issuer):
    users = Users(Cluster(module_bench, agents=0, server_flags=issuer.server_flags))
    grants = {VIEWER: ["view", "skiff:image-puller"], EDITOR: ["edit", "skiff:image-pusher"], ADMIN: ["cluster-admin"]}
    users.cluster.apply(
        core_object("Namespace", "shop"),
        *(core_object(kind, role) for role in ROLES for kind in ("ServiceAccount", "ConfigMap")),
        *(binding(role, granted) for role in ROLES for granted in grants[role]),
    )
    for role in ROLES:
        users.skiff("master", f"kubeconfig create {role} -n shop --file {role}.kubeconfig")

    (users.dir / "ssh").write_text(
        f"#!/bin/sh\ncase $* in *-G*) echo hostname gone; exit; esac\necho {SSH_ERROR} >&2; exit 255"
    )
    (users.dir / "ssh").chmod(0o755)
    (users.dir / "Dockerfile").write_text("FROM scratch\n")
    users.archive("app")
    return users


def commands(*parent):
    """The commands below `parent` that have no subcommands, as `help` lists them."""
    text = run(BINARY, "help", *parent).stdout
    if not re.search(r"^Usage: .*<COMMAND>$", text, re.MULTILINE):
        return [" ".join(parent)]

    names = re.findall(r"^  ([a-z][a-z-]*)  ", text, re.MULTILINE)
    assert names, text
    ignored = ["help"] if parent else LOCAL
    return [command for name in names if name not in ignored for command in commands(*parent, name)]


def test_every_cluster_command_has_a_row():
    listed = commands()
    assert "compose up" in listed
    assert [name for name in listed if not any(f"{row.command} ".startswith(f"{name} ") for row in TABLE)] == []


# It runs every command once for each role, which takes minutes beside other tests.
@pytest.mark.timeout(900)
def test_each_command_follows_the_users_role(users, issuer):
    serve = "sh -c 'echo up >index.html; exec httpd -f'"
    app = {"image": IMAGE, "command": serve, "ports": ["8088:80"], "stop_signal": "SIGKILL"}
    app["x-skiff"] = {"host": "shop.example", "https": False}
    (users.dir / "compose.yaml").write_text(json.dumps({"name": "shop", "services": {"app": app}}))
    (users.dir / "shop.env").write_text("KEY=1")
    (users.dir / "web.json").write_text(json.dumps(workload("StatefulSet", "web", web_pod())))
    (users.dir / "node.json").write_text(json.dumps({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "gone"}}))
    users.skiff(EDITOR, "apply -f web.json --wait")
    users.import_images()
    users.cluster.wait_until_upgradable()

    with Receiver(users.cluster.bench) as receiver:
        mismatches = "".join(users.mismatches(TABLE, url=receiver.url(), untrusted=issuer.address))
    assert not mismatches, mismatches


@pytest.mark.parametrize("credential", ["token", "oidc"])
def test_images_and_members_need_no_certificate(users, issuer, credential):
    for role in ROLES:
        if credential == "oidc":
            token = issuer.token(role)
        else:
            token = users.cluster.kubectl("create", "token", "-n", "shop", role).stdout.strip()
        users.add_token(f"{role}-{credential}", token)
    wait_until("the server accepts the token", lambda: users.skiff(f"admin-{credential}", "get nodes"))
    users.import_images()

    rows = [row for row in TABLE if row.command.startswith(("image", "member", "ca status", "token create", "drill"))]
    mismatches = "".join(users.mismatches(rows, f"-{credential}", untrusted=issuer.address))
    assert not mismatches, mismatches


def test_only_the_backup_folder_is_served(users):
    cluster = users.cluster
    taken = json.loads(cluster.kubectl("create", "--raw", "/skiff/admin/backup/now", "-f", "/dev/null").stdout)
    root = os.path.dirname(taken["path"])
    cluster["s1"].sh(
        f"cd {root}; mkdir -p a/b; printf 12345 >a/b/c; echo 6 >../outside; mkfifo a/fifo; ln -s ../../outside a/link; ln -s ../.. a/up"
    )

    def read(kind, path, **query):
        return cluster.get(f"/skiff/admin/backup/{kind}/s1?{urlencode({'path': path, **query})}")

    assert read("file", f"{root}/a/b/c") == 12345
    assert read("file", "a/b/c", offset=1, length=2) == 23
    assert read("folder", "a") == [{"path": "b/c", "bytes": 5}]
    assert read("folder", "missing") == []
    with pytest.raises(OSError, match="HTTP 410"):
        read("file", "missing")

    outside = ["..", "../outside", f"{root}/../outside", f"{os.path.dirname(root)}/outside", f"{root}-other"]
    for path in [*outside, "a/link", "a/up", "a/up/outside", "a/fifo"]:
        for kind in ("file", "folder"):
            with pytest.raises(OSError, match="HTTP 400"):
                read(kind, path)

    denied = cluster.kubectl("--as=editor", "get", "--raw", "/skiff/admin/backup/file/s1?path=a/b/c", check=False)
    assert "Forbidden" in denied.stderr


@pytest.mark.long
def test_a_revocable_administrator_rotates_the_ca_and_removes_a_server(bench):
    users = Users(Cluster(bench, servers=3, agents=0))
    users.skiff("master", "kubeconfig create ops --admin --file 0.kubeconfig")
    users.cluster["s2"].sh("mkdir -p /var/lib/skiff/backups; echo 7 >/var/lib/skiff/backups/a")
    assert users.cluster.get("/skiff/admin/backup/file/s2?path=a") == 7, "s1 forwards the request"

    users.skiff(0, "member rm s3")
    users.skiff(0, "delete node s3")

    for number, flag in enumerate(["", "--issue", "--finish"]):
        users.skiff(number, f"ca rotate {flag}")
        users.skiff(number, f"kubeconfig create ops --file {number + 1}.kubeconfig")

    assert [member["name"] for member in json.loads(users.skiff(3, "member ls -o json").stdout)] == ["s1", "s2"]
    assert users.skiff(0, "member ls", check=False).returncode == 1
    users.skiff(3, "delete clusterrolebinding ops:cluster-admin --wait=false")
    wait_until("the role is withdrawn", lambda: DENIAL.search(users.skiff(3, "member ls", check=False).stderr))


@pytest.mark.long
def test_an_older_server_still_serves_the_master_certificate(bench):
    users = Users(Cluster(bench, agents=0, binary=require_variable("SKIFF_RELEASE_0_4")))
    users.skiff("master", "kubeconfig create ops --admin --file ops.kubeconfig")

    assert "leader" in users.skiff("master", "member ls").stdout
    assert 'no server "s9"' in users.skiff("master", "member rm s9", check=False).stderr
    assert "upgrade first" in users.skiff("master", "ca rotate", check=False).stderr
    for command in ("member ls", "member rm s9", "ca status"):
        assert "run `skiff upgrade`" in users.skiff("ops", command, check=False).stderr
