"""`skiff upgrade`, from a machine that reaches only the first server. Only the last test has a service manager.

A release is the binary under test with its name appended.
"""

import contextlib
import hashlib
import os
import re
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from harness import upgrades
from harness.bench import (
    BINARY,
    ENVIRONMENT,
    run,
    unprobed_pod,
    wait_until,
    workload,
)
from harness.install_command import join_flags, main_pid, run_pods
from harness.systemd_machine import SystemdMachine
from harness.tools import require_variable
from harness.upgrades import (
    AGENT_FLAG,
    assert_runs,
    command,
    failure,
    release_of,
    running,
    start_cluster,
    undisturbed,
    upgrade,
    without_agent_flag,
)

# The fixture.
release = upgrades.release

# Passes the checks before a trial, and then hangs as a service.
HANGING = """
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>
int main(int count, char **words) {
    if (strcmp(words[1], "server") && strcmp(words[1], "agent")) return puts("skiff 9.9.9") < 0;
    signal(SIGTERM, SIG_IGN);
    pause();
}
"""


def last_release(release: Callable[..., Path]) -> Path:
    return release("earlier", lambda _: Path(require_variable("SKIFF_RELEASE_0_4")).read_bytes())


@pytest.fixture(scope="module")
def cluster(module_bench, release):
    return start_cluster(module_bench, release, 1)


@contextlib.contextmanager
def upgrading(cluster, binary, *flags):
    """Runs the command in the background, and kills it at the end of the block."""
    words = map(str, ["nsenter", "--target", cluster.bench.pid, "--net", *command(cluster, binary, *flags)])
    with subprocess.Popen(words, stderr=subprocess.PIPE, text=True, env=ENVIRONMENT) as process:
        try:
            yield process
        finally:
            process.kill()


def read_until(process, text):
    lines = []
    for line in process.stderr:
        lines.append(line)
        if text in line:
            return
    pytest.fail(f"the command ended without printing {text!r}: {''.join(lines)}")


def test_bad_files_change_nothing(cluster, release, tmp_path):
    before = release_of(cluster["s1"].var_lib / "bin/skiff")
    head = release("first").read_bytes()
    (tmp_path / "truncated").write_bytes(head[:100_000])
    assert "truncated after 100000 bytes" in failure(cluster, tmp_path / "truncated")
    assert "not a Linux executable" in failure(cluster, cluster.bench.image())

    other = Path("/bin/true").read_bytes()
    own, (foreign, machine) = os.uname().machine, ("aarch64", 183) if other[18] == 62 else ("x86_64", 62)
    (tmp_path / "foreign").write_bytes(other[:18] + bytes([machine]) + other[19:])
    assert f"server s1 needs a binary for {own}, not {foreign}" in failure(cluster, tmp_path / "foreign")
    assert "one file per architecture" in failure(cluster, "/bin/true", "--binary", "/bin/true")
    assert "is not Skiff, according to its --version; no binary was replaced" in failure(cluster, "/bin/true")

    assert "differs from --sha256" in failure(cluster, "/bin/true", "--sha256", "0" * 64)
    (tmp_path / "SHA256SUMS").write_text(f"{'0' * 64}  foreign\r\n")
    assert f"differs from {tmp_path}/SHA256SUMS" in failure(cluster, tmp_path / "foreign")
    assert_runs(cluster, before)


def test_only_cluster_admins_may_upgrade(cluster):
    cluster.kubectl("create", "clusterrolebinding", "operator", "--clusterrole=admin", "--user=operator")
    config = cluster.bench.dir / "operator.kubeconfig"
    config.write_text(re.sub('"user": {', '"user": {"as": "operator",', cluster.kubeconfig.read_text()))
    done = cluster.bench.run(BINARY, "upgrade", "--kubeconfig", config, "--binary", "/bin/true", check=False)
    assert done.returncode == 1 and "only a cluster administrator" in done.stderr
    path = "/skiff/admin/upgrade/nodes/a1/status"
    assert "sha256" in cluster.kubectl("create", "--raw", path, "-f", "/dev/null").stdout
    denied = cluster.kubectl("--as=operator", "create", "--raw", path, "-f", "/dev/null", check=False)
    assert "Forbidden" in denied.stderr


def test_upgrades_the_only_server_and_an_agent(cluster, release):
    second = release("second")
    plan = upgrade(cluster, second, "--dry-run", "--sha256", hashlib.sha256(second.read_bytes()).hexdigest()).stdout
    assert re.findall(r"^(\w+ \w+) .* would be upgraded", plan, re.MULTILINE) == ["server s1", "node a1"]
    assert_runs(cluster, "first")
    with undisturbed(cluster):
        done = upgrade(cluster, second)
    assert done.stdout.startswith("upgraded 2 of 2 machines to ")
    assert re.search(r"sending and verifying .*iB/s", done.stderr)
    backup = re.search(r"^backup: /var/lib/(.*) on s1$", done.stderr, re.MULTILINE)[1]
    assert (cluster["s1"].var_lib / backup).stat().st_size > 0
    assert_runs(cluster, "second")
    again = upgrade(cluster, second, "--quiet")
    assert (again.stdout, again.stderr) == ("every machine already runs this binary\n", "")


@pytest.mark.long
def test_the_only_server_recovers_from_a_binary_that_hangs(cluster, tmp_path):
    before = release_of(cluster["s1"].var_lib / "bin/skiff")
    run("gcc", "-x", "c", "-o", tmp_path / "hanging", "-", input=HANGING)
    with undisturbed(cluster):
        message = failure(cluster, tmp_path / "hanging", "--timeout=15")
    assert "upgrading server s1: the new binary was not confirmed as healthy within 15 s" in message
    assert "The upgrade was rolled back" in message
    assert_runs(cluster, before)


@pytest.mark.long
@pytest.mark.alone
def test_three_servers_are_upgraded_with_the_leader_last(bench, release):
    cluster = start_cluster(bench, release, 3)
    leader = re.search(r"^(s\d) +leader", cluster["s1"].skiff("member", "ls").stdout, re.MULTILINE)[1]
    with undisturbed(cluster):
        done = upgrade(cluster, release("second"))
    order = re.findall(r"^\w+ (\w+): upgraded$", done.stderr, re.MULTILINE)
    assert order == [*sorted({"s1", "s2", "s3"} - {leader}), leader, "a1"]
    assert_runs(cluster, "second")


@pytest.mark.long
def test_a_crash_on_an_agent_rolls_back_the_servers_of_an_interrupted_run_too(bench, release):
    cluster = start_cluster(bench, release, 3)
    broken = release("broken", without_agent_flag)
    pods = cluster.web_servers()
    with upgrading(cluster, broken) as process:
        read_until(process, ": upgraded")
        process.send_signal(signal.SIGINT)
        read_until(process, "run the command again to resume")
    message = failure(cluster, broken)
    assert "upgrading node a1: the new binary exited" in message and "The upgrade was rolled back" in message
    assert sorted(re.findall(r"^server (\w+): rolled back$", message, re.MULTILINE)) == ["s1", "s2", "s3"]
    assert_runs(cluster, "first")
    assert cluster.web_servers() == pods


@pytest.mark.long
@pytest.mark.alone
def test_a_killed_upgrade_excludes_others_and_then_resumes(bench, release):
    cluster = start_cluster(bench, release, 3)
    with undisturbed(cluster):
        with upgrading(cluster, release("second"), "--min-ready", "5") as process:
            read_until(process, ": upgraded")
            read_until(process, "checking that it stays healthy")
            assert "another upgrade is running" in failure(cluster, release("second"))
        assert running(cluster["a1"]) == {"first"}
        done = upgrade(cluster, release("second"))
    assert "waiting for the upgrade lock" in done.stderr
    assert re.match(r"upgraded [123] of 4 machines", done.stdout)
    assert_runs(cluster, "second")


@pytest.mark.long
@pytest.mark.alone
def test_a_reboot_ends_a_trial_and_a_node_that_is_off_can_be_skipped(bench, release):
    cluster = start_cluster(bench, release, 1)
    agent = cluster["a1"]
    with upgrading(cluster, release("second"), "--min-ready", "10") as process:
        read_until(process, "node a1: checking that it stays healthy")
        process.send_signal(signal.SIGINT)
        read_until(process, "interrupted")
    assert running(agent) == {"second"}
    agent.power_off()
    assert "node a1 is not ready for an upgrade" in failure(cluster, release("second"))
    assert "already runs" in upgrade(cluster, release("second"), "--skip", "a1").stdout
    agent.boot().start()
    cluster.wait_for_agent(agent)
    assert running(agent) == {"first"}
    assert upgrade(cluster, release("second")).stdout.startswith("upgraded 1 of 2 machines")
    assert_runs(cluster, "second")


@pytest.mark.long
def test_the_leader_finishes_an_upgrade_and_the_client_one_with_an_earlier_release(bench, release):
    cluster = start_cluster(bench, release, 1)
    with upgrading(cluster, release("second")):
        wait_until("the upgrade is stored", lambda: cluster.get("/skiff/operations"), 240)
    wait_until("it ends without its command", lambda: cluster.get("/skiff/operations")[0]["state"] == "done", 240)
    assert_runs(cluster, "second")

    earlier = last_release(release)
    for binary in (earlier, release("first")):
        assert upgrade(cluster, binary).stdout.startswith("upgraded 2 of 2 machines")
        assert_runs(cluster, binary.name)

    bench.run(earlier, *command(cluster, release("second"))[1:], timeout=600)
    assert_runs(cluster, "second")
    assert len(cluster.get("/skiff/operations")) == 1


@pytest.mark.long
def test_three_servers_upgrade_from_the_last_release_and_roll_back_under_load(bench, release):
    earlier = last_release(release)
    cluster = start_cluster(bench, release, 3, earlier)
    cluster.apply(workload("StatefulSet", "db", unprobed_pod(0)))
    cluster.wait_for_pods(1, "db")

    with undisturbed(cluster):
        for binary in (release("first"), earlier):
            assert upgrade(cluster, binary).stdout.startswith("upgraded 4 of 4 machines")
            assert_runs(cluster, binary.name)


@pytest.mark.long
def test_a_release_without_the_command_is_named(bench, release):
    previous = require_variable("SKIFF_PREVIOUS")
    cluster = start_cluster(bench, release, 2)
    assert "install it by hand" in failure(cluster, previous)
    for name, expected in [("a1", "does not support"), ("s2", "by hand"), ("s1", "by hand")]:
        cluster[name].restart(binary=previous)
        cluster.wait_for_agent(cluster[name])
        assert expected in failure(cluster, release("second"))
    assert [path.name for machine in cluster.machines for path in (machine.var_lib / "bin").iterdir()] == ["skiff"] * 3


@pytest.mark.long
def test_a_local_cluster_is_rejected(bench):
    laptop = bench.boot("laptop")
    laptop.skiff("up", "--agents", "0")
    assert "belongs to a local cluster" in laptop.skiff("upgrade", "--binary", "/bin/true", check=False).stderr


@pytest.mark.long
def test_systemd_services_roll_back_a_crash_and_a_hang_and_then_upgrade(bench, release):
    for path in (release("first"), release("second"), release("broken", without_agent_flag)):
        os.link(path, bench.dir / path.name)
    run("gcc", "-x", "c", "-o", bench.dir / "hanging", "-", input=HANGING)
    server, agent = machines = [bench.boot(name, SystemdMachine) for name in ("s1", "a1")]
    server.run(bench.dir / "first", "install", "server")
    agent.run(bench.dir / "first", "install", *join_flags(server), f"--{AGENT_FLAG}=4096")
    run_pods(server, 2)
    pods = [machine.web_servers() for machine in machines]

    def upgrade_to(name, *flags):
        words = ["skiff", "upgrade", "--binary", bench.dir / name, "--min-ready=1", *flags]
        return server.run(*words, check=False, timeout=600)

    def assert_services_run(name):
        for machine, role in [(server, "server"), (agent, "agent")]:
            wait_until("the watchdog exits", lambda m=machine: "upgrade-watchdog" not in str(m.processes()))
            assert running(machine) == {name}, role
            ends = machine.sh(f"tail -qn1 /proc/{main_pid(machine, role)}/exe /usr/local/bin/skiff").stdout
            assert ends == name * 2 and machine.sh("ls -A /usr/local/bin").stdout == "skiff\n", role
            wait_until(f"the {role} is healthy", lambda m=machine: m.skiff("status"))
        assert [machine.web_servers() for machine in machines] == pods

    for name, flags, cause in [
        ("broken", [], "upgrading node a1: the new binary exited"),
        ("hanging", ["--timeout=15"], "upgrading server s1: the new binary was not confirmed as healthy within 15 s"),
    ]:
        done = upgrade_to(name, *flags)
        assert done.returncode == 1 and cause in done.stderr and "The upgrade was rolled back" in done.stderr, done
        assert_services_run("first")
    done = upgrade_to("second")
    assert done.stdout.startswith("upgraded 2 of 2 machines"), done
    assert_services_run("second")
