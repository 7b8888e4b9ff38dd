"""`skiff compose kill`, `rm`, `top`, `stats`, `images` and `port`, for a user with rights in one namespace."""

import json
import re
import subprocess
from signal import SIGINT

import pytest

from harness.bench import BINARY, ENVIRONMENT, IMAGE, Cluster, http_get, network_of, wait_until
from harness.compose import IDLE, SERVE, Project, service
from harness.tenants import as_tenant

pytestmark = pytest.mark.long


def running(project):
    return project("ps", "--services").stdout.split()


def test_top_stats_images_and_port_describe_the_containers(bench):
    cluster = Cluster(bench, agents=1)
    services = {
        "web": service(SERVE, ports=["8099:8080", "53/udp"], scale=2),
        "busy": service("while :; do :; done", cpus=0.2, mem_limit="64m", stop_grace_period="1s"),
        "off": service(),
    }
    project = Project(cluster, "shop", services, bench)
    project("up")
    project("stop", "off")

    header, *rows = (line.split(None, 9) for line in project("top", "web").stdout.splitlines())
    assert header == ["SERVICE", "#", "UID", "PID", "PPID", "C", "STIME", "TTY", "TIME", "CMD"]
    assert [row[:3] for row in rows if row[9].startswith("httpd")] == [["web", "1", "root"], ["web", "2", "root"]]
    assert project("top", "off").stdout == ""

    usage = json.loads(project("stats", "--no-stream", "--format=json", "busy").stdout)
    assert 1 < float(usage["CPUPerc"].rstrip("%")) < 40 and usage["MemUsage"].endswith(" / 64.00MiB"), usage
    names = project("stats", "--no-stream", "--all", "--format={{.Name}}").stdout.split()
    assert [name.split("-")[0] for name in names] == ["busy", "web", "web", "off"]

    images = json.loads(project("images", "--format=json").stdout)
    assert {f"{image['Repository']}:{image['Tag']}" for image in images} == {IMAGE}
    assert len(images) == 4 and all(image["Size"] > 0 for image in images)
    assert project("images", "-q").stdout == images[0]["ID"].removeprefix("sha256:") + "\n"

    address, port = project("port", "web", "8080").stdout.strip().split(":")
    with network_of(bench.pid):
        wait_until("the printed address serves", lambda: http_get(address, int(port)) == "hello")
    assert re.fullmatch(r"[\d.]+:3\d{4}\n", project("port", "--protocol=udp", "--index=2", "web", "53").stdout)
    for arguments in (["web", "53"], ["off", "80"], ["--index=3", "web", "8080"]):
        assert project("port", *arguments, check=False).returncode == 1
    for command in ("kill", "rm", "top", "stats", "images"):
        assert "has no service none" in project.rejected(command, "none")


def test_kill_and_rm_end_only_what_docker_would(bench):
    cluster = Cluster(bench, agents=0)
    traps = "trap 'echo hup >>/data/log' HUP; trap 'echo term >>/data/log; exit' TERM"
    script = f"{traps}; echo start >>/data/log; while :; do sleep 9999 & wait; done"
    services = {
        "app": service(script, restart="always", volumes=["data:/data", "/anonymous"]),
        "other": service(IDLE, restart="always"),
        "done": service("true", restart="no"),
    }
    project = Project(cluster, "team", services, volumes={"data": None})
    as_tenant(cluster, project, "team")
    project("up")

    def wait_for_log(text):
        wait_until(f"the log is {text}", lambda: project.sh("app", "cat /data/log").split() == text.split())

    def claims():
        return len(cluster.get("/api/v1/namespaces/team/persistentvolumeclaims")["items"])

    wait_for_log("start")
    project("kill", "-s", "HUP", "app")
    wait_for_log("start hup")
    assert "expected a signal" in project.rejected("kill", "-s", "NONE")

    # Neither signal is followed by a restart, and SIGKILL is not preceded by SIGTERM.
    for signal, log in (("SIGKILL", "start hup start"), ("15", "start hup start term start")):
        project("kill", "--signal", signal, "app")
        assert running(project) == ["other"]
        project("start", "app")
        wait_for_log(log)

    assert "No stopped containers" in project("rm", "-f", "app").stderr
    project("kill", "app")
    assert "no container to kill" in project("kill", "app").stderr
    assert "nothing was removed" in project("rm", input="\n").stderr
    assert project("ps", "--all", "--services").stdout.split() == ["app", "done", "other"]

    project("rm", "-v", input="y\n")
    assert (project("ps", "--all", "--services").stdout.split(), claims()) == (["other"], 1)
    project("rm", "--stop", "--force")
    assert running(project) == []

    project("up")
    wait_for_log("start hup start term start start")


def test_an_interrupted_kill_leaves_the_restart_policy(bench):
    cluster = Cluster(bench, agents=0)
    script = "trap : TERM; trap exit USR1; while :; do sleep 9999 & wait; done"
    project = Project(cluster, "shop", {"app": service(script, restart="always")}, bench)
    project("up")

    def pod():
        return cluster.get("/api/v1/namespaces/shop/pods")["items"][0]

    before = pod()["metadata"]["annotations"]
    command = ("env", "--default-signal=INT", "-C", project.dir, BINARY, "compose", "kill", "--signal=TERM")
    environment = ENVIRONMENT | {"KUBECONFIG": str(cluster.kubeconfig)}
    with network_of(bench.pid), subprocess.Popen(command, env=environment) as kill:
        wait_until("the policy is held", lambda: pod()["metadata"]["annotations"] != before)
        kill.send_signal(SIGINT)

    assert kill.returncode == 130
    assert pod()["metadata"]["annotations"] == before

    with network_of(bench.pid), subprocess.Popen(command, env=environment) as kill:
        wait_until("the policy is held", lambda: pod()["metadata"]["annotations"] != before)
        kill.kill()

    project("up")
    assert pod()["metadata"]["annotations"] == before
    project("kill", "--signal=USR1")
    wait_until("it restarts", lambda: pod()["status"]["containerStatuses"][0]["restartCount"])
