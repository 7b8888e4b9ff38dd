"""Compose projects of earlier releases show their services the same files after an upgrade.

Each seeded project has a twin that only the earlier release ever deploys. After the same steps, a service must see every
file that its twin sees. `SKIFF_COMPOSE_SEEDS=20-39` selects other seeds.
"""

import os
import random
import shutil

import pytest

from harness.bench import BINARY, Cluster, run, wait_until
from harness.compose import Project, build, service
from harness.tools import require_variable

pytestmark = pytest.mark.long

FIRST_SEED, LAST_SEED = map(int, os.environ.get("SKIFF_COMPOSE_SEEDS", "0-15").split("-"))
FOLDERS = "db named anonymous empty small fixed large absolute"
VOLUMES = "/db /named/inner /empty/inner /small/inner /fixed/inner /large/inner /absolute/inner"
MOUNTS = ["named:/named", "/anonymous", "./empty:/empty", "./small:/small", "./fixed:/fixed:ro", "/run/lock:/lock:ro"]
# These tie a service to the machine that deploys it.
NODE_MOUNTS = ["./large:/large", "{dir}/absolute:/absolute"]
WRITE = f"for d in {FOLDERS}; do mkdir -p /$d/inner; echo $d >/$d/mark; echo $d >/$d/inner/mark; done 2>/dev/null; true"
READ = f"for d in {FOLDERS}; do grep -s . /$d/mark /$d/seed /$d/inner/mark /$d/inner/seed; done; true"


class Twins:
    def __init__(self, cluster, seed, old):
        rng = random.Random(seed)
        self.cluster = cluster
        self.old = old
        self.node = rng.choice(["s1", "a1"])
        self.replicas = rng.choice([1, 1, 1, 2])
        candidates = [*MOUNTS, *(NODE_MOUNTS if self.node == "s1" else [])]
        self.mounts = [mount for mount in candidates if self.replicas == 1 and rng.random() < 0.6]
        self.before = rng.choice([[], [], ["down"], ["edit", "up"], ["down", "up", "down"]])
        self.after = rng.choice([["up"], ["up", "up"], ["edit", "up"], ["down", "up"], ["up", "edit", "up"]])
        self.reference, self.upgraded = (self.create(f"{role}-{seed}") for role in ("reference", "upgraded"))

    def __repr__(self):
        return f"{self.upgraded.dir.name} on {self.node}: {self.replicas} x {self.mounts}, {self.before}, {self.after}"

    def create(self, name):
        project = Project(self.cluster, name, {}, volumes={"named": None})
        mounts = [mount.format(dir=project.dir) for mount in self.mounts]
        keys = {"volumes": mounts, "deploy": {"replicas": self.replicas}, "environment": {"EDITS": ""}}
        project.services["app"] = service(image="db:1", **keys)

        for folder in "small", "fixed", "absolute":
            project.write(f"{folder}/seed", "first")
            project.write(f"{folder}/inner/seed", "first")
        project.write("large/padding", "x" * 300_000)
        return project

    def apply(self, project, steps, binary):
        for step in steps:
            if step == "edit":
                project.services["app"]["environment"]["EDITS"] += "x"
            else:
                project(step, binary=binary)

    def in_each_pod(self, project, script):
        def settled():
            pods = self.cluster.get(f"/api/v1/namespaces/{project.dir.name}/pods")["items"]
            return len(pods) == self.replicas and [pod["metadata"]["name"] for pod in pods]

        pods = wait_until(f"{project.dir.name} has only its replicas", settled)
        command = ("--", "sh", "-c", script)
        return [self.cluster.kubectl("-n", project.dir.name, "exec", pod, *command).stdout for pod in pods]

    def start(self):
        # Release 0.3 ties a service to this machine for any folder.
        other = "a1" if self.node == "s1" else "s1"
        is_steered = self.old == os.environ["SKIFF_RELEASE_0_2"]
        self.cluster.kubectl("cordon" if is_steered else "uncordon", other)

        for project in self.reference, self.upgraded:
            project("up", binary=self.old)
            assert "db" in "".join(self.in_each_pod(project, f"{WRITE}; {READ}"))
        self.cluster.kubectl("uncordon", other)

        for project in self.reference, self.upgraded:
            self.apply(project, self.before, self.old)

    def missing_files(self):
        self.apply(self.reference, self.after, self.old)
        self.apply(self.upgraded, self.after, BINARY)

        # Other files end with the pod, which the first `up` of a new release replaces.
        targets = [mount.removesuffix(":ro").rpartition(":")[2] for mount in self.mounts]
        lasting = tuple(f"{path}/" for path in [*targets, *VOLUMES.split()])
        expected = {
            line for line in "".join(self.in_each_pod(self.reference, READ)).split() if line.startswith(lasting)
        }
        missing = {line for seen in self.in_each_pod(self.upgraded, READ) for line in expected - set(seen.splitlines())}
        self.reference("down", binary=self.old)
        self.upgraded("down")
        return sorted(missing)


def upgrade(cluster):
    run("strip", "-o", cluster.bench.dir / "new", BINARY)
    flags = ["--kubeconfig", cluster.kubeconfig, "--binary", cluster.bench.dir / "new", "--min-ready=1"]
    cluster.wait_until_upgradable()
    cluster.bench.run(BINARY, "upgrade", *flags, timeout=600)


def start_cluster(bench, old):
    run("strip", "-o", bench.dir / "old", old)
    return Cluster(bench, agents=1, binary=shutil.copy(bench.dir / "old", bench.dir / "skiff"))


@pytest.mark.parametrize("release", ["SKIFF_RELEASE_0_2", "SKIFF_RELEASE_0_3"])
def test_services_see_the_files_that_they_saw_before(bench, release):
    old = require_variable(release)
    cluster = start_cluster(bench, old)
    build(cluster, "db:1", f"VOLUME {VOLUMES}")
    projects = [Twins(cluster, seed, old) for seed in range(FIRST_SEED, LAST_SEED + 1)]

    for twins in projects:
        twins.start()
    upgrade(cluster)

    missing = {repr(twins): twins.missing_files() for twins in projects}
    assert not any(missing.values()), "\n".join(f"{case}: {files}" for case, files in missing.items() if files)


@pytest.mark.parametrize("has_init", [False, True])
def test_an_image_without_tar_keeps_the_files_under_its_volume(bench, has_init):
    old = require_variable("SKIFF_RELEASE_0_2")
    cluster = Cluster(bench, agents=0)
    build(cluster, "busybox:stable", "")
    build(
        cluster,
        "bare:1",
        "RUN cp /bin/busybox /ash; mkdir /state; chown 1000 /state; rm -r /bin\nVOLUME /state\nUSER 1000",
    )
    idle = {"image": "bare:1", "command": ["/ash", "-c", "trap exit TERM; sleep 9999 & wait"], "init": has_init}
    project = Project(cluster, "bare", {"app": idle})

    project("up", binary=old)
    project("exec", "app", "/ash", "-c", "echo precious >/state/rows")
    assert "copied /state" in project("up").stderr
    assert (
        project("exec", "app", "/ash", "-c", "read row </state/rows; echo $row >>/state/rows; echo $row").stdout
        == "precious\n"
    )


def test_an_edit_discards_no_files_of_a_container_silently(bench):
    old = require_variable("SKIFF_RELEASE_0_2")
    cluster = Cluster(bench, agents=0)
    build(cluster, "db:1", "VOLUME /db")

    def deployed(name, script="true", **keys):
        project = Project(cluster, name, {"app": service(image="db:1", **keys)}, volumes={"data": None})
        project("up", binary=old)
        project.sh("app", f"mkdir -p /db; echo precious >/db/rows; {script}")
        return project

    for name, mount in {"anonymous": "/db", "named": "data:/db"}.items():
        project = deployed(name)
        project.services["app"]["volumes"] = [mount]
        project("up")
        assert project.sh("app", "cat /db/rows") == "precious"

    project = deployed("folder")
    project.services["app"]["volumes"] = ["./db:/db"]
    assert "which the new mount would discard" in project.rejected("up")
    project("up", "--force-recreate")

    assert "sparse files" in deployed("sparse", "truncate -s 1000G /db/hole").rejected("up")

    project = deployed("replicas", deploy={"replicas": 2})
    assert "would lose /db" in project.rejected("up", "--scale", "app=0")
    assert "keeps the pods" in project("up").stderr
    project("up", "--scale", "app=0", "--force-recreate")
    wait_until("no replica is left", lambda: project.rows() == [])
    project("up")
    project("stop")
    project("up", "--scale", "app=0")
    assert cluster.get("/apis/apps/v1/namespaces/replicas/deployments/app")["spec"]["replicas"] == 0
