"""Generated workloads go through drains, rebalances, reboots, the window and removals, also when the leader changes.

An outside client writes to each workload. No request may fail and no row may be lost unless the dry run said so.
SKIFF_DISRUPTION_SEEDS=7-9 selects other cases.
"""

import contextlib
import itertools
import os
import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.bench import conditions, is_ready, listens, wait_until
from harness.installed_cluster import InstalledCluster
from harness.notes_app import Project, Writer, only_on
from harness.workstation import Laptop, SshMachine
from nodes.disruption_cases import CASES_PER_CLUSTER, RARE_IMAGE, SLOT, generate

FIRST, LAST = map(int, os.environ.get("SKIFF_DISRUPTION_SEEDS", "0-29").split("-"))
BATCHES = [list(seeds) for _, seeds in itertools.groupby(range(FIRST, LAST + 1), lambda n: n // CASES_PER_CLUSTER)]

INTERRUPTION = re.compile("interrupted|is down |stays down|is lost|ended for good")
LOSS = re.compile("loses |leaves the data|is lost|ended for good")
# How long a budget that allows no disruption holds up an operation, before its owner deletes it.
BUDGET_SECONDS = 6


def arguments(operation, node):
    return {
        "drain": ["drain", node, "--move-volumes", "--delete-emptydir-data"],
        "rebalance": ["rebalance", "--margin=1"],
        "reboot": ["reboot", node, "--timeout=2m"],
        "window": ["reboot", "--needed"],
        "remove": ["cluster", "remove", node, "--yes", "--move-volumes", "--delete-emptydir-data"],
    }[operation]


class Trial:
    """One case on a cluster that it leaves empty again."""

    def __init__(self, cluster, laptop, case):
        self.cluster = cluster
        self.laptop = laptop
        self.case = case
        self.namespace = f"case{case.seed}"
        self.plans = ""
        self.transcript = ""
        self.faults = []

    def run(self):
        """Returns what went wrong."""
        writers = [Writer(self.cluster, app.host, pause=0.2) for app in self.case.apps]
        self.deploy()

        with contextlib.ExitStack() as stack:
            for writer in writers:
                stack.enter_context(writer)
            wait_until("the data is reported", self.is_data_reported)
            self.disrupt()
            self.repair()
            for app, writer in zip(self.case.apps, writers, strict=True):
                self.judge(app, writer)

        self.cluster.kubectl("delete", "namespace", self.namespace, "--wait=false")
        wait_until("the pods are gone", lambda: not self.pods())
        print(f"{self.case}\n{self.transcript}")
        return [f"seed {self.case.seed}: {fault}" for fault in self.faults]

    def pods(self, app=None):
        pods = self.cluster.get(f"/api/v1/namespaces/{self.namespace}/pods")["items"]
        return [pod for pod in pods if not app or pod["metadata"]["name"].startswith(app.name)]

    def has(self, trouble):
        return any(app.trouble == trouble for app in self.case.apps)

    def serves(self, app):
        pods = [pod for pod in self.pods(app) if is_ready(pod)]
        return sum(app.has_probe or app.kind == "bare" or listens(pod) for pod in pods) == app.replicas

    def is_data_reported(self):
        pods = [pod for app in self.case.apps if app.kind == "files" for pod in self.pods(app)]
        return all(conditions(pod).get("skiff.dev/WritesData") == "True" for pod in pods)

    def deploy(self):
        apps = self.case.apps
        objects = [item for app in apps if not app.is_compose for item in app.objects()]
        for item in objects:
            item["metadata"]["namespace"] = self.namespace
        if self.has("image"):
            self.cluster.skiff("image", "import", self.cluster.bench.image(RARE_IMAGE, Cmd=["rare"]))

        with only_on(self.cluster, "a1"):
            self.cluster.kubectl("create", "namespace", self.namespace)
            if objects:
                self.cluster.apply(*objects)
            if services := {app.name: app.compose_service() for app in apps if app.is_compose}:
                Project(self.laptop, self.cluster, self.namespace, services)("up", "-d")
            wait_until("all workloads serve", lambda: all(map(self.serves, apps)), 120)

        if self.has("image"):
            self.cluster.skiff("image", "rm", RARE_IMAGE)
        for app in apps:
            if app.trouble == "secret":
                self.cluster.kubectl("delete", "secret", "-n", self.namespace, app.name)

    def skiff(self, *words):
        done = self.laptop.skiff(*words, check=False, timeout=400)
        self.transcript += f"$ skiff {' '.join(words)} -> {done.returncode}\n{done.stdout}{done.stderr}"
        return done

    def disrupt(self):
        first, *others = self.case.operations
        if first[0] == "window":
            self.cluster["a1"].sh("touch /run/reboot-required")

        with ThreadPoolExecutor() as pool:
            is_accepted = self.dry_run(*first)
            running = pool.submit(self.execute, *first, is_accepted)
            lifted = pool.submit(self.lift_budget)
            wait_until("it has begun", lambda: running.done() or self.has_begun(), 200)

            if self.case.changes_leader:
                self.change_leader()
            if not self.case.overlaps:
                running.result()
            for operation in others:
                self.execute(*operation, self.dry_run(*operation) and not self.case.overlaps)
            running.result()
            lifted.result()

    def has_begun(self):
        is_moving = any("skiff.dev/move" in pod["metadata"].get("annotations", {}) for pod in self.pods())
        return is_moving or self.cluster.cordoned()

    def change_leader(self):
        def leader():
            return [
                server["name"] for server in self.cluster.get("/skiff/servers")["servers"] if server["role"] == "leader"
            ]

        self.cluster[wait_until("there is a leader", leader)[0]].sh("systemctl restart skiff-server")

    def lift_budget(self):
        if any(app.trouble == "budget" and app.replicas == 1 for app in self.case.apps):
            time.sleep(BUDGET_SECONDS)
            wait_until(
                "the budget is gone", lambda: self.cluster.kubectl("delete", "pdb", "--all", "-n", self.namespace)
            )

    def dry_run(self, operation, node):
        done = self.skiff(*arguments(operation, node), "--dry-run")
        self.plans += done.stdout
        return done.returncode == 0

    def execute(self, operation, node, must_succeed):
        if operation == "window":
            self.open_window()
            return

        done = self.skiff(*arguments(operation, node))
        # Only the pull shows that an image is missing.
        if done.returncode != 0 and must_succeed and not self.has("image"):
            self.faults.append(f"{operation} failed although its dry run passed: {done.stderr}")

    def open_window(self):
        def has_ended():
            run = self.cluster.get("/skiff/admin/reboot")["run"]
            problems = self.cluster.get("/skiff/health")["problems"]
            return run and run["isOver"] or any(problem["kind"].startswith("Reboot") for problem in problems)

        window = time.strftime("daily %H:%M 2h UTC", time.gmtime(time.time() - 300))
        self.cluster["s3"].skiff("install", "server", "--reboot-window", window)
        wait_until("the window has rebooted or skipped the machine", has_ended, 300, pause=0.5)
        self.cluster["a1"].sh("rm -f /run/reboot-required")
        self.skiff("reboot", "--status")

    def repair(self):
        """What an operator does afterwards, so that the pods that were down can run."""
        run = wait_until("the API responds", lambda: self.cluster.get("/skiff/admin/reboot"))["run"]
        if run and not run["isOver"]:
            self.skiff("reboot", "--cancel")
        if cordoned := self.cluster.cordoned():
            self.skiff("uncordon", *cordoned)

    def judge(self, app, writer):
        announced = "\n".join(line for line in self.plans.splitlines() if app.name in line)
        writer.wait_for_successes(3)

        if writer.failures and not INTERRUPTION.search(announced):
            self.faults.append(f"{len(writer.failures)} requests to {app} failed: {writer.failures[:3]}")
        if app.has_data and not LOSS.search(announced) and (lost := writer.lost_rows()):
            self.faults.append(f"{app} lost {len(lost)} of {len(writer.acknowledged)} rows")
        self.transcript += f"{app.name}: {writer.successes} requests succeeded, and {len(writer.failures)} failed\n"


@pytest.mark.long
@pytest.mark.parametrize("seeds", BATCHES, ids=lambda seeds: f"{seeds[0]}-{seeds[-1]}")
def test_nothing_is_interrupted_or_lost_that_the_dry_run_did_not_name(bench, seeds):
    cluster = InstalledCluster(bench, servers=3, agents=1, kind=SshMachine)
    cluster.patch("/api/v1/nodes/a1/status", {"status": {"capacity": {SLOT: "2"}, "allocatable": {SLOT: "2"}}})
    laptop = Laptop(bench).log_in(cluster)
    laptop.alias("a1", cluster["a1"])

    faults = [fault for seed in seeds for fault in Trial(cluster, laptop, generate(seed)).run()]
    assert not faults, "\n".join(faults)
