"""The leader carries out a drain: with its requester's rights, without its command, and one at a time."""

import json
import signal

import pytest

from harness.bench import BINARY, Cluster, unprobed_pod, wait_until, workload
from harness.maintenance import deploy_held_site, states, wait_for_budget
from harness.moves import deploy_on, nodes_of, visitors
from harness.tools import require_variable
from harness.workstation import Laptop

DRAIN = ("drain", "--delete-emptydir-data")
LISTED = "namespaces,storageclasses,persistentvolumes,persistentvolumeclaims,poddisruptionbudgets,nodes,pods"


def rejection(laptop, *arguments):
    done = laptop.skiff(*arguments, check=False)
    assert done.returncode == 1, done
    return done.stderr


def grant(cluster, name, verb, resources):
    rule = {"apiGroups": ["*"], "verbs": [verb], "resources": resources.split(",")}
    common = {"apiVersion": "rbac.authorization.k8s.io/v1", "metadata": {"name": name}}
    binding = {"roleRef": {"kind": "ClusterRole", "name": name}, "subjects": [{"kind": "User", "name": "ann"}]}
    cluster.apply(
        {**common, "kind": "ClusterRole", "rules": [rule]}, {**common, "kind": "ClusterRoleBinding", **binding}
    )


def test_a_drain_ends_with_ctrl_c_and_outlasts_a_closed_laptop(bench):
    cluster = Cluster(bench, agents=1)
    laptop = Laptop(bench).log_in(cluster)
    deploy_held_site(cluster, "a1")
    plan = laptop.skiff(*DRAIN, "a1", "--dry-run").stdout
    assert "PodDisruptionBudget web" in plan and states(cluster) == []

    with laptop.spawn_skiff(*DRAIN, "a1", "--quiet") as command:
        wait_for_budget(cluster)
        command.send_signal(signal.SIGINT)
        assert command.communicate(timeout=60)[0] == plan and command.returncode == -signal.SIGINT
    assert "dev has interrupted" in states(cluster)[0]["failed"]

    with laptop.spawn_skiff(*DRAIN, "a1"):
        wait_for_budget(cluster)
    running = "Running: the drain of node a1, started by dev"
    wait_until("status shows it", lambda: running in (text := laptop.skiff("status").stdout) and "Budget web" in text)
    assert "the drain of node a1 is in progress" in rejection(laptop, "reboot", "s1")

    cluster.kubectl("delete", "poddisruptionbudget", "web")
    wait_until("the drain ends", lambda: states(cluster)[1] == "done")
    assert nodes_of(cluster, "web") == ["s1"]
    assert "must keep serving" in rejection(laptop, *DRAIN, "s1", "--no-downtime")

    *_, drained, down = laptop.skiff(*DRAIN, "s1").stdout.splitlines()
    assert drained == "node s1 is drained" and down.startswith("still down: default/web-")


@pytest.mark.long
def test_the_leader_has_only_the_rights_of_the_requester(bench):
    cluster = Cluster(bench, agents=1)
    laptop = Laptop(bench).log_in(cluster)
    laptop.kubeconfig.write_text(laptop.skiff("kubeconfig", "create", "ann").stdout)
    deploy_held_site(cluster, "a1")

    grant(cluster, "nodes", "list", "nodes")
    cluster["s1"].spawn(BINARY, *DRAIN, "a1")
    wait_for_budget(cluster)
    shown = wait_until("status shows it", lambda: "Running" in (text := laptop.skiff("status").stdout) and text)
    assert "web" not in shown and "started by" not in shown
    assert "cannot list" in rejection(laptop, *DRAIN, "a1", "--dry-run")

    cluster.kubectl("uncordon", "a1")
    wait_until("that calls it off", lambda: "called off" in str(states(cluster)))
    cluster.kubectl("delete", "poddisruptionbudget", "web")

    grant(cluster, "lists", "list", LISTED)
    assert "cannot patch" in rejection(laptop, *DRAIN, "a1")
    grant(cluster, "cordons", "patch", "nodes")
    assert '"ann" cannot create resource "pods/eviction"' in rejection(laptop, *DRAIN, "a1")
    assert len(cluster.pods("web")) == 1 and nodes_of(cluster, "web") == ["a1"]
    assert not cluster.get("/api/v1/nodes/a1")["spec"].get("unschedulable")

    grant(cluster, "evictions", "create", "pods/eviction")
    with visitors(cluster) as traffic:
        laptop.skiff(*DRAIN, "a1")
    assert traffic.failures == [] and states(cluster)[-1] == "done"


@pytest.mark.long
def test_drains_take_turns_through_a_change_of_leader(bench):
    cluster = Cluster(bench, servers=3, agents=1)
    laptop = Laptop(bench).log_in(cluster)
    deploy_held_site(cluster, "a1")
    cluster.wait_until_upgradable()

    with laptop.spawn_skiff(*DRAIN, "a1") as first:
        wait_for_budget(cluster)
        assert "the drain of node a1 is in progress" in rejection(laptop, "upgrade", "--binary", "/bin/true")

        with laptop.spawn_skiff(*DRAIN, "a1") as repeated, laptop.spawn_skiff(*DRAIN, "s3") as second:
            wait_until("the second drain waits", lambda: "for its turn" in str(states(cluster)))
            members = json.loads(laptop.skiff("member", "ls", "-o", "json").stdout)
            cluster[next(member["name"] for member in members if member["role"] == "leader")].restart(signal.SIGKILL)
            wait_until("the budget is deleted", lambda: cluster.kubectl("delete", "pdb", "web", "--ignore-not-found"))

            for command, node in [(first, "a1"), (repeated, "a1"), (second, "s3")]:
                assert command.communicate(timeout=120)[0].endswith(f"node {node} is drained\n")
    assert states(cluster) == ["done", "done"] and nodes_of(cluster, "web") in (["s1"], ["s2"])


@pytest.mark.long
def test_an_old_machine_is_upgraded_or_removed_as_lost_before_other_maintenance(bench):
    cluster = Cluster(bench, servers=2, agents=1, binary=require_variable("SKIFF_RELEASE_0_4"))
    laptop = Laptop(bench).log_in(cluster)
    deploy_on(cluster, "s2", workload("Deployment", "web", unprobed_pod(0), replicas=2))

    def assert_refused(machine):
        for words in (["rebalance"], [*DRAIN, "s2"]):
            refusal = laptop.skiff(*words, check=False).stderr
            assert f"{machine} runs an older release, 0.4.0, so upgrade first" in refusal, refusal
        assert not cluster.get("/api/v1/nodes/s2")["spec"].get("unschedulable")

    assert_refused("the server")
    for upgraded, next_machine in [("s1", "server s2"), ("s2", "node a1")]:
        cluster[upgraded].restart(binary=BINARY)
        cluster.wait_for_agent(cluster[upgraded])
        assert_refused(next_machine)

    cluster["a1"].power_off()
    wait_until("a1 is removed", lambda: laptop.skiff("cluster", "remove", "--lost", "--yes", "a1"))
    assert laptop.skiff(*DRAIN, "s2").stdout.endswith("node s2 is drained\n")
    assert nodes_of(cluster, "web") == ["s1", "s1"]
