"""Cluster-wide settings, and installations that fail or are removed in the wrong order."""

import json
import re

import pytest

from harness.bench import BINARY, Cluster, wait_until
from harness.install_command import fails, join_flags
from harness.systemd_machine import SystemdMachine
from harness.tools import require_variable

RANGES = ["--cluster-cidr", "10.52.0.0/16", "--service-cidr", "10.53.0.0/16"]
SETTINGS = "/skiff/admin/settings"
# The server starts with this flag, and its agent does not.
BROKEN_AGENT = "--node-ip=172.29.0.99"


def roles(server):
    members = json.loads(server.skiff("member", "ls", "-o", "json").stdout)
    return {member["name"]: member["role"].replace("leader", "voter") for member in members}


def write(server, name):
    manifest = json.dumps({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}})
    wait_until("the API accepts a write", lambda: server.skiff("apply", "-f", "-", input=manifest))


def settings(cluster, server):
    return wait_until(f"{server.name} has confirmed its settings", lambda: cluster.get(SETTINGS, server))


def restart(cluster, server, *flags):
    server.stop()
    server.start("server", *flags, binary=BINARY)
    return settings(cluster, server)


def new_service_address(cluster, server):
    create = "create service clusterip probe --tcp=80 --dry-run=server -o jsonpath={.spec.clusterIP}".split()
    return cluster.kubectl("--server", f"https://{server.address}:6443", *create).stdout


def test_a_joining_server_adopts_the_settings_and_votes_last(bench):
    cluster = Cluster(bench, agents=0, server_flags=RANGES)
    s1 = cluster["s1"]
    s2 = bench.boot("s2")
    join = ["server", "--join", s1.address, "--token", cluster.token("--server")]

    assert "the cluster has --service-cidr 10.53.0.0/16" in fails(s2, *join, "--service-cidr=10.43.0.0/16")
    assert "belongs to a server" in fails(s2, *join, "--name=s1")
    assert roles(s1) == {"s1": "voter"} and not (s2.data_dir / "server/ca.key").exists()

    s2.start(*join, BROKEN_AGENT)
    wait_until("its agent fails", lambda: "agent exited" in s2.log())
    s2.power_off()
    write(s1, "after-the-failure")

    s2.boot().start(*join)
    wait_until("it votes", lambda: roles(s1) == {"s1": "voter", "s2": "voter"})
    assert new_service_address(cluster, s2).startswith("10.53.")
    assert b"10.53.0.10" in (s2.data_dir / "agent/welcome.pb").read_bytes()


@pytest.mark.long
def test_settings_change_with_a_restart(bench):
    old = "--eviction-grace-ms=700"
    cluster = Cluster(bench, servers=3, agents=0, server_flags=[*RANGES, old])
    s1, s2, s3 = cluster.servers
    wait_until("all vote", lambda: "learner" not in roles(s1).values())

    s3.stop()
    restart(cluster, s1, "--eviction-grace-ms=900", "--no-anonymous", "--cluster-cidr=10.52.0.0/16,10.60.0.0/16")
    wait_until("s2 reports it", lambda: "restart this server" in s2.skiff("status", check=False).stdout)
    wait_until("an event reports it", lambda: cluster.events("ServerSettingsDiffer"))

    s3.start("server")
    assert settings(cluster, s3)["problems"] == [] and "--no-anonymous=true" in s3.log()
    outdated = restart(cluster, s2, old)
    assert outdated["settings"]["eviction-grace-ms"] == ["900"] and "700 is ignored" in outdated["problems"][0]

    s2.stop()
    assert "has the pod range 10.52." in fails(s2, "server", "--cluster-cidr=10.70.0.0/16")
    assert "pods reach the API at 10.53.0.1" in fails(s2, "server", "--service-cidr=10.71.0.0/16")
    s2.start("server")
    settings(cluster, s2)

    values = restart(cluster, s1)["settings"]
    assert values["eviction-grace-ms"] == ["500"] and values["no-anonymous"] == []
    assert values["cluster-cidr"] == ["10.52.0.0/16,10.60.0.0/16"] and values["service-cidr"] == ["10.53.0.0/16"]


@pytest.mark.long
def test_servers_that_disagree_migrate_to_the_first_ranges(bench):
    previous = require_variable("SKIFF_PREVIOUS")
    cluster = Cluster(bench, agents=0, server_flags=RANGES, binary=previous)
    s1 = cluster["s1"]
    s2 = bench.boot("s2")
    s3 = bench.boot("s3")
    for server, binary in [(s2, previous), (s3, BINARY)]:
        join = ["--join", f"{s1.address}:6443", "--token", cluster.token("--server")]
        server.start("server", "--no-agent", *join, binary=binary)
        # The previous release has no JSON output.
        row = rf"\b{server.name}\b.* (voter|leader)"
        wait_until("it votes", lambda row=row: re.search(row, s1.skiff("member", "ls").stdout))
    assert new_service_address(cluster, s3).startswith("10.53.")

    restart(cluster, s2, "--no-agent", "--cluster-cidr=10.42.0.0/16")
    assert restart(cluster, s1, *RANGES)["problems"] == []
    assert restart(cluster, s2, "--no-agent")["settings"]["cluster-cidr"] == ["10.52.0.0/16"]
    assert new_service_address(cluster, s2).startswith("10.53.")

    s1.restart(binary=previous)
    write(s1, "after-the-rollback")


@pytest.mark.long
def test_a_new_machine_replaces_an_abandoned_learner(bench):
    cluster = Cluster(bench, agents=0)
    s1 = cluster["s1"]
    join = ["server", "--name=second", "--join", s1.address, "--token", cluster.token("--server")]
    lost = bench.boot("lost")
    lost.start(*join, BROKEN_AGENT)
    wait_until("its agent fails", lambda: "agent exited" in lost.log())
    lost.stop()
    assert "a joining server cannot change" in fails(lost, *join, "--stateful-failover=fence")
    lost.power_off()

    bench.boot("new").start(*join, "--no-agent")
    wait_until("the new machine votes", lambda: roles(s1) == {"s1": "voter", "second": "voter"})


@pytest.mark.long
def test_failed_installations_keep_the_quorum(bench):
    s1, a1 = (bench.boot(name, SystemdMachine) for name in ("s1", "a1"))
    s1.skiff("install", "server")
    a1.skiff("install", *join_flags(s1))
    a1.skiff("uninstall", "--yes")
    join = join_flags(s1, "--server")

    assert "kubectl delete node a1" in fails(a1, "install", *join)
    assert not (a1.root / "etc/skiff").exists()
    s1.skiff("delete", "node", "a1")

    assert "service is disabled" in fails(a1, "install", *join, BROKEN_AGENT)
    assert roles(s1) == {"s1": "voter", "a1": "learner"}
    write(s1, "after-the-failure")
    a1.skiff("uninstall", "--yes")
    assert roles(s1) == {"s1": "voter"}

    assert "previous settings were restored" in fails(s1, "install", "server", "--service-cidr=10.71.0.0/16")
    write(s1, "after-the-wrong-range")


@pytest.mark.long
def test_uninstalling_in_any_order_keeps_the_quorum(bench):
    s1, s2, s3 = (bench.boot(name, SystemdMachine) for name in ("s1", "s2", "s3"))
    s1.skiff("install", "server")
    for server in (s2, s3):
        server.skiff("install", *join_flags(s1, "--server"))

    s3.sh("systemctl stop skiff-server")
    assert "s3 is down" in fails(s2, "uninstall", "--yes")
    assert "no majority" in fails(s1, "member", "rm", "s2")
    s1.skiff("member", "rm", "s3")
    s3.skiff("uninstall", "--yes")

    s1.sh("systemctl stop skiff-server")
    assert "it must run to leave" in fails(s1, "uninstall", "--yes")
    s1.skiff("install", "server")
    s1.skiff("uninstall", "--yes")
    write(s2, "alone")
    s2.skiff("member", "rm", "s1")
    assert roles(s2) == {"s2": "voter"}

    s2.skiff("delete", "node", "s1")
    s1.skiff("install", *join_flags(s2, "--server"))
    s1.sh("skiff member rm s1; skiff uninstall --yes")
    write(s2, "alone-again")
