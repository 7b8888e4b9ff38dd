"""A team deploys with a project's credential, stored variables and its own registry login."""

import contextlib
import json
import os
import subprocess

import pytest

from harness.bench import BINARY, IMAGE, KUBECTL, Cluster, wait_until, workload
from harness.compose import IDLE, Project, service
from harness.private_registry import HOST, PrivateRegistry
from harness.workstation import Laptop

KEY = "hush$(HOME)$$1"
UPLOADS = ["uploads:/uploads"]


@pytest.fixture(scope="module")
def cluster(module_bench):
    flags = [f"--insecure-registry={HOST}"]
    cluster = Cluster(module_bench, agents=1, server_flags=flags, agent_flags=flags)
    cluster.laptop = Laptop(module_bench).log_in(cluster)
    return cluster


@pytest.fixture
def registry(cluster):
    home = cluster.laptop.home
    (home / ".docker").mkdir(exist_ok=True)
    (home / ".docker/config.json").write_text(json.dumps({"auths": {HOST: {"username": "ci", "password": "first"}}}))
    with PrivateRegistry(cluster.bench) as registry:
        yield registry


def access(cluster, name, *arguments, **options):
    return cluster.laptop.skiff("compose", "-p", name, "access", *arguments, **options)


def granted(cluster, name, services, **top):
    """A project on the laptop that has only its own credential."""
    project = Project(cluster, f"home/{name}", services, cluster.laptop, volumes={"uploads": {}}, **top)
    project.kubeconfig = cluster.laptop.home / f"{name}.kubeconfig"
    access(cluster, name, "grant", "ci", "--file", project.kubeconfig)
    return project


def pod(name, image=IMAGE, policy="IfNotPresent", **spec):
    container = {"name": "main", "image": image, "imagePullPolicy": policy, "command": ["sh", "-c", IDLE]}
    spec = {"containers": [container], "automountServiceAccountToken": False, **spec}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}


def assert_private(cluster, namespace, *more_names):
    """A pod of another namespace gets the running image under none of its names, on the node that has it."""
    running = cluster.get(f"/api/v1/namespaces/{namespace}/pods?labelSelector=compose.skiff.dev/service")["items"][0]
    pinned = running["spec"]["containers"][0]["image"]
    image_id = running["metadata"]["annotations"]["skiff.dev/image-ids"].split("=")[1]
    node = running["spec"]["nodeName"]

    # Without `Never`, an ID would be looked up on Docker Hub.
    cases = [(image_id, "Never"), *((name, "IfNotPresent") for name in (pinned, pinned.split("@")[0], *more_names))]
    pods = {f"{namespace}-{number}": case for number, case in enumerate(cases)}
    cluster.apply(*(pod(name, *case, nodeName=node) for name, case in pods.items()))
    for name, case in pods.items():
        wait_until(f"{case} is denied", lambda name=name: "ErrImage" in json.dumps(cluster.pods()[name]["status"]))
    cluster.kubectl("delete", "pod", "--wait=false", *pods)


def check_reach(cluster, project):
    """The credential takes neither another project's place, an outside address nor the servers' memory."""

    def denial(manifest):
        arguments = (f"--kubeconfig={project.kubeconfig}", "create", "--dry-run=server", "-f", "-")
        return cluster.laptop.kubectl(*arguments, input=json.dumps(manifest), check=False).stderr

    def published_on(address):
        spec = {"externalIPs": [address], "ports": [{"port": 8000}]}
        return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "outside"}, "spec": spec}

    cluster.kubectl("create", "priorityclass", "high", "--value=5")
    for name in ("high", "system-node-critical"):
        assert f"priority class {name}" in denial(pod("first", priorityClassName=name))
    assert "100000 pods" in denial(workload("Deployment", "many", pod("")["spec"], replicas=100_000))

    assert denial(published_on(cluster["a1"].address)) == ""
    assert "no node's address" in denial(published_on("198.51.100.7"))
    cluster.kubectl("annotate", "namespace", "shop", "skiff.dev/allowed-external-ips=198.51.100.0/24")
    assert denial(published_on("198.51.100.7")) == ""

    # Such an object from before the rule is a problem.
    cluster.kubectl("-n", "shop", "create", "-f", "-", input=json.dumps(published_on("203.0.113.7")))
    wait_until("it is reported", lambda: "services/outside publishes a port" in str(cluster.get("/skiff/health")))
    cluster.kubectl("-n", "shop", "delete", "service", "outside")


@contextlib.contextmanager
def open_streams(cluster, project):
    """Yields the credential's watch, log, exec and port forward, once each has printed a line."""
    project.sh("web", "echo ready >/proc/1/fd/1")
    kubectl = (KUBECTL, f"--kubeconfig={project.kubeconfig}")
    commands = [
        (*kubectl, "get", "secrets", "--watch"),
        (*kubectl, "logs", "--follow", "deploy/web"),
        (*kubectl, "exec", "deploy/web", "--", "sh", "-c", "echo ready; sleep 1000"),
        (*kubectl, "port-forward", "deploy/web", ":80"),
        (BINARY, "compose", f"--kubeconfig={project.kubeconfig}", "-p", "shop", "logs", "--follow", "web"),
    ]

    with contextlib.ExitStack() as stack:
        streams = []
        for command in commands:
            stream = stack.enter_context(subprocess.Popen(cluster.laptop.command(*command), stdout=subprocess.PIPE))
            stack.callback(stream.kill)
            streams.append(stream)

        assert all(stream.stdout.readline() for stream in streams)
        assert all(stream.poll() is None for stream in streams)
        yield streams


def test_a_colleague_deploys_without_the_env_file(cluster):
    web = service(volumes=UPLOADS, secrets=["password"], environment={"KEY": "${KEY}", "URL": "db://${KEY}@db"})
    web["command"] = f"""sh -c 'echo "$$0" >/tmp/argument; {IDLE}' --key='${{KEY}}'"""
    project = granted(cluster, "shop", {"web": web, "other": service()}, secrets={"password": {"file": "password"}})
    project.write(".env", f"# production\rKEY='{KEY}'\r")
    project.write("password", "hush-file")
    project("up")

    (project.dir / ".env").rename(project.dir / "moved")
    assert "KEY has a value in the running project" in project.rejected("up")

    project("env", "import", "moved")
    project("env", "set", "--secret", "password")
    (project.dir / "password").unlink()
    other = project.rows("other")
    assert "warning" not in project("up", "--force-recreate", "web").stderr
    seen = project.sh("web", 'echo "$KEY" "$URL"; cat /tmp/argument /run/secrets/password').split()
    assert seen == [KEY, f"db://{KEY}@db", f"--key={KEY}", "hush-file"]
    assert project("env", "ls", "-q").stdout.split() == ["KEY", "password"]

    visible = [cluster.kubectl("-n", "shop", "get", "deployments,pods,configmaps", "-o", "json")]
    visible += [project("history", "-o", "json"), project("config"), project("convert")]
    assert [done.args for done in visible if "hush" in done.stdout + done.stderr] == []

    project("env", "set", "KEY", input="second\n")
    project.write(".env", "KEY=development\n")
    assert "stored values of KEY are used" in project("up").stderr
    assert project.sh("web", "echo $KEY") == "second"
    assert project.rows("other") == other
    assert project("history").stdout.strip().endswith("web: variables")

    project("rollback")
    assert project.sh("web", 'echo "$KEY"') == KEY

    check_reach(cluster, project)
    with open_streams(cluster, project) as streams:
        access(cluster, "shop", "revoke", "ci")
        wait_until("the streams have ended", lambda: all(stream.poll() is not None for stream in streams))
        assert all(stream.returncode for stream in streams if "exec" in stream.args)
    access(cluster, "shop", "grant", "ci")
    assert "Unauthorized; the credential has expired, was revoked" in project("ps", check=False).stderr


def test_a_private_image_outlives_its_login_and_stays_private(cluster, registry):
    registry.push("1")
    registry.push("2")
    project = granted(cluster, "private", {"web": service(image=f"{HOST}/team/app:1")})
    assert "warning" not in project("up").stderr
    project.services["web"]["image"] = f"{HOST}/team/app:2"
    project("up")
    assert registry.served.count(registry.base["digest"]) == 1

    registry.password = "expired"
    node = project.rows()[0]["node"]
    cluster.kubectl("cordon", node)
    project("rollback")
    cluster.kubectl("uncordon", node)
    assert project.rows()[0]["node"] != node
    assert project.sh("web", "cat /version") == "1"

    copies = [image["reference"] for image in cluster.get("/skiff/admin/images") if "/private/" in image["reference"]]
    assert len(copies) == 2
    assert_private(cluster, "private", *copies)


@pytest.mark.long
def test_public_images_and_pull_secrets_are_copied_for_each_architecture(cluster, registry):
    (cluster.laptop.home / ".docker/config.json").unlink()
    labels = {"kubernetes.io/arch": "arm64"}
    cluster.apply({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "pi", "labels": labels}})
    manifests = registry.push("3")
    registry.push("4")
    project = granted(cluster, "mixed", {"web": service(image=f"{HOST}/team/app:3")})
    assert "401" in project.rejected("up")

    login = (f"--docker-server={HOST}", "--docker-username=ci", "--docker-password=first")
    cluster.kubectl("-n", "mixed", "create", "secret", "docker-registry", "login", *login)
    cluster.patch("/api/v1/namespaces/mixed/serviceaccounts/default", {"imagePullSecrets": [{"name": "login"}]})
    project("up")
    assert manifests["arm64"] in registry.served
    assert manifests["s390x"] not in registry.served
    cluster.kubectl("delete", "node", "pi")

    registry.password = None
    public = granted(cluster, "public", {"web": service(image=f"{HOST}/open:4")})
    public("up")

    registry.password = "expired"
    for each in (project, public):
        each.services["web"]["deploy"] = {"mode": "global"}
        assert "warning" not in each("up").stderr
        assert sorted(row["node"] for row in each.rows()) == ["a1", "s1"]


@pytest.mark.long
def test_a_credential_helper_provides_the_login(cluster, registry):
    registry.push("6")
    project = granted(cluster, "helped", {"web": service(image=f"{HOST}/team/app:6")})
    project.write("config.json", json.dumps({"credsStore": "test"}))
    project.write("docker-credential-test", """#!/bin/sh\necho '{"Username": "ci", "Secret": "second"}'""")
    (project.dir / "docker-credential-test").chmod(0o755)
    registry.password = "second"
    assert "401" in project.rejected("up")

    variables = [f"DOCKER_CONFIG={project.dir}", f"PATH={project.dir}:{os.environ['PATH']}"]
    up = [BINARY, "compose", f"--kubeconfig={project.kubeconfig}", "up", "--with-registry-auth"]
    cluster.laptop.run("env", "-C", project.dir, *variables, *up)
    assert project.sh("web", "cat /version") == "6"


@pytest.mark.long
def test_a_build_uses_stored_values_and_keeps_a_private_base_private(cluster, registry):
    registry.push("5")
    web = service(image="team/web", build={"context": ".", "args": ["COLOR"], "secrets": ["token"]})
    project = granted(cluster, "built", {"web": web}, secrets={"token": {"file": "token"}})
    step = "RUN --mount=type=secret,id=token echo $COLOR $(wc -c </run/secrets/token) >/built"
    project.write("Dockerfile", f"FROM {HOST}/team/base:5\nARG COLOR\n{step}\n")
    project.write(".env", "COLOR=red")
    project.write("token", "1234567")
    project("env", "import")
    for name in (".env", "token"):
        (project.dir / name).unlink()

    project("up")
    assert project.sh("web", "cat /built") == "red 7"
    assert_private(cluster, "built")

    before = project.rows()
    project.kubeconfig = cluster.laptop.kubeconfig
    project("up")
    assert project.rows() == before


@pytest.mark.long
def test_stored_variables_reach_env_files_checks_steps_and_jobs(cluster):
    check = {"test": '[ "$$KEY" = "${KEY:?}" ]', "interval": "1s"}
    step = {"command": ["sh", "-c", "echo ${KEY} >/uploads/step"]}
    web = service(env_file=".env", healthcheck=check, pre_start=[step], volumes=UPLOADS, configs=["ini"])
    job = service("echo $$KEY", environment=["KEY"], triggers={"schedule": ["0 3 1 1 *"]})
    project = granted(cluster, "full", {"web": web}, jobs={"nightly": job}, configs={"ini": {"content": "k=${KEY}"}})
    project.write(".env", "MORE=1\nKEY=hush\n")
    project("up")

    project("env", "set", "KEY=hush")
    assert "ignoring" not in project("up").stderr
    assert project.sh("web", "echo $MORE") == "1"
    assert "BIG is too large" in project("env", "set", "BIG", input="x" * 200_000, check=False).stderr
    (project.dir / ".env").rename(project.dir / "moved")
    assert "MORE has a value" in project.rejected("up")
    (project.dir / "moved").rename(project.dir / ".env")
    project.write("part", "KEY=hush\n")
    project("env", "import", "part")
    assert "env set MORE" in project.rejected("up")

    web["environment"] = {"LEVEL": "${DEBUG:-0}"}
    project("env", "import")
    project("up")

    project.write(".env", "DEBUG=1\nDEV=1\nCOMPOSE_PROFILES=tools\n")
    assert "ignoring DEBUG, DEV in .env" in project("up").stderr
    assert project.sh("web", "echo $LEVEL$DEBUG$DEV") == "0"

    (project.dir / ".env").unlink()
    assert "deploying release" not in project("up").stderr
    assert project.sh("web", "echo $MORE; cat /uploads/step /ini").split() == ["1", "hush", "k=hush"]
    assert project("run", "--rm", "nightly").stdout.strip() == "hush"
    assert "hush" not in cluster.kubectl("-n", "full", "get", "deploy,jobs,cronjobs,configmaps", "-o", "json").stdout

    project.write("other", "MORE=2\n")
    project("env", "set", "PATH=/bin:/usr/bin:/stored")
    web["environment"] = {"SEARCH": "${PATH}"}
    assert "PATH in your environment overrides" in project("--env-file", "other", "up").stderr
    assert project.sh("web", "echo $MORE") == "2"
    project("env", "unset", "PATH")

    web["ports"] = ["80:${KEY}"]
    assert '"${KEY}" is not a port' in project.rejected("up")
    del web["ports"]

    project("env", "set", "DIR=./conf")
    web["volumes"] = ["${DIR}:/conf"]
    assert "would choose a file" in project.rejected("up")
    web["volumes"] = UPLOADS
    project("env", "unset", "DIR")
    project("down", "-v")
    assert project("env", "ls", "-q").stdout.split() == ["KEY", "MORE"]


@pytest.mark.long
def test_a_credential_runs_its_project_and_nothing_stronger(cluster):
    project = granted(cluster, "confined", {"web": service(volumes=UPLOADS, ports=["8099:80"])})
    commands = "up, ps, logs, images, top, pull, cp compose.yaml web:/tmp, run --rm web true, restart, kill, start"
    for command in commands.split(", "):
        assert "warning" not in project(*command.split()).stderr, command
    assert access(cluster, "confined", "ls", "-q").stdout == "ci\n"

    def denial(command, manifest=None):
        arguments = (f"--kubeconfig={project.kubeconfig}", *command.split())
        return cluster.laptop.kubectl(*arguments, input=json.dumps(manifest), check=False).stderr

    unlabel = "label namespace confined pod-security.kubernetes.io/enforce-"
    for command in (unlabel, "create token default", "-n skiff-deployers create token confined.ci", "get pods -A"):
        assert "forbidden" in denial(command), command

    assert "No resources" in denial("-n kube-system get configmaps --field-selector metadata.name=skiff-acme")

    # The limits also hold after an administrator has lifted Pod Security.
    cluster.kubectl(*unlabel.split())
    cluster.kubectl("-n", "confined", "create", "-f", "-", input=json.dumps(pod("monitor", hostPID=True)))
    assert "project's credential" in denial("exec monitor -- true")
    cluster.kubectl("-n", "confined", "label", "pod", "monitor", "app=monitor")
    cluster.kubectl("-n", "confined", "expose", "pod", "monitor", "--port=80")
    through_service = "get --raw /api/v1/namespaces/confined/services/monitor:80/proxy/"
    wait_until("the Service's proxy denies that pod too", lambda: "project's credential" in denial(through_service))
    assert "pods/monitor violates" in access(cluster, "confined", "grant", "ann", check=False).stderr

    metadata = {"name": "token", "annotations": {"kubernetes.io/service-account.name": "default"}}
    for manifest in (
        pod("host", hostPID=True),
        pod("token", automountServiceAccountToken=True),
        workload("Deployment", "account", pod("", serviceAccountName="operator")["spec"]),
        {"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token", "metadata": metadata},
    ):
        assert "project's credential" in denial("create -f -", manifest), manifest
    project("down", "-v")
