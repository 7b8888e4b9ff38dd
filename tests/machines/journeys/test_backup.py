"""A backup brings a lost server back on a new machine, with its objects and the data of its volume and its folder."""

import json

from harness.backups import create_counter, replace, revision, use_server
from harness.bench import Cluster, wait_until, web_pod, workload
from harness.folder_database import FOLDER, deploy_database, wait_for_rows
from harness.workstation import Laptop

RANGES = ["--cluster-cidr", "10.52.0.0/16"]


def take_backup(server, backup, key):
    recipient = server.skiff("backup", "keygen", key).stdout.strip()
    server.skiff("backup", "create", backup, "--images", "--volumes", "--recipient", recipient)
    assert backup.stat().st_mode & 0o777 == 0o600

    described = json.loads(server.skiff("backup", "verify", backup, "-i", key, "-o", "json").stdout)
    assert [(volume["claim"], volume["copy"]) for volume in described["volumes"]] == [("default/data", "consistent")]

    # Neither the file nor a running server is overwritten by mistake.
    assert "exists" in server.skiff("backup", "create", backup, check=False).stderr
    assert "stop the server" in server.skiff("backup", "restore", backup, "-i", key, check=False).stderr


def test_a_backup_is_restored_on_a_new_machine(bench):
    cluster = Cluster(bench, agents=1, server_flags=[*RANGES, "--backup-interval=0"])
    server, agent = cluster.machines
    cluster.kubectl("create", "secret", "generic", "precious", "--from-literal=key=value")
    cluster.apply(workload("Deployment", "web", web_pod(nodeName="a1")))
    volume = create_counter(cluster, "data", "s1")
    project = deploy_database(cluster, "s1")
    cluster.wait_for_pods(1, "web")
    post = (server.data_dir / volume / "post").read_text()
    processes = cluster.web_servers()

    backup = bench.dir / "backup"
    key = bench.dir / "key"
    take_backup(server, backup, key)
    cluster.kubectl("create", "configmap", "later")
    last_revision = revision(cluster)
    server.power_off()

    # The volume is back as of one moment, with its owners.
    new = replace(cluster, server)
    restored = new.skiff("backup", "restore", backup, "-i", key).stdout
    data = new.data_dir / volume
    assert "volume of default/data on node s1: restored" in restored
    assert f"folder {FOLDER}: restored" in restored
    assert int((data / "a").read_text()) - int((data / "z").read_text()) in (0, 1)
    assert ((data / "post").stat().st_uid, (data / "post").stat().st_gid) == (33, 34)

    # The server starts only with the flags that the restore printed.
    assert "skiff install server --cluster-cidr '10.52.0.0/16'\n" in restored
    assert "has --cluster-cidr 10.52.0.0/16" in new.skiff("server", check=False).stderr
    new.start("server", *RANGES)
    use_server(cluster, new)
    agent.stop()
    agent.start("agent", "--server", new.address)
    cluster.wait_for_agent(agent)

    # The objects are those of the backup, and the agent's pod never stopped.
    wait_until(
        "the pod has its data", lambda: cluster.kubectl("exec", "data-0", "--", "cat", "/data/post").stdout == post
    )
    project.machine = new
    wait_for_rows(project, "precious")
    assert cluster.get("/api/v1/namespaces/default/secrets/precious")["data"] == {"key": "dmFsdWU="}
    assert "NotFound" in cluster.kubectl("get", "configmap", "later", check=False).stderr
    cluster.wait_for_pods(1, "web")
    assert cluster.web_servers() == processes

    # A client that watched the lost server has to list again, or it would keep objects that are gone.
    assert revision(cluster) > last_revision
    watch = f"/api/v1/configmaps?watch=true&timeoutSeconds=5&resourceVersion={last_revision}"
    watched = cluster.kubectl("get", "--raw", watch, check=False)
    assert "too old" in watched.stdout + watched.stderr


def test_a_laptop_restores_a_volume_from_the_backup_on_a_server(bench):
    cluster = Cluster(bench, agents=0, server_flags=["--backup-incremental"])
    laptop = Laptop(bench).log_in(cluster)
    post = cluster["s1"].data_dir / create_counter(cluster, "data", "s1") / "post"
    saved = post.read_text()
    for name in ("kept", "deleted"):
        cluster.kubectl("create", "configmap", name)

    # A missing name does not stand for all objects.
    assert "nothing was deleted" in laptop.skiff("delete", "configmap", "", check=False).stderr
    laptop.skiff("delete", "configmap", "deleted")

    path = laptop.skiff("backup", "create").stdout.split()[1]
    assert path in laptop.skiff("backup", "list").stdout
    assert "no server has it" in laptop.skiff("backup", "verify", f"{path}.old", check=False).stderr

    # The client reads the snapshot as the store itself does.
    described = json.loads(laptop.skiff("backup", "verify", path, "-o", "json").stdout)
    cluster["s1"].sh(f"tar -xzOf {path} --wildcards 'store.snapshot*' >{bench.dir}/store.snapshot")
    store = cluster["s1"].skiff("store", "snapshot", "status", bench.dir / "store.snapshot").stdout
    assert f"revision   {described['revision']} " in store and f"keys       {described['keys']}\n" in store

    post.write_text("spoiled")
    laptop.skiff("delete", "configmap", "kept")
    assert "needs Linux" in laptop.skiff("backup", "restore", path, check=False).stderr
    laptop.skiff("backup", "restore", path, "--volume", "default/data")
    laptop.skiff("backup", "restore", path, "--namespace", "default")

    assert (post.read_text(), post.stat().st_uid) == (saved, 33)
    names = laptop.skiff("get", "configmaps", "-o", "name").stdout.split()
    assert "configmap/kept" in names and "configmap/deleted" not in names
