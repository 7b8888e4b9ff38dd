"""A background task that gets an error from the store logs it, is shown as failing, and recovers."""

import json
import re

import pytest

from harness.bench import BINARY, Cluster, service, wait_until, web_pod, workload

DEBUG = "/skiff/admin/debug"
# The test checks every task that the store fails. It goes on until these are among them.
EXPECTED = {
    *("store-announce", "store-leases", "view", "bootstrap", "rbac-cache", "crd-cache", "front-proxy-ca"),
    *("api-endpoints", "api-services", "flow-control", "service-cidrs", "crds", "encryption-keys", "ca"),
    *("token-keys", "settings", "images", "manifests", "backup-status", "agent-token", "node-role"),
    *("leadership", "leader-lease", "timeline", "scheduler", "deployment", "replicaset"),
}
MANIFEST = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: boats.example.com}
spec:
  group: example.com
  scope: Cluster
  names: {kind: Boat, plural: boats}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
"""


def failing_tasks(cluster):
    processes = [process for machine in cluster.get(DEBUG) for process in machine["processes"]]
    tasks = [task for process in processes if process["process"] == "server" for task in process["tasks"]]
    return {task["name"]: task["lastError"] for task in tasks if task["state"] == "Failing"}


def start_with_faults(bench):
    """Restarts a cluster's server with a store that fails each task that the returned file does not list."""
    with open(BINARY, "rb") as binary:
        if b"SKIFF_STORE_FAULTS" not in binary.read():
            pytest.fail(f"this test needs a dev build, which {BINARY} is not", pytrace=False)
    wrapper = bench.dir / "skiff-with-faults"
    wrapper.write_text(f'#!/bin/sh\nSKIFF_STORE_FAULTS=/var/lib/exempt exec {BINARY} "$@"\n')
    wrapper.chmod(0o755)

    cluster = Cluster(bench, agents=0)
    server = cluster["s1"]
    server.stop()

    objects = [workload("Deployment", "web", web_pod(), replicas=1), service("web", "10.43.0.80")]
    (server.data_dir / "server/manifests/crd.yaml").write_text(MANIFEST)
    for item in objects:
        (server.data_dir / f"server/manifests/{item['kind']}.json").write_text(json.dumps(item))
    exempt = server.var_lib / "exempt"
    exempt.touch()
    server.start(binary=wrapper)
    return cluster, exempt


@pytest.mark.long
def test_every_task_reports_a_store_error_and_recovers(bench):
    cluster, exempt = start_with_faults(bench)
    server = cluster["s1"]
    checked = set()

    def unchecked():
        return set(re.findall(r"failing a store request of the task (\S+)\n", server.log())) - checked

    def is_finished():
        return EXPECTED <= checked and not failing_tasks(cluster)

    # Tasks wait for each other, so each round lets more of them reach the store.
    while wait_until(f"the store fails {EXPECTED - checked}", lambda: unchecked() or is_finished(), 120) is not True:
        names = unchecked()
        for name in names:
            wait_until(f"{name} is failing", lambda n=name: "injected fault" in failing_tasks(cluster).get(n, ""))
            assert re.search(rf"WARN task\{{name={name}\b.*task failed: .*injected fault", server.log()), name

        report = server.skiff("doctor", check=False).stdout
        for name in names:
            assert re.search(rf"\b{name}\b.*injected fault", report), report

        checked |= names
        with exempt.open("a") as file:
            file.writelines(f"{name}\n" for name in names)

    exempt.unlink()
    print("checked:", *sorted(checked))
    cluster.wait_for_pods(1, "web")
    assert cluster.get("/apis/example.com/v1/boats")["items"] == []

    metrics = cluster.kubectl("get", "--raw", "/metrics").stdout
    assert 'skiff_task_failing{task="timeline"} 0' in metrics
    assert re.search(r'skiff_task_errors_total\{task="timeline"\} [1-9]', metrics)

    cluster.kubectl("set", "env", "deployment/web", "VERSION=2")
    wait_until("the timeline records the rollout", lambda: "web" in json.dumps(cluster.get("/skiff/timeline")))
