"""The stored data in `tests/fixtures` opens with its content, without the binary that wrote it."""

import base64
import json
import shutil
from pathlib import Path

import pytest

from harness.bench import Cluster, wait_until
from harness.compose import Project, service

FIXTURES = Path(__file__).parents[2] / "fixtures"


def restore_without_pods(cluster, file, deployment):
    # The releases name their image by a digest that this bench's image does not have, so their pods must not start.
    cluster.kubectl("cordon", "s1")
    cluster["s1"].skiff("backup", "restore", file, "--namespace=shop")
    cluster.kubectl("-n", "shop", "delete", "deployment", deployment, "--cascade=foreground")
    cluster.kubectl("uncordon", "s1")


@pytest.mark.parametrize(("pattern", "layout"), [("backup.tar.gz", 1), ("incremental/*.tar.gz", 2)], ids=["1", "2"])
def test_a_backup_of_0_5_has_its_project_with_releases_variables_and_volume(bench, pattern, layout):
    cluster = Cluster(bench, agents=0)
    server = cluster["s1"]
    [file] = shutil.copytree(FIXTURES / "0.5.0", bench.dir / "fixtures").glob(pattern)
    described = json.loads(server.skiff("backup", "verify", file, "-o", "json").stdout)
    assert described["format"] == layout and described["version"].startswith("0.5.0+")

    restore_without_pods(cluster, file, "web")

    web = service(environment={"WORD": "${WORD}"}, secrets=["key"], volumes=["data:/data"])
    shop = Project(cluster, "shop", {"web": web}, volumes={"data": {}}, secrets={"key": {"file": "key"}})
    assert {row["release"] for row in json.loads(shop("history", "-o", "json").stdout)} == {1, 2}

    shop("up")
    assert shop.sh("web", "echo $WORD $(cat /run/secrets/key) $(cat /data/rows)") == "two secret saved"


def test_a_backup_of_0_4_has_its_project_with_releases_folder_and_kept_log(bench):
    cluster = Cluster(bench, agents=0)
    server = cluster["s1"]
    file = shutil.copy(FIXTURES / "0.4.0/backup.tar.gz", bench.dir)
    described = json.loads(server.skiff("backup", "verify", file, "-o", "json").stdout)
    assert described["format"] == 3 and described["version"].startswith("0.4.0+")

    restore_without_pods(cluster, file, "db")
    assert server.sh("cd /var/lib/shop; stat -c '%u:%g %a' rows; readlink link").stdout == "70:71 640\nrows\n"
    secrets = cluster.get("/api/v1/namespaces/shop/secrets")["items"]
    values = {base64.b64decode(value) for secret in secrets for value in secret["data"].values()}
    assert values >= {b"secret", b"one", b"two"}

    db = service(env_file="db.env", secrets=["key"], volumes=["/var/lib/shop:/data"])
    shop = Project(cluster, "shop", {"db": db}, secrets={"key": {"file": "key"}})
    assert {row["release"] for row in json.loads(shop("history", "-o", "json").stdout)} == {1, 2}

    shop.write("key", "new")
    shop.write("db.env", "WORD=three")
    shop("up")
    assert shop.sh("db", "cat /data/rows") == "saved"

    # A log's age counts from its modification time, which this copy renews.
    kept = server.data_dir / "agent/kept-logs"
    shutil.copytree(FIXTURES / "0.4.0/kept", kept, copy_function=shutil.copyfile, dirs_exist_ok=True)

    # The restored namespace is younger than the log, so `skiff logs` hides it. The node itself serves it.
    query = {"namespace": "shop", "incarnation": {"revision": 0, "created": "2020-01-01T00:00:00Z"}, "query": {}}
    curl = ["curl", "-fsS", "--cacert", server.data_dir / "server/ca.crt", "--cert", bench.dir / "admin.pem"]
    url = f"https://{server.address}:6443/api/v1/nodes/s1/proxy/podLogs"
    log = bench.run(*curl, url, "-H", "Content-Type: application/json", "-d", json.dumps(query))
    assert '"name":"db-vfxlmbkxhv-f72zv"' in log.stdout and " db one\n" in log.stdout


@pytest.mark.parametrize("release", ["e895655", "41769933", "0.4.0"])
def test_a_data_directory_has_its_objects_images_and_volume(bench, release):
    """Only Skiff's own client works here: kubectl and Python reject the stored CA once it has expired."""
    server = bench.boot("s1")
    server.data_dir.mkdir()
    bench.run("tar", "-xf", FIXTURES / release / "data.tar.gz", "--numeric-owner", "-C", server.data_dir)
    server.start("server")

    def get(*arguments):
        return json.loads(server.skiff("get", *arguments, "-o", "json").stdout)

    assert wait_until("the API serves", lambda: get("configmap", "settings"))["data"] == {"color": "green"}
    assert base64.b64decode(get("secret", "password")["data"]["password"]) == b"hunter2"
    assert "deleted" not in server.skiff("get", "configmaps", "-o", "name").stdout
    assert "empty:test" in server.skiff("image", "ls").stdout

    # The fixture lacks the layer of the pod's image.
    server.skiff("image", "import", bench.image())
    [pod] = get("pods")["items"]
    rows = wait_until("the pod runs", lambda: server.skiff("exec", pod["metadata"]["name"], "--", "cat", "/data/rows"))
    assert rows.stdout == "saved\n"
