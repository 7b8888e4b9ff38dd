"""`skiff backup restore --volume` and `--namespace` on a running cluster."""

import json

import pytest

from harness.bench import BINARY, IMAGE, Cluster, service, wait_until, web_pod, workload
from harness.live_restore import FILE, reads, restore
from harness.tenants import in_namespace
from harness.tools import require_variable
from harness.volume_backups import FLAGS, fill, take
from harness.volumes import (
    FINGERPRINT,
    VOLUMES,
    claim,
    delete,
    deploy,
    directory,
    in_volume,
    listed,
    pod_with,
    rejected,
    running_on,
)

CRD = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {"name": "boats.example.com"},
    "spec": {
        "group": "example.com",
        "scope": "Namespaced",
        "names": {"kind": "Boat", "plural": "boats"},
        "versions": [
            {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
        ],
    },
}


@pytest.mark.parametrize("kind", ["incremental", pytest.param("file", marks=pytest.mark.long)])
def test_one_volume_is_replaced_and_the_old_data_is_kept(bench, kind):
    any_disk = "--eviction-hard=memory.available<1Mi"
    cluster = Cluster(bench, agents=1, server_flags=[*FLAGS, any_disk], agent_flags=[any_disk])
    s1 = cluster["s1"]
    uid = deploy(cluster, "db", "other")
    original = fill(cluster, "db")
    file = take(s1) if kind == "incremental" else take(s1, FILE, "--volumes")
    for name in "db", "other":
        in_volume(cluster, name, "echo newer >new")

    assert "goes to the trash" in restore(cluster, file, "--volume", "default/db", "--dry-run")
    assert in_volume(cluster, "db", "cat new") == "newer\n" and running_on(cluster, "db", "a1") == uid

    restore(cluster, file, "--volume", "default/db")
    assert in_volume(cluster, "db", FINGERPRINT) == original
    assert (directory(cluster, "db") / "sparse").stat().st_blocks == 0
    wait_until("a new pod runs", lambda: running_on(cluster, "db", "a1") != uid)
    assert reads(cluster, "db-0", "/other/new") == "newer\n"
    assert cluster["a1"].sh(f"cat {VOLUMES}/.trash/*/data/new").stdout == "newer\n"


@pytest.mark.long
def test_a_claim_comes_back_under_its_name_or_another_and_mistakes_change_nothing(bench):
    cluster = Cluster(bench, agents=1, server_flags=FLAGS)
    s1 = cluster["s1"]
    deploy(cluster, "db")
    in_volume(cluster, "db", "echo precious >rows; head -c 30M /dev/urandom >table")
    file = take(s1)
    s1.skiff("backup", "create", FILE, "--volumes")
    s1.skiff("backup", "create", "/var/lib/objects")

    restore(cluster, file, "--volume", "db", "--name", "copy")
    assert in_volume(cluster, "copy", "cat rows") == "precious\n"

    s1.sh(f"mkdir -p {VOLUMES}; mount -t tmpfs -o size=20M volumes {VOLUMES}")
    cluster.apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "bare"}, "spec": pod_with("db")})
    reads(cluster, "bare", "/db/rows")
    for arguments, expected in [
        ([file, "--volume", "default/typo"], "[default/db]"),
        ([file, "--namespace", "typo"], "no namespace typo"),
        ([file, "--dry-run"], "add --namespace or --volume"),
        ([file, "--volume", "db", "--name", "copy"], "that claim exists"),
        ([file, "--volume", "db", "--name", "gone/db"], "its namespace is gone"),
        ([file, "--volume", "db", "--to", "s1"], "skiff volume move"),
        ([file, "--volume", "db", "--to", "typo"], "not a ready node"),
        ([file, "--volume", "db"], "default/bare has no controller"),
        ([file, "--volume", "db", "--name", "big", "--to", "s1"], "too little space"),
        ([FILE, "--volume", "db", "--name", "big", "--to", "s1"], "node s1: "),
        (["/var/lib/objects", "--volume", "db"], "no copy of its data"),
    ]:
        assert expected in rejected(cluster, "backup", "restore", *arguments)
    assert not listed(cluster, "db", "--trash") and s1.sh(f"find {VOLUMES} -type f").stdout == ""

    # The restore that ran out of space has left a claim, on which no pod starts until it is repeated.
    cluster.apply(workload("StatefulSet", "big", pod_with("big")))
    wait_until("the pod waits", lambda: "is missing" in str(cluster.events("FailedMount")))
    s1.sh(f"mount -o remount,size=100M {VOLUMES}")
    restore(cluster, FILE, "--volume", "db", "--name", "big", "--to", "s1")
    assert reads(cluster, "big-0", "/big/rows") == "precious\n"

    cluster.kubectl("delete", "pod", "bare")
    for is_recreated in False, True:
        delete(cluster, "db")
        if is_recreated:
            cluster.apply(claim("db"))
        restore(cluster, file, "--volume", "default/db")
        deploy(cluster, "db")
        assert reads(cluster, "db-0", "/db/rows") == "precious\n"


@pytest.mark.long
def test_a_namespace_gets_back_what_it_has_lost(bench):
    cluster = Cluster(bench, agents=1, server_flags=FLAGS)

    def shop(*arguments):
        return cluster.kubectl("-n", "shop", *arguments).stdout

    def get(name, namespace="shop"):
        return json.loads(cluster.kubectl("-n", namespace, "get", name, "-o", "json").stdout)

    cluster.kubectl("create", "namespace", "shop")
    cluster.apply(CRD)
    objects = in_namespace(
        "shop",
        *map(claim, ["db", "unused"]),
        workload("StatefulSet", "db", pod_with("db")),
        workload("Deployment", "web", web_pod()),
        service("web", "10.43.0.80", type="NodePort"),
        {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "bare"}, "spec": web_pod()},
        {"apiVersion": "example.com/v1", "kind": "Boat", "metadata": {"name": "boat"}},
    )
    wait_until("the objects are accepted", lambda: cluster.apply(*objects) or True)
    shop("create", "secret", "generic", "password", "--from-literal=key=value")
    owner = {"apiVersion": "example.com/v1", "kind": "Boat", "name": "boat", "uid": get("boat/boat")["metadata"]["uid"]}
    shop("patch", "secret", "password", "-p", json.dumps({"metadata": {"ownerReferences": [owner]}}))
    shop("patch", "sa", "default", "-p", '{"imagePullSecrets": [{"name": "password"}]}')
    shop("create", "rolebinding", "view", "--clusterrole=view", "--serviceaccount=shop:default")
    shop("create", "job", "migrate", "--image", IMAGE, "--", "true")
    shop("create", "job", "running", "--image", IMAGE, "--", "sh", "-c", "trap exit TERM; sleep 999 & wait")
    shop("wait", "--for=condition=Complete", "job/migrate", "--timeout=90s")
    shop("create", "quota", "limits", "--hard=pods=20,services=5")
    wait_until("it writes", lambda: shop("exec", "db-0", "--", "sh", "-c", "echo precious | tee /db/rows"))
    spec = get("service/web")["spec"]
    file = take(cluster["s1"])

    shop("delete", "secret", "password")
    shop("scale", "deployment/web", "--replicas=2")
    shop("exec", "db-0", "--", "sh", "-c", "echo newer >/db/rows")
    output = restore(cluster, file, "--namespace", "shop")
    assert output.count("create") == 1 and "keep the data of shop/db" in output
    assert get("deployment/web")["spec"]["replicas"] == 2 and reads(cluster, "db-0", "/db/rows", "shop") == "newer\n"

    cluster.kubectl("delete", "namespace", "shop")
    assert "create the Namespace shop" in restore(cluster, file, "--namespace", "shop", "--dry-run")
    assert cluster.kubectl("get", "namespace", "shop", check=False).returncode == 1

    for name, flags in ("staging", ["--name", "staging"]), ("shop", []):
        print(restore(cluster, file, "--namespace", "shop", *flags))
        assert reads(cluster, "db-0", "/db/rows", name) == "precious\n"
        cluster.kubectl("-n", name, "rollout", "status", "deployment/web")
        cluster.kubectl("-n", name, "wait", "--for=condition=Ready", "pod/bare", "--timeout=90s")

        secret = get("secret/password", name)
        assert secret["data"] == {"key": "dmFsdWU="}
        assert secret["metadata"]["ownerReferences"][0]["uid"] == get("boat/boat", name)["metadata"]["uid"]
        assert get("sa/default", name)["imagePullSecrets"] == [{"name": "password"}]
        assert get("rolebinding/view", name)["subjects"][0]["namespace"] == name
        assert [job["metadata"]["name"] for job in get("jobs", name)["items"]] == ["running"]
        assert get("pvc/unused", name)["status"]["phase"] == "Pending"
        assert "create" not in restore(cluster, file, "--namespace", "shop", *flags)
    assert get("service/web")["spec"] == spec


@pytest.mark.long
def test_a_retained_volume_is_bound_again_and_a_claim_without_a_copy_waits(bench):
    cluster = Cluster(bench, agents=1, server_flags=FLAGS)
    deploy(cluster, "db", "kept")
    in_volume(cluster, "db", "echo precious >rows")
    with_data = take(cluster["s1"])
    cluster["s1"].skiff("backup", "create", FILE)

    in_volume(cluster, "kept", "echo newer >rows")
    retain = '{"spec": {"persistentVolumeReclaimPolicy": "Retain"}}'
    cluster.kubectl("patch", "pv", listed(cluster, "kept")[0]["volume"], "-p", retain)
    cluster.kubectl("delete", "statefulset/db", "pvc/db", "pvc/kept")

    assert "no data for default/db" in rejected(cluster, "backup", "restore", FILE, "--namespace", "default")
    assert listed(cluster, "db")[0]["status"] == "Pending"
    restore(cluster, with_data, "--volume", "default/db")
    assert reads(cluster, "db-0", "/db/rows") + reads(cluster, "db-0", "/kept/rows") == "precious\nnewer\n"


@pytest.mark.long
@pytest.mark.parametrize("is_deleted", [False, True])
def test_the_volumes_of_a_lost_node_go_to_another(bench, is_deleted):
    cluster = Cluster(bench, agents=1, server_flags=["--backup-incremental"])
    a1 = cluster["a1"]
    deploy(cluster, "db", "wal")
    in_volume(cluster, "db", "echo precious >rows")
    old = directory(cluster, "db")
    file = take(cluster["s1"])

    cluster.suspect_quickly(a1)
    a1.power_off()
    if is_deleted:
        cluster.kubectl("delete", "node", "a1")
    command = [file, "--namespace", "default"]
    wait_until("it asks for a node", lambda: "with --to" in rejected(cluster, "backup", "restore", *command), 120)
    restore(cluster, *command, "--to", "s1")
    running_on(cluster, "db", "s1")
    assert reads(cluster, "db-0", "/db/rows") == "precious\n"

    if not is_deleted:
        a1.boot().start()
        cluster.wait_for_agent(a1)
        assert (old / "rows").exists() and not a1.web_servers()


@pytest.mark.long
def test_files_pass_between_this_release_and_the_last(bench):
    released = require_variable("SKIFF_RELEASE_0_2")
    cluster = Cluster(bench, agents=1, binary=released)
    s1 = cluster["s1"]
    deploy(cluster, "db")
    cluster.kubectl("exec", "db-0", "--", "sh", "-c", "mkdir /db/dir; echo precious >/db/dir/a; ln -s dir/a /db/rows")
    s1.run(released, "backup", "create", FILE, "--volumes")

    s1.stop()
    s1.start(*s1.arguments, *FLAGS, binary=BINARY)
    cluster.wait_for_agent(cluster["a1"])
    assert "a1 runs an older release" in rejected(cluster, "backup", "create")
    cluster["a1"].restart(binary=BINARY)
    cluster.wait_for_agent(cluster["a1"])
    restore(cluster, FILE, "--volume", "db", "--name", "old")
    assert in_volume(cluster, "old", "cat rows") == "precious\n"

    fill(cluster, "db")
    s1.skiff("backup", "create", FILE, "--volumes", "--force")
    s1.run(released, "backup", "restore", FILE, "--volumes-only", "--node", "a1", "--data-dir", "/var/lib/out")
    assert s1.sh("cat /var/lib/out/agent/volumes/pvc-*/rows").stdout == "precious\n"
    assert "has format 2" in s1.run(released, "backup", "verify", take(s1), check=False).stderr
