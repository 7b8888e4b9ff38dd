"""Usage that worked with an earlier release still works. interface.py records what each release offered."""

import re
import shutil

import pytest

from harness.bench import BINARY, IMAGE, Cluster, CommandFailed, run, wait_until, web_pod, workload
from harness.ingress import NGINX, custom_resource, deploy_web, expect, ingress, named
from harness.tools import require_variable
from upgrades import interface

MIDDLEWARES = "traefik.ingress.kubernetes.io/router.middlewares"


@pytest.fixture(scope="module")
def cluster(module_bench):
    return interface.start_cluster(module_bench, BINARY)


def test_this_version_has_a_snapshot():
    version = run(BINARY, "--version").stdout.split()[1].split("+")[0]
    assert (interface.SNAPSHOTS / f"{version}.txt").exists(), interface.__doc__


def test_commands_flags_variables_and_config_keys_stay():
    assert sorted(interface.recorded("command", "flag", "variable", "config") - interface.command_line(BINARY)) == []


def test_a_removal_would_be_noticed():
    for entry in ["command gone", "command member gone", "flag run --gone", "flag server --gone", "flag gone --help"]:
        assert not interface.is_accepted(BINARY, entry), entry
    assert not interface.is_config_key(BINARY, "server", "gone")


def test_json_fields_and_metric_names_stay(cluster):
    missing = interface.recorded("json", "metric")
    assert missing

    def all_were_seen():
        missing.difference_update(interface.outputs(cluster))
        if missing:
            raise CommandFailed(f"missing: {sorted(missing)}")
        return True

    wait_until("every recorded field and metric appears", all_were_seen)


def test_run_takes_flags_after_an_image_without_an_entrypoint(cluster):
    def output(*words):
        return cluster["s1"].skiff("run", "--network=none", "--rm", *words).stdout

    assert output("-e", "A=1", IMAGE, "-e", "B=2", "-w", "/tmp", "sh", "-ec", "echo $A $B $PWD") == "1 2 /tmp\n"
    assert output("--entrypoint=echo", IMAGE, "--env", "A=1") == "--env A=1\n"

    dockerfile = f'FROM {IMAGE}\nCMD ["env"]\n'
    cluster["s1"].sh("mkdir /var/lib/env; cat >/var/lib/env/Dockerfile", input=dockerfile)
    cluster["s1"].skiff("build", "--data-dir=/var/lib/other", "-t", "env:1", "/var/lib/env")
    assert "A=1" in output("--pull=never", "env:1", "-e", "A=1", "--data-dir=/var/lib/other").split()


def test_only_snippets_and_middlewares_that_can_restrict_access_close_a_route(cluster):
    cases = {
        "gzip": ({NGINX + "configuration-snippet": "gzip on;"}, 200),
        "deny": ({NGINX + "configuration-snippet": "gzip on;\ndeny all;"}, 403),
        "compress": ({MIDDLEWARES: "default-compress@kubernetescrd"}, 200),
        "edge": ({MIDDLEWARES: "default-edge@kubernetescrd"}, 403),
    }
    cluster.apply(
        custom_resource("traefik.io", "Middleware", "middlewares", version="v1alpha1"),
        *(ingress(name, annotations) for name, (annotations, _) in cases.items()),
    )
    for name, (_, status) in cases.items():
        expect(cluster["s1"], f"http://{name}.test/", status)

    cluster.kubectl("wait", "--for=condition=Established", "crd/middlewares.traefik.io", "--timeout=90s")
    for spec, status in [({"compress": {}}, 200), ({"basicAuth": {"secret": "users"}}, 403)]:
        cluster.apply(named("traefik.io/v1alpha1", "Middleware", "edge", spec=spec))
        expect(cluster["s1"], "http://edge.test/", status)


@pytest.mark.parametrize(("naming", "verb"), [("kubernetes", "POST"), ("legacy", "CREATE")])
def test_a_create_can_count_once(bench, naming, verb):
    cluster = Cluster(bench, agents=0)
    cluster["s1"].stop()
    cluster["s1"].start("server", f"--metrics-verb-labels={naming}")
    wait_until("the API serves", lambda: cluster.kubectl("get", "--raw", "/readyz"))
    cluster.kubectl("create", "priorityclass", naming)

    text = cluster.kubectl("get", "--raw", "/metrics").stdout
    series = r'apiserver_request_total\{verb="(\w+)",resource="priorityclasses",code="201"\} (\d+)'
    assert re.findall(series, text) == [(verb, "1")]


@pytest.mark.long
def test_upgrade_and_rollback_name_the_objects_that_they_would_not_serve(bench):
    old = require_variable("SKIFF_RELEASE_0_2")
    for name, binary in {"old": old, "new": BINARY}.items():
        run("strip", "-o", bench.dir / name, binary)
    installed = shutil.copy(bench.dir / "old", bench.dir / "skiff")
    (bench.dir / "new").chmod(0o644)

    cluster = Cluster(bench, agents=0, binary=installed)
    deploy_web(cluster)
    cluster.apply(
        ingress("gzip", {NGINX + "configuration-snippet": "gzip on;"}),
        ingress("deny", {NGINX + "configuration-snippet": "deny all;"}),
        custom_resource("traefik.io", "Middleware", "middlewares", version="v1alpha1"),
        workload("StatefulSet", "db", web_pod()),
    )
    (pod,) = cluster.wait_for_pods(1, "db")
    cluster.apply(named("traefik.io/v1alpha1", "Middleware", "edge", spec={"compress": {}}))
    cluster.kubectl("create", "job", "once", f"--image={IMAGE}", "--", "true")
    cluster.kubectl("debug", pod, f"--image={IMAGE}", "--", "true")
    pods = cluster.web_servers()

    def named_by_upgrade(binary, *flags):
        cluster.wait_until_upgradable()
        words = ["upgrade", "--kubeconfig", cluster.kubeconfig, "--binary", bench.dir / binary, "--min-ready=1"]
        before_changes = bench.run(BINARY, *words, *flags, timeout=600).stderr.partition("sending and verifying")[0]
        warnings = re.findall(r"^warning: (?:with the new binary, )?(.*)", before_changes, re.MULTILINE)
        return [warning.partition(" would not be served")[0] for warning in warnings]

    assert named_by_upgrade("new", "--dry-run") == ["Ingress default/deny"]
    assert named_by_upgrade("new") == ["Ingress default/deny"]
    expect(cluster["s1"], "http://gzip.test/", 200)
    assert named_by_upgrade("old") == ["Ingress default/deny", "Ingress default/gzip"]
    expect(cluster["s1"], "http://gzip.test/", 403)
    assert cluster.web_servers() == pods
