"""`skiff volume` and `skiff drain`: local-path volumes move between nodes, and deleted ones come back."""

import json

import pytest

from harness.bench import (
    BINARY,
    GATEWAY,
    Cluster,
    listens,
    service,
    unprobed_pod,
    wait_until,
    web_pod,
    workload,
)
from harness.volumes import (
    FINGERPRINT,
    VOLUMES,
    claim,
    delete,
    deploy,
    in_volume,
    listed,
    pod_with,
    rejected,
    running_on,
)

SERVICE_IP = "10.43.0.80"


@pytest.fixture(scope="module")
def machines(module_bench):
    cluster = Cluster(module_bench, agents=1)
    for machine in cluster.machines:
        machine.sh(f"mkdir -p {VOLUMES}; mount -t tmpfs -o size=100M volumes {VOLUMES}")
    return cluster


@pytest.fixture
def cluster(machines):
    yield machines
    machines.kubectl("delete", "statefulsets,deployments,daemonsets,pods,pdb,pvc", "--all")
    machines.kubectl("uncordon", "a1")
    wait_until("the volumes are deleted", lambda: not machines.get("/api/v1/persistentvolumes")["items"])
    for machine in machines.machines:
        machine.sh(f"rm -f {VOLUMES}/.filler; rm -rf {VOLUMES}/.trash/*/data/*")


def test_the_volumes_of_a_pod_move_together_and_back(cluster):
    s1 = cluster["s1"]
    uid = deploy(cluster, "db", "wal")
    in_volume(cluster, "wal", "echo entry >log")
    in_volume(
        cluster,
        "db",
        """head -c 3M /dev/urandom >table; ln table link; ln -s /etc/passwd outside; mkfifo pipe; mknod null c 1 3
        truncate -s 150M sparse; mkdir -m 2750 'a dir'; chown 70:71 table; chmod 4711 table; touch -d 2001-02-03 .""",
    )
    original = in_volume(cluster, "db", FINGERPRINT)

    plan = s1.skiff("volume", "move", "db", "--to", "s1", "--dry-run").stdout
    assert "move default/db, default/wal from a1 to s1: 3.00 MiB" in plan
    assert running_on(cluster, "db", "a1") == uid

    for source, target in ("a1", "s1"), ("s1", "a1"):
        s1.skiff("volume", "move", "default/db", "--to", target)
        running_on(cluster, "db", target)
        assert in_volume(cluster, "db", FINGERPRINT) == original
        assert cluster.kubectl("exec", "db-0", "--", "cat", "/wal/log").stdout == "entry\n"
        assert cluster[source].sh(f"ls {VOLUMES}").stdout == ""

    assert "already" in s1.skiff("volume", "move", "db", "--to", "a1").stdout
    assert [(row["node"], row["reason"]) for row in listed(cluster, "db", "--trash")] == [
        ("a1", "moved"),
        ("s1", "moved"),
    ]
    (row,) = listed(cluster, "db")
    assert (row["usedBytes"] >> 20, row["lastBackup"], row["status"]) == (3, None, "Bound")

    patch = json.dumps({"spec": {"csi": {"volumeAttributes": {"node": "s1"}}}})
    assert "immutable" in cluster.kubectl("patch", "pv", row["volume"], "-p", patch, check=False).stderr


def test_a_move_that_cannot_work_stops_nothing(cluster):
    uids = {
        "big": deploy(cluster, "big"),
        "selected": deploy(cluster, "selected", nodeSelector={"kubernetes.io/hostname": "a1"}),
        "pinned": deploy(cluster, "pinned", nodeName="a1"),
        "guarded": deploy(cluster, "guarded"),
    }
    metadata = {"name": "bare", "labels": {"app": "bare"}}
    cluster.apply(claim("bare"), {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": pod_with("bare")})
    uids["bare"] = running_on(cluster, "bare", "a1")
    cluster.kubectl("create", "pdb", "guarded", "--selector", "app=guarded", "--min-available", "1")
    in_volume(cluster, "big", "fallocate -l 30M table")
    cluster["s1"].sh(f"fallocate -l 70M {VOLUMES}/.filler")

    reasons = {
        "big": "too little space",
        "selected": "could not run there",
        "pinned": "sets nodeName",
        "guarded": "disruption budget",
        "bare": "has no controller",
        "absent": "there is no claim default/absent",
    }
    for name, reason in reasons.items():
        assert reason in rejected(cluster, "volume", "move", name, "--to", "s1")
    assert "there is no node" in rejected(cluster, "volume", "move", "big", "--to", "s9")
    assert {name: running_on(cluster, name, "a1") for name in uids} == uids
    in_volume(cluster, "big", "rm table")


@pytest.mark.parametrize("ending", ["cancel", "full disk"])
def test_a_move_is_rolled_back_after_its_pod_has_stopped(cluster, ending):
    s1 = cluster["s1"]
    pod = pod_with("slow", terminationGracePeriodSeconds=300)
    hook = ["sh", "-c", "until [ -e /slow/go ]; do sleep 0.1; done"]
    pod["containers"][0]["lifecycle"] = {"preStop": {"exec": {"command": hook}}}
    cluster.apply(claim("slow"), workload("Deployment", "slow", pod))
    uid = running_on(cluster, "slow", "a1")

    client = s1.spawn(BINARY, "volume", "move", "slow", "--to", "s1")
    wait_until("the pod is evicted", lambda: len(cluster.pods("slow")) == 2)
    if ending == "cancel":
        assert "stays on node a1" in s1.skiff("volume", "move", "slow", "--cancel").stdout
    else:
        s1.sh(f"fallocate -l 85M {VOLUMES}/.filler")
    in_volume(cluster, "slow", "head -c 20M /dev/urandom >late; touch go")

    assert client.wait(120) == 1
    reason = {"cancel": "the move was cancelled", "full disk": "its disk is almost full"}[ending]
    assert any("with all its data" in line and reason in line for line in s1.log().splitlines())
    assert running_on(cluster, "slow", "a1") != uid
    assert in_volume(cluster, "slow", "ls; rm late").split() == ["go", "late"]
    wait_until("the partial copy is removed", lambda: not s1.sh(f"ls {VOLUMES}; ls {VOLUMES}/.incoming").stdout)


def test_drain_empties_a_node(cluster):
    s1 = cluster["s1"]
    pod = pod_with("files")
    pod["volumes"].append({"name": "cache", "ephemeral": {"volumeClaimTemplate": {"spec": claim("cache")["spec"]}}})
    cluster.apply(claim("files"), workload("Deployment", "files", pod))
    running_on(cluster, "files", "a1")
    in_volume(cluster, "files", "echo kept >file")
    cluster.apply(workload("Deployment", "web", web_pod(prefer="a1")), workload("DaemonSet", "logs", web_pod()))
    uid = running_on(cluster, "web", "a1")

    assert "--delete-emptydir-data" in rejected(cluster, "drain", "a1", "--move-volumes")
    assert "--move-volumes" in rejected(cluster, "drain", "a1", "--delete-emptydir-data")
    drain = ["drain", "a1", "--move-volumes", "--delete-emptydir-data"]
    plan = s1.skiff(*drain, "--dry-run").stdout
    assert "move default/files from a1 to s1" in plan and "evict the pod default/web-" in plan
    assert running_on(cluster, "web", "a1") == uid
    assert "unschedulable" not in cluster.get("/api/v1/nodes/a1")["spec"]

    for _ in range(2):
        assert "node a1 is drained" in s1.skiff(*drain).stdout
    running_on(cluster, "files", "s1")
    assert in_volume(cluster, "files", "cat file") == "kept\n"

    # A drain does not wait for the objects of pods that have exited.
    wait_until(
        "the exited pods are gone",
        lambda: all(pod["status"]["phase"] not in ("Succeeded", "Failed") for pod in cluster.pods().values()),
    )
    left = [pod for pod in cluster.pods().values() if pod["spec"].get("nodeName") == "a1"]
    assert [pod["metadata"]["labels"]["app"] for pod in left] == ["logs"]


def test_a_deleted_claim_comes_back(cluster):
    s1 = cluster["s1"]
    deploy(cluster, "photos")
    in_volume(cluster, "photos", "echo precious >file")
    delete(cluster, "photos")

    # The workload is applied again before anyone notices, and gets an empty volume.
    deploy(cluster, "photos")
    assert "the claim default/photos exists" in rejected(cluster, "volume", "undelete", "photos")
    delete(cluster, "photos")
    assert "choose one with --id" in rejected(cluster, "volume", "undelete", "photos")

    s1.skiff("volume", "undelete", "photos", "--id", listed(cluster, "photos", "--trash")[0]["id"])
    deploy(cluster, "photos")
    assert cluster.kubectl("exec", "photos-0", "--", "cat", "/photos/file").stdout == "precious\n"

    s1.skiff("volume", "undelete", "photos", "--name", "other")
    assert in_volume(cluster, "other", "ls") == ""
    assert "no such copy" in rejected(cluster, "volume", "undelete", "photos")


def test_the_trash_gives_way_oldest_first_and_expires(cluster):
    a1 = cluster["a1"]
    for name in "older", "newer":
        deploy(cluster, name)
        in_volume(cluster, name, "fallocate -l 20M file")
        delete(cluster, name)

    a1.sh(f"fallocate -l 52M {VOLUMES}/.filler")
    wait_until("the older data is deleted", lambda: not listed(cluster, "older", "--trash"))
    assert listed(cluster, "newer", "--trash")

    arguments = a1.arguments
    a1.stop()
    a1.start(*arguments, "--volume-trash-retention", "1s")
    wait_until("the rest expires", lambda: not a1.sh(f"ls {VOLUMES}/.trash").stdout)
    a1.stop()
    a1.start(*arguments)
    cluster.wait_for_agent(a1)


@pytest.mark.long
def test_a_volume_stays_if_its_pod_could_not_start_again(cluster):
    s1 = cluster["s1"]
    # Nothing serves this registry, so only a1 has the image once the cluster has dropped it.
    image = f"{GATEWAY}:5000/rare:1"
    s1.skiff("image", "import", cluster.bench.image(image, Cmd=["rare"]))
    cluster.kubectl("create", "secret", "generic", "login", "--from-literal=password=1")
    pod = pod_with("db")
    reference = {"secretKeyRef": {"name": "login", "key": "password"}}
    pod["containers"][0].update(image=image, env=[{"name": "PASSWORD", "valueFrom": reference}])
    cluster.apply(claim("db"), workload("StatefulSet", "db", pod))
    uid = running_on(cluster, "db", "a1")

    s1.skiff("image", "rm", image)
    assert "node s1 cannot get its image" in rejected(cluster, "volume", "move", "db", "--to", "s1")
    wait_until("the pod that pulled is gone", lambda: list(cluster.pods()) == ["db-0"])

    cluster.patch("/api/v1/namespaces/default/secrets/login", {"data": {"password": None}})
    for command in ("volume", "move", "db", "--to", "s1"), ("drain", "a1", "--move-volumes"):
        assert "the key password of the Secret login" in rejected(cluster, *command, "--dry-run")
    assert "the Secret login" in s1.skiff("drill", "node", "a1", "--dry-run").stdout
    assert running_on(cluster, "db", "a1") == uid


@pytest.mark.long
def test_a_move_needs_admission_and_ends_when_the_pod_listens(cluster):
    pod = {**unprobed_pod(4, prefer="a1"), "volumes": []}
    pod["containers"][0]["resources"] = {"limits": {"memory": "100Mi"}}
    worker = {**pod, "volumes": [{"name": "scratch", "emptyDir": {}}]}
    cluster.apply(
        workload("StatefulSet", "db", pod, volumeClaimTemplates=[claim("scratch")]), service("db", SERVICE_IP)
    )
    cluster.apply(workload("Deployment", "worker", worker, strategy={"type": "Recreate"}))
    uid = running_on(cluster, "worker", "a1")
    wait_until("the database listens", lambda: listens(cluster.pods("db")["db-0"]))

    cluster["s1"].skiff("volume", "move", "scratch-db-0", "--to", "s1")
    assert listens(cluster.pods("db")["db-0"])

    limits = {"limits": [{"type": "Container", "max": {"memory": "50Mi"}}]}
    cluster.apply({"apiVersion": "v1", "kind": "LimitRange", "metadata": {"name": "small"}, "spec": limits})
    assert "maximum memory" in rejected(cluster, "volume", "move", "scratch-db-0", "--to", "a1", "--dry-run")
    assert "maximum memory" in rejected(cluster, "drain", "a1", "--delete-emptydir-data")
    assert running_on(cluster, "worker", "a1") == uid

    cluster.kubectl("delete", "limitrange/small", "service/db")
    cluster["s1"].skiff("drain", "a1", "--delete-emptydir-data")
    running_on(cluster, "worker", "s1")
