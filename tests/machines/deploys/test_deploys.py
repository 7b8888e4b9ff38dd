"""A deploy shows its change, reports why it failed, and undoes itself."""

import json

import pytest

from harness.bench import (
    BINARY,
    IMAGE,
    PATIENT_SECONDS,
    Cluster,
    Traffic,
    conditions,
    http_get,
    service,
    wait_until,
    web_pod,
    workload,
)
from harness.compose_files import Project
from harness.tools import require_variable

ROLLBACK = "skiff.dev/rollback-on-failure"
RELOAD = "skiff.dev/roll-on-config-change"


@pytest.fixture(scope="module")
def cluster(module_bench):
    return Cluster(module_bench, agents=0)


def skiff(cluster, command, *objects, code=0):
    text = "\n---\n".join(json.dumps(item) for item in objects)
    result = cluster["s1"].skiff(*command.split(), "-f", "-", input=text, check=False)
    output = result.stdout + result.stderr
    print(output)
    assert result.returncode == code, output
    return output


def live(cluster, *names):
    return json.loads(cluster.kubectl("get", *names, "-o", "json", "--ignore-not-found").stdout or "null")


def core(kind, name, **fields):
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}


def app(name, kind="Deployment", opt_in=(), **container):
    pod = web_pod(terminationGracePeriodSeconds=1)
    pod["containers"][0].update(container)
    item = workload(kind, name, pod)
    item["metadata"]["annotations"] = dict.fromkeys(opt_in, "true")
    return item


def pod_names(cluster, name, count=1):
    cluster.wait_for_pods(count, name)
    return set(cluster.pods(name))


def wait_for_annotation(cluster, name, key):
    wait_until(f"{name} has {key}", lambda: key in live(cluster, name)["metadata"]["annotations"])


def test_a_broken_atomic_deploy_fails_no_request_and_restores_everything(cluster):
    good = [
        core("ConfigMap", "web", data={"a": "1", "b": "2"}),
        core("Secret", "web", stringData={"key": "first"}),
        app("web"),
        service("web", "10.43.0.80"),
    ]
    bad = [
        core("ConfigMap", "web", data={"a": "3"}),
        core("Secret", "web", stringData={"key": "second"}),
        core("ConfigMap", "extra"),
        app("web", command=["sh", "-c", "echo last words; no-such-program"]),
    ]
    assert "1 of 1 updated pods ready" in skiff(cluster, "apply --wait", *good)
    pods = pod_names(cluster, "web")

    diff = skiff(cluster, "diff", *bad, code=1)
    assert '-  b: "2"' in diff and "*** (new)" in diff
    assert "second" not in diff and "c2Vjb25k" not in diff
    skiff(cluster, "diff", core("ConfigMap", "web", typo=1), code=2)

    with Traffic(
        cluster["s1"].service_pid(), lambda: http_get("10.43.0.80", timeout=PATIENT_SECONDS), pause=0.01
    ) as traffic:
        output = skiff(cluster, "apply --atomic", *bad, code=1)
        traffic.wait_for_successes()
    assert traffic.failures == []
    assert "code 127" in output and "last words" in output and "previous objects are restored" in output
    assert pod_names(cluster, "web") == pods
    assert skiff(cluster, "diff", *good) == ""
    assert live(cluster, "configmap/extra") is None

    skiff(cluster, "apply", bad[0])
    assert live(cluster, "configmap/web")["data"] == {"a": "3"}


@pytest.mark.long
@pytest.mark.parametrize(
    "name, container, causes",
    [
        ("image", {"image": "skiff.local/missing:1"}, ["cannot get its image", "missing:1"]),
        ("command", {"command": ["/missing"]}, ["cannot start", "/missing"]),
        ("crash", {"command": ["sh", "-c", "echo boom; exit 3"], "readinessProbe": None}, ["code 3", "boom"]),
        ("large", {"resources": {"requests": {"cpu": "999"}}}, ["Insufficient cpu"]),
        ("quota", {}, ["exceeded quota"]),
        ("mount", {}, ["cannot mount", "absent"]),
        ("job", {"command": ["sh", "-c", "echo boom; exit 3"]}, ["BackoffLimitExceeded", "boom"]),
    ],
)
def test_wait_stops_at_a_hopeless_state(cluster, name, container, causes):
    item = app(name, **container)
    template = item["spec"]["template"]
    if name == "mount":
        template["spec"]["volumes"] = [{"name": "scratch", "configMap": {"name": "absent"}}]
    if name == "job":
        template["spec"]["restartPolicy"] = "Never"
        item.update(apiVersion="batch/v1", kind="Job", spec={"template": template, "backoffLimit": 0})
    quota = [core("ResourceQuota", name, spec={"hard": {"pods": "0"}})] if name == "quota" else []
    if quota:
        skiff(cluster, f"apply -n {name}", core("Namespace", name), *quota)
        wait_until("the quota counts", lambda: live(cluster, "-n", name, "quota", name).get("status"))

    output = skiff(cluster, f"apply --atomic --timeout 5m -n {name}", core("Namespace", name), item, code=1)
    assert all(cause in output for cause in causes) and "timed out" not in output
    assert (live(cluster, "namespace", name) is not None) == bool(quota)


@pytest.mark.long
def test_ctrl_c_rolls_back_and_keeps_claims(cluster):
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    item = app("db", "StatefulSet", command=["sleep", "999"])
    item["spec"]["volumeClaimTemplates"] = [{"metadata": {"name": "data"}, "spec": claim}]
    item["spec"]["persistentVolumeClaimRetentionPolicy"] = {"whenDeleted": "Delete"}
    objects = [core("Namespace", "kept"), core("PersistentVolumeClaim", "own", spec=claim), item]
    path = cluster.bench.dir / "kept.yaml"
    path.write_text("\n---\n".join(map(json.dumps, objects)))

    child = cluster["s1"].spawn("sh", "-c", f"echo $$ >{path}.pid; exec {BINARY} apply --atomic -n kept -f {path}")
    wait_until("the pod exists", lambda: live(cluster, "-n", "kept", "pod/db-0"))
    cluster["s1"].sh(f"kill -INT $(cat {path}.pid)")
    assert child.wait(120) == 1

    assert live(cluster, "-n", "kept", "statefulset/db") is None
    for name in ["namespace/kept", "pvc/own", "pvc/data-db-0"]:
        assert not {"deletionTimestamp", "ownerReferences"} & set(live(cluster, "-n", "kept", name)["metadata"])


@pytest.mark.long
@pytest.mark.parametrize("kind", ["Deployment", "StatefulSet", "DaemonSet"])
def test_an_annotated_rollout_that_fails_is_rolled_back(cluster, kind):
    name = kind.lower()
    skiff(cluster, "apply --wait", app(name, kind, [ROLLBACK], workingDir="/tmp"))
    wait_for_annotation(cluster, f"{name}/{name}", "skiff.kubernetes.io/accepted-revision")

    def container():
        return live(cluster, name, name)["spec"]["template"]["spec"]["containers"][0]

    def is_on_timeline():
        lines = cluster["s1"].skiff("timeline").stdout.splitlines()
        return any(f"{name}/{name}" in line and "complete" in line and "rolled back to" in line for line in lines)

    skiff(cluster, "apply --wait", app(name, kind, [ROLLBACK], command=["/missing"]), code=1)
    wait_until("the rollback is complete", is_on_timeline, 120)
    assert container()["workingDir"] == "/tmp"
    assert cluster.events("RolledBack")

    skiff(cluster, "apply --wait", app(name, kind, [ROLLBACK]))
    assert "workingDir" not in container()


def is_rolled_back(cluster, name):
    """Whether the workload reports the failure, and only its working version runs."""
    pods = cluster.pods(name.split("/")[1]).values()
    works = [conditions(pod).get("Ready") == "True" for pod in pods] == [True]
    return works and conditions(live(cluster, name)).get("Stalled") == "True"


@pytest.mark.long
@pytest.mark.parametrize("kind", ["Deployment", "StatefulSet", "DaemonSet"])
def test_a_rollback_is_a_failure_and_is_not_repeated(cluster, kind):
    label = f"gitops-{kind.lower()}"
    name = f"{kind.lower()}/{label}"

    def apply(**container):
        item = json.dumps(app(label, kind, [ROLLBACK], **container))
        cluster.kubectl("apply", "--server-side", "--field-manager=gitops", "-f", "-", input=item)

    def succeeds(seconds):
        return cluster.kubectl("rollout", "status", name, f"--timeout={seconds}s", check=False).returncode == 0

    def command():
        return live(cluster, name)["spec"]["template"]["spec"]["containers"][0]["command"][0]

    def fail():
        apply(command=["/missing"])
        wait_until("it is rolled back", lambda: is_rolled_back(cluster, name))
        assert not succeeds(2)

    apply()
    wait_for_annotation(cluster, name, "skiff.kubernetes.io/accepted-revision")
    fail()
    assert command() == "sh"

    # The working version is what the spec has already.
    apply()
    assert succeeds(60)

    fail()
    assert command() == "/missing"
    before = live(cluster, name)["metadata"]["generation"], pod_names(cluster, label)
    fail()
    assert (live(cluster, name)["metadata"]["generation"], pod_names(cluster, label)) == before

    cluster.kubectl("rollout", "undo", name)
    assert succeeds(60) and command() == "sh"
    assert pod_names(cluster, label) == before[1]


@pytest.mark.long
@pytest.mark.parametrize("kind", ["Deployment", "StatefulSet", "DaemonSet"])
def test_helm_sees_a_rollback_and_can_try_again(cluster, kind):
    chart = cluster.bench.dir / f"chart-{kind}"
    (chart / "templates").mkdir(parents=True)
    (chart / "Chart.yaml").write_text("{apiVersion: v2, name: chart, version: 1.0.0}")

    for number, program in enumerate(require_variable("SKIFF_HELM").split(":")):
        label = f"helm{number}-{kind.lower()}"
        name = f"{kind.lower()}/{label}"
        item = app(label, kind, opt_in=[ROLLBACK], image="{{ .Values.image }}", imagePullPolicy="IfNotPresent")
        if kind == "Deployment":
            item["spec"]["strategy"] = {"type": "Recreate"}
        if kind == "DaemonSet":
            # Helm 3 would accept that the only pod is unavailable.
            item["spec"]["updateStrategy"] = {"rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}}
        (chart / "templates/app.yaml").write_text(json.dumps(item))

        def upgrade(image, label=label, program=program):
            flags = ["--install", "--wait", "--timeout=30s", f"--set=image={image}"]
            return cluster.bench.run(
                program, f"--kubeconfig={cluster.kubeconfig}", "upgrade", label, chart, *flags, check=False
            )

        assert upgrade(IMAGE).returncode == 0
        wait_for_annotation(cluster, name, "skiff.kubernetes.io/accepted-revision")

        assert upgrade(f"skiff.local/{label}:2").returncode == 1
        # Helm 4 fails as soon as the workload is stalled.
        wait_until("the working version is back", lambda name=name: is_rolled_back(cluster, name))

        (cluster.bench.dir / "skiff.local").mkdir(exist_ok=True)
        cluster["s1"].skiff("image", "import", cluster.bench.image(f"skiff.local/{label}:2"))
        assert upgrade(f"skiff.local/{label}:2").returncode == 0


@pytest.mark.long
def test_a_changed_secret_rolls_annotated_pods(cluster):
    def secret(**values):
        return core("Secret", "reload", stringData=values)

    command = ["sh", "-c", "$PROGRAM -f -p 8080"]
    item = app("reload", opt_in=[RELOAD], command=command, envFrom=[{"secretRef": {"name": "reload"}}])
    skiff(cluster, "apply --wait", secret(PROGRAM="httpd"), item)
    wait_for_annotation(cluster, "deployment/reload", "skiff.kubernetes.io/config-hashes")
    first = pod_names(cluster, "reload")

    assert "typo" in skiff(cluster, "apply --atomic", secret(PROGRAM="typo"), code=1)
    assert pod_names(cluster, "reload") == first

    skiff(cluster, "apply --wait", secret(PROGRAM="httpd", MORE="1"))
    assert pod_names(cluster, "reload") != first
    wait_until("the timeline has the cause", lambda: "secret/reload changed" in cluster["s1"].skiff("timeline").stdout)


@pytest.mark.parametrize("manager", ["skiff", "skiff-manifests"])
def test_edits_that_client_side_apply_accepts(cluster, manager):
    # Another tool created the Deployment, and an earlier release applied the Secret.
    before = app(manager)
    before["spec"]["replicas"] = 0
    cluster.kubectl("create", "-f", "-", input=json.dumps(before))
    secret = core("Secret", manager, stringData={"a": "1", "b": "2", "c": "3"})
    cluster.kubectl("apply", "--server-side", "--field-manager", manager, "-f", "-", input=json.dumps(secret))

    after = app(manager, env=[{"name": "POD", "value": "x"}], readinessProbe={"exec": {"command": ["true"]}})
    after["spec"].update(replicas=0, strategy={"type": "Recreate"})
    after["spec"]["template"]["spec"]["volumes"] = [{"name": "scratch", "secret": {"secretName": manager}}]
    assert "+    type: Recreate" in skiff(cluster, "diff", after, code=1)

    for key in "cb":
        del secret["stringData"][key]
        if manager == "skiff":
            skiff(cluster, "apply", after, secret)
        else:
            path = cluster["s1"].data_dir / "server/manifests/edits.yaml"
            path.write_text(f"{json.dumps(after)}\n---\n{json.dumps(secret)}")
        wait_until(f"{key} is gone", lambda: set(live(cluster, "secret", manager)["data"]) == set(secret["stringData"]))
    assert live(cluster, "deployment", manager)["spec"]["strategy"] == {"type": "Recreate"}


@pytest.mark.long
def test_compose_up_explains_and_undoes_an_unhealthy_service(cluster):
    project = Project(cluster, "atomic", {})
    base = {"image": IMAGE, "stop_grace_period": "1s", "restart": "always", "command": "sleep 999"}
    check = {"test": "wget -qO- http://127.0.0.1:8080", "interval": "1s", "timeout": "5s", "retries": 2}
    serve = "sh -c 'echo hi >/tmp/index.html; httpd -f -p 8080 -h /tmp'"
    web = {**base, "command": serve, "healthcheck": check, "ports": ["8099:8080"]}

    def up(**services):
        (project.dir / "compose.yaml").write_text(json.dumps({"services": services, "volumes": {"data": {}}}))
        result = project("up", "--atomic", "--remove-orphans", check=False)
        print(result.stderr)
        return result

    assert up(web=web, old=base, once={**base, "restart": "no"}).returncode == 0
    address = project.address("web")
    with Traffic(cluster["s1"].service_pid(), lambda: http_get(*address, timeout=PATIENT_SECONDS)) as traffic:
        result = up(web={**web, "command": "sh -c 'echo stuck; sleep 999'"}, new={**base, "volumes": ["data:/data"]})
        traffic.wait_for_successes()

    assert traffic.failures == []
    assert result.returncode == 1
    assert all(text in result.stderr for text in ["is unhealthy", "stuck", "previous objects are restored"])
    workloads = live(cluster, "-n", "atomic", "deployments,jobs")["items"]
    assert {item["metadata"]["name"] for item in workloads} == {"web", "old", "once"}
    assert len(live(cluster, "-n", "atomic", "pvc")["items"]) == 1
