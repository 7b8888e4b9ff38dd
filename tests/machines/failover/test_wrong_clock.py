"""A machine boots with a wrong clock, which is then corrected. libfaketime changes the time that Skiff reads."""

import json
import re
import time
from pathlib import Path

import pytest

from harness import preload
from harness.bench import IMAGE, Cluster, wait_until, web_pod, workload
from harness.kubelet import kubelet_get
from harness.preload import set_clock
from harness.tools import fail_without

pytestmark = pytest.mark.long

JOBS = "/apis/batch/v1/namespaces/default/jobs"


@pytest.fixture
def cluster(bench):
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None) or fail_without("libfaketime")
    binary = preload.wrapper(
        bench,
        library,
        FAKETIME_TIMESTAMP_FILE="/var/lib/clock",
        FAKETIME_CACHE_DURATION=1,
        FAKETIME_DONT_FAKE_MONOTONIC=1,
        NO_FAKE_STAT=1,
    )
    cluster = Cluster(bench, agents=1)
    cluster.with_fake_clock = binary
    cluster.apply(*(workload("StatefulSet", f"on-{node}", web_pod(node)) for node in ("s1", "a1")))
    cluster.wait_for_pods(2)
    return cluster


def boot_with_clock(cluster, machine, offset):
    machine.power_off()
    set_clock(machine, offset)
    machine.boot()
    # libfaketime leaves shared memory behind when it is killed.
    machine.sh("mount -t tmpfs shm /dev/shm")
    machine.start(binary=cluster.with_fake_clock)


def has_valid_token(cluster, pod):
    token = cluster.kubectl("exec", pod, "--", "cat", "/var/run/secrets/kubernetes.io/serviceaccount/token").stdout
    review = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}}
    response = cluster.kubectl("create", "--validate=false", "-f", "-", "-o", "json", input=json.dumps(review))
    return json.loads(response.stdout)["status"].get("authenticated")


def identities(cluster):
    paths = [JOBS, "/api/v1/namespaces/default/pods"]
    return {
        (item["metadata"]["name"], item["metadata"]["uid"]) for path in paths for item in cluster.get(path)["items"]
    }


def assert_works(cluster):
    wait_until("the server's kubeconfig works", lambda: cluster["s1"].skiff("get", "nodes"))
    cluster.wait_for_nodes()
    for machine in cluster.machines:
        cluster.wait_for_pods(1, f"on-{machine.name}")
        wait_until("the pod's token is valid", lambda m=machine: has_valid_token(cluster, f"on-{m.name}-0"))
        wait_until("the kubelet's certificate is valid", lambda m=machine: kubelet_get(cluster, m, "/pods", "none"))


@pytest.mark.parametrize("offset", ["-1400d", "-5h", "+3d", "+400d"])
@pytest.mark.alone
def test_a_server_loses_and_starts_nothing(cluster, offset):
    server = cluster["s1"]
    in_twelve_hours = f"--schedule=0 {(time.gmtime().tm_hour + 12) % 24} * * *"
    cluster.kubectl("create", "cronjob", "daily", f"--image={IMAGE}", in_twelve_hours, "--", "true")
    cluster.kubectl("create", "job", "done", f"--image={IMAGE}", "--", "true")
    cluster.kubectl("patch", "job", "done", "-p", '{"spec": {"ttlSecondsAfterFinished": 3600}}')
    cluster.kubectl("wait", "--for=condition=Complete", "job/done", "--timeout=60s")
    token = cluster.token()
    objects = identities(cluster)
    processes = cluster["a1"].web_servers()

    boot_with_clock(cluster, server, offset)
    wait_until("the server's pod starts under the wrong clock", server.web_servers)
    if offset.endswith("d"):
        wait_until("the other node is lost", lambda: re.search(r'WARN.*failure-detector.*node="a1"', server.log()))
    set_clock(server, "+0")

    assert_works(cluster)
    assert identities(cluster) == objects
    assert cluster["a1"].web_servers() == processes

    cluster.bench.boot("a2").start("agent", "--server", server.address, "--token", token)
    wait_until("the earlier token still admits a node", lambda: "a2" in cluster.ready_nodes())
    cluster.kubectl("create", "job", "later", "--from=cronjob/daily")
    cluster.kubectl("wait", "--for=condition=Complete", "job/later", "--timeout=60s")


@pytest.mark.parametrize("offset", ["-1400d", "-5h", "+3d", "+400d"])
def test_an_agent_recovers(cluster, offset):
    agent = cluster["a1"]
    objects = identities(cluster)

    boot_with_clock(cluster, agent, offset)
    wait_until("the agent uses the wrong clock", lambda: agent.web_servers() or "could not renew" in agent.log())
    set_clock(agent, "+0")

    wait_until("the agent notices the step", lambda: "clock jumped" in agent.log())
    assert_works(cluster)
    assert identities(cluster) == objects


def test_schedules_continue_after_runs_in_the_future(cluster):
    server = cluster["s1"]
    server.arguments = ("server", "--backup-interval=2s", "--backup-retention=2")
    boot_with_clock(cluster, server, "+0")
    cluster.wait_for_agent(server)
    cluster.kubectl("create", "cronjob", "often", f"--image={IMAGE}", "--schedule=* * * * *", "--", "true")
    tomorrow = time.time() + 86400

    def runs():
        return [int(minute) * 60 for minute in re.findall(r"often-(\d+)", server.skiff("get", "jobs").stdout)]

    def backups_are_from_future():
        days = (re.search(r"(\d{8})T", path.name)[1] for path in (server.data_dir / "backups").glob("scheduled*"))
        return {day > time.strftime("%Y%m%d", time.gmtime(tomorrow)) for day in days}

    set_clock(server, "+400d")
    wait_until("a Job runs in the future", lambda: any(run > tomorrow for run in runs()))
    wait_until("all backups are from the future", lambda: backups_are_from_future() == {True})

    corrected = time.time()
    set_clock(server, "+0")
    wait_until("new backups replace those from the future", lambda: backups_are_from_future() == {False})
    wait_until("a Job runs on time", lambda: any(corrected < run < tomorrow for run in runs()), 120)
    assert cluster.events("ClockSetBack")
