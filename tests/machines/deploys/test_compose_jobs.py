"""A Compose app with uploads and no health check: its updates, migrations, scheduled jobs and ulimits."""

import pytest

from harness.bench import BINARY, PATIENT_SECONDS, Cluster, Traffic, http_get, network_of, wait_until
from harness.compose import IDLE, build, service
from harness.compose_updates import SERVE, START_FIRST, app, items, project_on_laptop, wait_until_all_listen
from harness.live_restore import COPY, back_up, in_copy, restore

HOST = "shop.example"


def web(version, script=SERVE, **keys):
    return app(version, script, restart="always", **{"x-skiff": {"host": HOST, "https": False}}, **keys)


def step(script, **keys):
    return {"command": ["sh", "-c", script], **keys}


def shop(cluster, services, **top):
    return project_on_laptop(cluster, services, volumes={"uploads": None}, **top)


def page(cluster):
    with network_of(cluster.bench.pid):
        return http_get(cluster["s1"].address, host=HOST, timeout=PATIENT_SECONDS)


def running(project):
    return {(row["name"], row["restarts"]) for row in project.rows() if row["status"] == "Running"}


def test_a_step_runs_once_for_each_version_while_the_site_serves(bench):
    cluster = Cluster(bench, agents=0)
    keys = {"deploy": START_FIRST, "pre_start": [step("echo step $$V; [ $$V != bad ] && echo $$V >>/uploads/log")]}
    project = shop(cluster, {"web": web("1", **keys)})
    project("up")

    with Traffic(bench.pid, lambda: page(cluster)) as visitors:
        first = running(project)
        project("up", "--scale", "web=2", "--timeout=1")
        assert first < running(project)
        assert len({project("exec", f"--index={index}", "web", "hostname").stdout for index in (1, 2)}) == 2

        project.services["web"] = web("bad", **keys)
        failed = project("up", check=False)
        assert failed.returncode == 1 and "step bad" in failed.stderr, failed
        assert "has not succeeded" in failed.stderr and "is deployed" not in failed.stderr
        assert first < running(project)

        project.services["web"] = web("2", **keys)
        project("up")
    assert visitors.failures == []
    assert project.sh("web", "cat /uploads/log").split() == ["1", "2"]
    assert "step 2" in project("logs", "web").stdout


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("deploy", [START_FIRST, {"replicas": 2}], ids=["start-first", "replicas"])
def test_broken_versions_and_scaling_fail_no_request(bench, deploy):
    cluster = Cluster(bench, agents=1)
    worker = app("1", SERVE, depends_on={"web": {"condition": "service_started", "restart": True}})
    project = shop(cluster, {"web": web("1", deploy=deploy), "worker": worker})
    project("up")
    wait_until_all_listen(cluster)

    with Traffic(bench.pid, lambda: page(cluster)) as visitors:
        for script, flags in [("exit 3", ["--atomic"]), (IDLE, []), ("exit 3", [])]:
            project.services["web"] = web("bad", script, deploy=deploy)
            assert project("up", "--wait-timeout=10", *flags, check=False).returncode == 1
            assert page(cluster) == "1"

        project.services = {"web": web("2", deploy=deploy), "worker": worker | app("2", SERVE)}
        notes = project("up").stderr
        assert "worker stops before" in notes and "order: start-first" in notes and "web stops" not in notes

        before = running(project)
        project("up", "--scale", "web=3")
        grown = running(project)
        project("up", "--scale", "web=1")
        assert before < grown and running(project) < grown
    assert visitors.failures == []

    project("up")
    project.sh("web", "echo photo >/uploads/a")
    (target,) = {"s1", "a1"} - {row["node"] for row in project.rows()}
    project.machine.run(BINARY, "volume", "move", "shop/uploads", "--to", target)
    project("up")
    assert {row["node"] for row in project.rows()} == {target}
    assert project.sh("web", "cat /uploads/a") == "photo"


@pytest.mark.long
def test_an_atomic_deploy_returns_to_the_release_that_served(bench):
    cluster = Cluster(bench, agents=0)
    project = shop(cluster, {"web": web("1", deploy=START_FIRST)})
    project("up")
    project.services["web"] = web("2", "exit 3", deploy=START_FIRST)
    assert project("up", "--wait-timeout=5", check=False).returncode == 1

    # This version takes over, and closes every connection.
    project.services["web"] = web("3", f"nc -ll -p 80 -e true & {IDLE}", deploy=START_FIRST)
    failed = project("up", "--atomic", "--wait-timeout=15", check=False)
    assert failed.returncode == 1 and "rolled back to release 1" in failed.stderr, failed
    assert page(cluster) == "1"


@pytest.mark.long
def test_a_deploy_does_not_end_a_running_step(bench):
    project = shop(Cluster(bench, agents=0), {"web": app("1", pre_start=[step(IDLE)])})
    assert project("up", "--wait-timeout=3", check=False).returncode == 1
    migration = wait_until("the step runs", lambda: running(project))

    project.services["web"] = app("2", pre_start=[step("true")])
    assert "`skiff compose stop web-pre-start-1`" in project("up", check=False).stderr
    assert running(project) == migration

    project("stop", "web-pre-start-1")
    project("up")
    assert project.sh("web", "echo $V") == "2"


@pytest.mark.long
@pytest.mark.timeout(600)
def test_steps_follow_the_everyday_commands(bench):
    cluster = Cluster(bench, agents=0)
    steps = [step("echo -n $$V >>/anonymous/log"), step("echo -n r >>/scratch/log", per_replica=True)]
    keys = {"volumes": ["/anonymous"], "tmpfs": "/scratch"}
    project = shop(cluster, {"web": app("1", pre_start=steps, **keys)})

    def log():
        return project.sh("web", "cat /anonymous/log /scratch/log")

    for command in ("up", "up", "restart", "stop", "start", "stop", "up", "run --rm web true"):
        project(*command.split())
    assert log() == "1r"

    project.services["web"] = app("2", pre_start=steps, **keys)
    project("up", "--no-deps", "web")
    project("up", "--force-recreate")
    assert log() == "122r"
    assert "web-pre-start-1 did not run again" in project("rollback", "1").stderr
    assert log() == "122r"
    project("start", "web-pre-start-1")
    wait_until("the earlier step has run", lambda: log() == "1221r")

    alone = {"deploy": {"update_config": {"order": "stop-first"}}, **keys}
    project.services["web"] = app("3", pre_start=[step("false")], **alone)
    assert "previous objects are restored" in project("up", "--atomic", check=False).stderr
    project.services["web"] = app("3", pre_start=[step("true")], **alone)
    assert "stopping web" in project("up").stderr

    # The step that a rollback has left does not share the data either.
    project.services["web"] = app("4", pre_start=[step("true")], **alone)
    project("up")
    project("rollback")
    project.services["web"] = app("3", pre_start=[step("true")], **alone)
    assert "stopping web" in project("up").stderr
    assert project.sh("web", "echo $V") == "3"

    project.services["web"] = app("3", **keys)
    project("up")
    assert [row["service"] for row in project.rows()] == ["web"]


@pytest.mark.long
@pytest.mark.timeout(600)
def test_a_job_is_part_of_the_release(bench):
    cluster = Cluster(bench, agents=0)
    script = "echo report $$(cat /version) $$KEY $$(wget -qO- web) | tee /uploads/report"
    jobs = {
        "report": app("", script, image="job:1", env_file="job.env", triggers={"schedule": ["* * * * *"]}),
        "slow": app("", triggers={"manual": False, "schedule": ["0 0 29 2 *", "* * * * *"]}),
        "mail": app("", "echo mailed", depends_on=["report"], triggers={"manual": True}),
    }
    project = shop(cluster, {"web": web("page")}, jobs=jobs)
    for version in "12":
        build(cluster, "job:1", f"RUN echo {version} >/version")
        project.write("job.env", f"KEY=key{version}")
        project("up")
    assert "deploying release" not in project("up").stderr
    assert "Scheduled (* * * * *)" in project("ps", "report").stdout
    assert project("run", "--rm", "mail").stdout.splitlines() == ["report 2 key2 page", "mailed"]
    assert "manual: false" in project("run", "slow", check=False).stderr

    project("rollback")
    wait_until("the earlier job runs", lambda: "report 1 key1" in project.sh("web", "cat /uploads/report"), timeout=150)
    assert "report 1 key1 page" in project("logs", "report").stdout

    wait_until("the slow job runs", lambda: "Running" in project("ps", "slow").stdout)
    project("stop", "slow")
    assert [row["status"] for row in project.rows("--all", "slow")] == ["Stopped"] * 2
    project("start")
    assert project("ps", "slow").stdout.count("Scheduled") == 2

    del jobs["slow"]
    project("up")
    assert {row["service"] for row in project.rows("--all")} == {"web", "report"}
    project("down")
    assert items(cluster, "pods") == []
    assert cluster.get("/apis/batch/v1/namespaces/shop/cronjobs")["items"] == []


@pytest.mark.long
def test_a_restored_copy_schedules_no_job_until_it_is_started(bench):
    cluster = Cluster(bench, agents=0)
    jobs = {"mail": app("", triggers={"schedule": ["0 0 29 2 *"]})}
    project = shop(cluster, {"web": app("1", pre_start=[step("echo -n x >>/uploads/log")])}, jobs=jobs)
    project("up")
    back_up(cluster)
    restore(cluster, *COPY)
    assert wait_until("the copy runs", lambda: in_copy(project, "web", "cat /uploads/log")) == "x"

    for command, is_scheduled in [("ps", False), ("up", False), ("start mail", True), ("up", True)]:
        project("-p", "staging", *command.split())
        assert ("Scheduled" in project("-p", "staging", "ps").stdout) == is_scheduled, command


@pytest.mark.long
def test_ulimits_stay_within_pod_security(bench):
    cluster = Cluster(bench, agents=0)
    limits = {"nofile": {"soft": 100, "hard": 200}, "memlock": -1, "rtprio": 99}
    project = shop(cluster, {"web": service(ulimits=limits), "plain": service()})
    assert "ulimits" not in project("up").stderr
    assert project.sh("web", "grep CapEff /proc/1/status") == project.sh("plain", "grep CapEff /proc/1/status")

    cluster.kubectl("label", "namespace", "shop", "pod-security.kubernetes.io/enforce=baseline")
    project.services["plain"] = service(annotations={"skiff.dev/ulimits": "plain=rtprio:99:99;memlock:-1:-1"})
    assert "ulimits.rtprio is lowered to 0" in project("up").stderr
    assert project.sh("web", "ulimit -Sn; ulimit -Hn").split() == ["100", "200"]
    for name in project.services:
        priority, locked_kib = project.sh(name, "ulimit -Hr; ulimit -Hl").split()
        assert priority == "0" and int(locked_kib) <= 8192
