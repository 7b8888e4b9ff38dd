"""The life of a cluster as the manual describes it, from the Debian package to its removal, on machines with systemd."""

import contextlib
import itertools
import json
import os
import re
import shlex
import shutil
from pathlib import Path

import pytest

from harness.bench import BINARY, KUBECTL, ROOT, Traffic, http_get, run, wait_until
from harness.build_cache import wordpress_build_cache
from harness.install_command import join_flags, main_pid, state, status
from harness.systemd_machine import SystemdMachine
from harness.tools import require_programs
from harness.upgrades import release_of, running

pytestmark = pytest.mark.long

MANIFESTS = ROOT / "manifests/wordpress"
# One volume for each way through a restore: with the first server, with --volumes-only, and on a surviving node.
PLACEMENT = {"database.yaml": "s2", "site-boats.yaml": "s1", "site-knots.yaml": "a1"}
SITES = ("boats", "knots")
POST = "It floats, even after a shipwreck"
PICTURE = ROOT / "docs/wordpress.png"
SLOW = 600


class Workstation:
    """The operator's machine, which has the kubeconfig of one server and browses through the Ingress of one node."""

    def __init__(self, bench, ingress):
        self.bench, self.ingress, self.kubeconfig = bench, ingress, bench.dir / "kubeconfig"

    def connect(self, server):
        text = server.sh("cat /var/lib/skiff/server/admin.kubeconfig").stdout
        self.kubeconfig.write_text(text.replace("https://127.0.0.1:", f"https://{server.address}:"))

    def _run(self, *command, **options):
        return self.bench.run("env", f"KUBECONFIG={self.kubeconfig}", *command, timeout=SLOW, **options)

    def skiff(self, *arguments):
        return self._run(BINARY, *arguments).stdout

    def kubectl(self, *arguments):
        return self._run(KUBECTL, "--cache-dir", self.bench.dir / "kubectl-cache", *arguments).stdout

    def sql(self, query):
        return self.kubectl("exec", "deployment/mariadb", "--", "mariadb", "--skip-column-names", "-e", query)

    def curl(self, site, path, *flags):
        jar, route = self.bench.dir / f"{site}.cookies", f"::{self.ingress.address}:"
        browser = ["curl", "--fail-with-body", "-sS", "-m", "90", "-b", jar, "-c", jar, "--connect-to", route]
        return self._run(*browser, *flags, f"http://{site}.example{path}").stdout

    def rest(self, resource, *flags):
        """Calls the API of the site Boats as its editor does."""
        nonce = self.curl("boats", "/wp-admin/admin-ajax.php?action=rest-nonce")
        return json.loads(self.curl("boats", f"/?rest_route=/wp/v2/{resource}", "-H", f"X-WP-Nonce: {nonce}", *flags))


@pytest.fixture
def package(bench):
    """The package of the binary under test, which is left beside it as `skiff` without debug information."""
    require_programs("dpkg", "curl", "strip")
    run("strip", "-o", bench.dir / "skiff", BINARY)
    architecture = run("dpkg", "--print-architecture").stdout.strip()
    run(ROOT / ".ci/package", architecture, bench.dir, bench.dir / "skiff", timeout=SLOW)
    return next(bench.dir.glob("skiff_*.deb"))


def full_state(machine):
    """`state`, and the files that were added to /usr. dpkg's database and the client's cache are left out."""
    added = run("find", machine.dir / "usr/upper", "!", "-type", "d").stdout.splitlines()
    ignored = re.compile(r"/var/lib/dpkg/.*|/root/\.cache(/skiff(/servers(/.*)?)?)?")
    return [line for line in state(machine) if not ignored.fullmatch(line)] + added


def join(machine, server, *token_flags):
    machine.run("skiff", "install", *join_flags(server, *token_flags), timeout=SLOW)


def main_processes(*machines):
    """The pid of each MariaDB and of each Apache's parent process, by machine."""
    found = {}
    for machine in machines:
        pids = {pid for pid, words in machine.processes().items() if words[:1] in (["apache2"], ["mariadbd"])}
        for pid in pids:
            with contextlib.suppress(OSError):
                if int(re.search(r"PPid:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) not in pids:
                    found.setdefault(machine.name, set()).add(pid)
    return found


def deploy_wordpress(user):
    for name in ("mariadb", "wordpress"):
        cache = f"--data-dir={os.environ['SKIFF_DEBIAN']}/builds"
        user.skiff("build", cache, "-t", f"skiff.local/{name}:1", "--push", MANIFESTS / name)
    for manifest, node in PLACEMENT.items():
        others = ("-l", f"kubernetes.io/hostname!={node}")
        user.kubectl("cordon", *others)
        user.kubectl("apply", "-f", MANIFESTS / manifest)
        user.kubectl("wait", "--for=condition=Available", "deployment", "--all", "--timeout=300s")
        user.kubectl("uncordon", *others)
    user.kubectl("apply", "-f", MANIFESTS)
    for site in SITES:
        wait_until("the installer shows", lambda s=site: "weblog_title" in user.curl(s, "/wp-admin/install.php"))
        form = f"weblog_title={site.title()}&user_name=admin&admin_email=admin@{site}.example"
        form += "&admin_password=secret&admin_password2=secret"
        assert "Success!" in user.curl(site, "/wp-admin/install.php?step=2", "-d", form)


def publish(user):
    """Returns the paths of a new post and of its picture."""
    user.curl("boats", "/wp-login.php", "-d", "log=admin&pwd=secret")
    picture = user.rest("media", "-F", f"file=@{PICTURE}")["source_url"]
    post = user.rest("posts", "-d", f"status=publish&title=News&content={POST}")["link"]
    return [url.removeprefix("http://boats.example") for url in (post, picture)]


def back_up_under_writes(user, backup, key):
    """Returns how many numbered drafts and ConfigMaps had been written when the backup began."""
    drafts, maps = itertools.count(), itertools.count()
    writes = [
        lambda: user.rest("posts", "-d", f"title=draft-{next(drafts)}"),
        lambda: user.kubectl("create", "configmap", f"map-{next(maps)}"),
    ]
    recipient = user.skiff("backup", "keygen", key).strip()
    with contextlib.ExitStack() as stack:
        writers = [stack.enter_context(Traffic(user.bench.pid, write, 0.5)) for write in writes]
        written = [writer.successes for writer in writers]
        user.skiff("backup", "create", backup, "--images", "--volumes", "--recipient", recipient)
        assert all(writer.successes > count for writer, count in zip(writers, written, strict=True))
        for writer in writers:
            writer.wait_for_successes(2)
    assert [writer.failures for writer in writers] == [[], []]
    volumes = json.loads(user.skiff("backup", "verify", backup, "--identity", key, "-o", "json"))["volumes"]
    assert sorted((volume["claim"], volume["node"], volume["copy"]) for volume in volumes) == [
        ("default/boats", "s1", "consistent"),
        ("default/knots", "a1", "consistent"),
        ("default/mariadb", "s2", "consistent"),
    ]
    return written


def upgrade_under_traffic(user, machines):
    binary = user.bench.dir / "next"
    binary.write_bytes((user.bench.dir / "skiff").read_bytes() + b"\nnext")
    containers = ("get", "pods", "-o", "jsonpath={.items[*].status.containerStatuses[*]['containerID','restartCount']}")
    before = main_processes(*machines), user.kubectl(*containers)
    assert sorted(before[0]) == sorted(PLACEMENT.values())

    def visit(machine, site):
        page = http_get(machine.address, host=f"{site}.example", timeout=60)
        if f"<title>{site.title()}</title>" not in page:
            raise OSError(f"the wrong page: {page[:200]}")

    assert user.skiff("upgrade", "--binary", binary, "--dry-run").count("would be upgraded") == 4
    with contextlib.ExitStack() as stack:
        visitors = {
            machine.name: stack.enter_context(Traffic(user.bench.pid, lambda m=machine, s=site: visit(m, s), 0.2))
            for machine, site in zip(machines, itertools.cycle(SITES))
        }
        assert user.skiff("upgrade", "--binary", binary).startswith("upgraded 4 of 4 machines")
        for visitor in visitors.values():
            visitor.wait_for_successes()
    print("requests during the upgrade:", {name: visitor.successes for name, visitor in visitors.items()})
    assert {name: visitor.failures for name, visitor in visitors.items() if visitor.failures} == {}
    assert (main_processes(*machines), user.kubectl(*containers)) == before
    for machine in machines:
        assert running(machine) == {"next"} and release_of(machine.dir / "usr/upper/bin/skiff") == "next"


def restore(servers, agent, backup, key):
    first, second, third = servers
    command = ("skiff", "backup", "restore", backup, "--identity", key)
    printed = first.run(*command, timeout=SLOW).stdout
    assert "volume of default/boats on node s1: restored" in printed and "--volumes-only --node s2" in printed
    first.run(*shlex.split(re.search(r"skiff install server.*", printed)[0]), timeout=SLOW)
    agent.run("skiff", "install", "agent", "--server", first.address, timeout=SLOW)
    second.run(*command, "--volumes-only", "--node", "s2", timeout=SLOW)
    for server in (second, third):
        join(server, first, "--server")


def assert_no_gaps(names, prefix, at_least):
    numbers = sorted(map(int, re.findall(rf"\b{prefix}-(\d+)", names)))
    assert numbers == list(range(len(numbers))) and len(numbers) >= at_least


def test_install_back_up_upgrade_restore_and_uninstall(bench, package):
    wordpress_build_cache()
    backup, key, before = bench.dir / "cluster.tar.gz.age", bench.dir / "backup.key", {}

    def new_machine(name):
        machine = bench.boot(name, SystemdMachine)
        machine.run("hostname", name.removesuffix("-new"))
        before[machine] = full_state(machine)
        machine.run("dpkg", "-i", package)
        return machine

    *servers, agent = map(new_machine, ("s1", "s2", "s3", "a1"))
    servers[0].run("skiff", "install", "server", timeout=SLOW)
    for server in servers[1:]:
        join(server, servers[0], "--server")
    join(agent, servers[0])
    user = Workstation(bench, ingress=agent)
    user.connect(servers[0])
    deploy_wordpress(user)
    post, picture = publish(user)
    drafts, maps = back_up_under_writes(user, backup, key)
    upgrade_under_traffic(user, [*servers, agent])

    survivor = main_processes(agent)
    for server in servers:
        server.power_off()
        shutil.rmtree(server.var_lib)
    servers = [new_machine(f"{server.name}-new") for server in servers]
    restore(servers, agent, backup, key)
    user.connect(servers[0])
    for user.ingress in (agent, *servers):
        wait_until(f"{user.ingress.name} serves the post", lambda: POST in user.curl("boats", post), 300)
    user.curl("boats", picture, "-o", bench.dir / "picture")
    assert (bench.dir / "picture").read_bytes() == PICTURE.read_bytes()
    wait_until("the other site is back", lambda: "<title>Knots</title>" in user.curl("knots", "/"))
    assert main_processes(agent) == survivor
    checked = user.kubectl("exec", "deployment/mariadb", "--", "mariadb-check", "--extended", "--databases", *SITES)
    assert [line.split()[1:] for line in checked.splitlines()] == [["OK"]] * 24, checked
    assert_no_gaps(user.sql("SELECT post_title FROM boats.wp_posts WHERE post_type = 'post'"), "draft", drafts)
    assert_no_gaps(user.kubectl("get", "configmaps", "-o", "name"), "map", maps)
    assert user.rest("posts", "-d", "status=publish&title=Afloat")["status"] == "publish"
    assert sorted(server["role"] for server in status(servers[0])["servers"]) == ["leader", "voter", "voter"]
    assert [status(machine)["problems"] for machine in (*servers, agent)] == [[]] * 4

    assert 'run "skiff uninstall" first' in agent.run("dpkg", "-r", "skiff", check=False).stderr
    for machine in (agent, *reversed(servers)):
        machine.sh("skiff uninstall --yes --purge; dpkg -r skiff")
        assert full_state(machine) == before[machine], machine.name


def test_the_package_restarts_the_service_only_when_it_is_installed(bench, package):
    machine = bench.boot("s1", SystemdMachine)
    machine.sh(f"dpkg -i {package}; skiff install server", timeout=SLOW)
    pid = main_pid(machine, "server")

    assert machine.run("dpkg", "-r", "skiff", check=False).returncode != 0
    assert main_pid(machine, "server") == pid

    machine.run("dpkg", "-i", package)
    assert main_pid(machine, "server") not in (0, pid)


@pytest.mark.alone
def test_the_package_has_manuals_and_completions_and_runs_the_demo(bench, package):
    machine = bench.boot("laptop", SystemdMachine)
    machine.sh(f"dpkg -i {package}; umount --lazy {ROOT}")
    assert machine.sh("systemctl list-units --no-legend 'skiff*'").stdout == ""
    for page, text in [("skiff", "uninstall"), ("skiff-backup-restore", "--volumes-only")]:
        assert text in machine.run("man", "-C", "/dev/null", "-l", f"/usr/share/man/man1/{page}.1.gz").stdout
    complete = """. /usr/share/bash-completion/completions/skiff; COMP_WORDS=(skiff backup res) COMP_CWORD=2
        _skiff skiff res backup; echo "${COMPREPLY[@]}" """
    assert machine.run("bash", "-c", complete).stdout == "restore\n"
    machine.sh("cd /usr/share; grep -q restore zsh/vendor-completions/_skiff; grep -q restore fish/vendor*/skiff.fish")
    licences = machine.run("cat", "/usr/share/doc/skiff/copyright").stdout
    assert all(text in licences for text in ("\ntokio 1.", "\nboringtun ", "Mozilla Public License", "The dashboard"))
    demo = machine.sh("cd; skiff demo --no-time-limits", timeout=SLOW)
    assert "ok   its restart count: 1" in demo.stdout
