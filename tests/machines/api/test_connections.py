"""Commands reach a cluster past a dead server and through a proxy, and upload only what it lacks and they may."""

import contextlib
import gzip
import hashlib
import json
import random
import select
import socket
import socketserver
import subprocess
import tarfile
import threading

import pytest

from harness.bench import BINARY, IMAGE, KUBECTL, Cluster, network_of, run, wait_until, write_image
from harness.tools import require_variable
from harness.workstation import boot_hosts

LAYER_BYTES = 1 << 20


@pytest.fixture(scope="module")
def cluster(module_bench):
    cluster = Cluster(module_bench, servers=3, agents=0)
    cluster.kubectl("create", "namespace", "shop")
    cluster.pusher = module_bench.dir / "pusher"
    skiff(cluster, "kubeconfig", "create", "ci", "-nshop", "--clusterrole=skiff:image-pusher", "--file", cluster.pusher)
    return cluster


def skiff(cluster, *arguments, kubeconfig=None, variables=(), **options):
    """Runs a command on a machine without a cache or a writable home."""
    variables = ["HOME=/dev/null", f"KUBECONFIG={kubeconfig or cluster.kubeconfig}", *variables]
    return cluster.bench.run("env", "-i", *variables, BINARY, *arguments, **options)


def archive(directory, name, seed):
    path = directory / "image.tar"
    write_image(path, name, random.Random(seed).randbytes(LAYER_BYTES))
    return path


def manifests(cluster, **options):
    listed = json.loads(skiff(cluster, "image", "ls", "-ojson", **options).stdout)
    return {image["name"]: image["manifest"] for image in listed}


@contextlib.contextmanager
def no_direct_route(bench):
    """Only the marked connections of Tunnel reach the API."""
    rule = "tcp dport 6443 tcp flags == syn meta mark != 1 reject with tcp reset"
    bench.run("nft", f"table inet office {{ chain out {{ type filter hook output priority 0; {rule}; }}; }}")
    try:
        yield
    finally:
        bench.run("nft", "delete table inet office")


class Tunnel(socketserver.BaseRequestHandler):
    def handle(self):
        host, port = self.request.recv(4096).split()[1].decode().split(":")
        with contextlib.suppress(OSError), socket.socket() as target:
            target.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, 1)
            target.connect((host, int(port)))
            self.request.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
            other = {self.request: target, target: self.request}

            while data := (source := select.select(list(other), [], [])[0][0]).recv(65536):
                self.server.bytes += len(data)
                if self.server.bytes > self.server.break_after:
                    self.server.break_after = float("inf")
                    return
                other[source].sendall(data)


def layers_sent(cluster, path, break_after=float("inf"), **options):
    """Imports an archive through a proxy, which counts the bytes, and may break one connection."""
    with network_of(cluster.bench.pid), socketserver.ThreadingTCPServer(("127.0.0.1", 0), Tunnel) as proxy:
        proxy.bytes = 0
        proxy.break_after = break_after
        threading.Thread(target=proxy.serve_forever, args=(0.02,)).start()
        try:
            variables = [f"HTTPS_PROXY=127.0.0.1:{proxy.server_address[1]}"]
            with no_direct_route(cluster.bench):
                skiff(cluster, "image", "import", path, variables=variables, **options)
        finally:
            proxy.shutdown()

    return proxy.bytes // LAYER_BYTES


def test_an_import_sends_only_layers_that_the_user_cannot_read_there(cluster, tmp_path):
    assert layers_sent(cluster, archive(tmp_path, "first:1", 1), break_after=LAYER_BYTES // 4) == 1
    for name in "first:1", "localhost:5000/odd._name:1":
        assert layers_sent(cluster, archive(tmp_path, name, 1)) == 0
    assert layers_sent(cluster, archive(tmp_path, "skiff.local/shop/copy:1", 1), kubeconfig=cluster.pusher) == 1

    path = archive(tmp_path, "localhost:5000/compressed:1", 2)
    path.write_bytes(gzip.compress(path.read_bytes()))
    assert layers_sent(cluster, path) == 1


def test_an_import_reports_an_image_that_nodes_cannot_run(cluster, tmp_path):
    path = archive(tmp_path, "skiff.local/shop/odd:1", 4)
    intact = path.read_bytes()

    path.write_bytes(intact[:9000] + b"flip" + intact[9004:])
    assert "a layer is damaged" in skiff(cluster, "image", "import", path, check=False).stderr
    assert "skiff.local/shop/odd:1" not in manifests(cluster)

    foreign = intact.replace(b'"amd64"', b'"s390x"').replace(b'"arm64"', b'"s390x"')
    for kubeconfig in cluster.kubeconfig, cluster.pusher:
        for content in intact, foreign:
            path.write_bytes(content)
            warnings = skiff(cluster, "image", "import", "-q", path, kubeconfig=kubeconfig).stderr
            assert "--platform linux/" in warnings if content is foreign else warnings == ""


def test_an_index_is_imported_with_the_platforms_that_the_archive_has(cluster, tmp_path):
    layout = tmp_path / "layout"
    (layout / "blobs/sha256").mkdir(parents=True)

    def blob(kind, **fields):
        media = {"mediaType": f"application/vnd.oci.image.{kind}.v1+json"}
        text = json.dumps({"schemaVersion": 2, **media, **fields}).encode()
        digest = hashlib.sha256(text).hexdigest()
        (layout / "blobs/sha256" / digest).write_bytes(text)
        return {**media, "digest": f"sha256:{digest}", "size": len(text)}

    platforms = [{"os": "linux", "architecture": name} for name in ("s390x", "amd64", "arm64")]
    images = [blob("manifest", config=blob("config", **one), layers=[]) | {"platform": one} for one in platforms]
    (layout / "blobs" / images[0]["digest"].replace(":", "/")).unlink()
    index = blob("index", manifests=images) | {"annotations": {"io.containerd.image.name": "skiff.local/part:1"}}
    (layout / "index.json").write_text(json.dumps({"manifests": [index]}))
    with tarfile.open(tmp_path / "part.tar", "w") as tar:
        tar.add(layout, ".")

    assert skiff(cluster, "image", "import", "-q", tmp_path / "part.tar").stderr == ""
    assert "skiff.local/part:1" in manifests(cluster)


def test_a_killed_import_leaves_no_files(cluster, tmp_path):
    content = archive(tmp_path, "killed:1", 5).read_bytes()
    command = [BINARY, "image", "import", "/dev/stdin", f"--kubeconfig={cluster.kubeconfig}"]

    with (
        network_of(cluster.bench.pid),
        subprocess.Popen(command, stdin=subprocess.PIPE, env={"TMPDIR": tmp_path}) as importer,
    ):
        importer.stdin.write(content[: LAYER_BYTES // 2])
        importer.stdin.flush()
        wait_until("it has unpacked a part", lambda: list(tmp_path.glob("skiff-image-*/*")))
        importer.kill()

    wait_until("the part is gone", lambda: not list(tmp_path.glob("skiff-image-*")))


def test_an_expired_certificate_is_named(cluster, tmp_path):
    key = tmp_path / "key"
    request = run("openssl", "req", "-new", "-newkey", "ed25519", "-nodes", "-keyout", key, "-subj", "/CN=old").stdout
    run("openssl", "x509", "-req", "-key", key, "-days", "0", "-out", tmp_path / "crt", input=request)
    config = json.loads(cluster.kubeconfig.read_text())
    config["users"][0]["user"] = {"client-certificate": "crt", "client-key": "key"}
    (tmp_path / "config").write_text(json.dumps(config))

    def error():
        return skiff(cluster, "image", "ls", kubeconfig=tmp_path / "config", check=False).stderr

    wait_until("the client names the cause", lambda: "certificate expired" in error(), pause=0.5)


def test_a_pusher_has_only_the_images_of_its_namespace(cluster, tmp_path):
    def denial(*arguments):
        return skiff(cluster, "image", *arguments, kubeconfig=cluster.pusher, check=False).stderr

    own = archive(tmp_path, f"{cluster['s2'].address}:6443/shop/web:1", 3)
    skiff(cluster, "image", "import", own, kubeconfig=cluster.pusher)
    listed = manifests(cluster, kubeconfig=cluster.pusher)
    assert "skiff.local/shop/web:1" in listed and all(name.startswith("skiff.local/shop/") for name in listed)

    # `push` prefers an image of the host's own builds.
    push = ["push", f"--data-dir={tmp_path}/builds"]
    for name in IMAGE, "skiff.local/bank/web:1":
        assert "skiff:image-pusher" in denial("import", archive(tmp_path, name, 3))
        assert "skiff:image-pusher" in denial("rm", name)
        assert "skiff:image-puller" in denial(*push, name, f"{cluster['s2'].address}:6443/shop/out:1")
    assert "ClusterRoleBinding" in denial("pull", f"{cluster['s2'].address}:6443/shop/web:1")

    # A digest alone grants no access.
    foreign = next(manifest for name, manifest in manifests(cluster).items() if name.endswith(IMAGE))
    request = json.dumps([{"reference": "skiff.local/shop/web:2", "manifest": foreign}])
    publish = ["create", "--as=ci", "--raw=/skiff/admin/images/publish", "-f-"]
    assert "lacks a part" in cluster.kubectl(*publish, input=request, check=False).stderr

    skiff(cluster, "image", "rm", "skiff.local/shop/web:1", kubeconfig=cluster.pusher)


def test_a_proxy_that_does_not_reach_the_cluster_is_bypassed(cluster):
    first = cluster["s1"]
    with network_of(cluster.bench.pid), socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        proxy = f"https_proxy=http://me:secret@127.0.0.1:{closed.getsockname()[1]}"

        with no_direct_route(cluster.bench):
            error = skiff(cluster, "get", "nodes", variables=[proxy], check=False).stderr
            exempt = skiff(cluster, "get", "nodes", variables=[proxy, f"NO_PROXY={first.address}/24"], check=False)
        assert "HTTPS_PROXY" in error and "secret" not in error
        assert "refused" in exempt.stderr and "proxy" not in exempt.stderr

        skiff(cluster, "get", "nodes", variables=[proxy])
        closed.listen()
        skiff(cluster, "get", "nodes", variables=[proxy])
        first.run("env", proxy, BINARY, "get", "nodes")


def test_a_token_is_enough_to_pull_for_the_cluster(cluster, tmp_path):
    """The cluster's own registry stands in for another one."""
    first = cluster["s1"]
    host = f"{first.address}:6443"
    for server in cluster.servers:
        server.run("install", "-D", "/var/lib/skiff/server/ca.crt", f"/var/lib/skiff/registries/{host}/ca.crt")
    skiff(cluster, "image", "import", archive(tmp_path, "skiff.local/source:1", 4))

    cluster.kubectl("create", "serviceaccount", "ci")
    cluster.kubectl(
        "create", "clusterrolebinding", "ci", "--clusterrole=skiff:image-pusher", "--serviceaccount=default:ci"
    )
    token = cluster.kubectl("create", "token", "ci").stdout.strip()
    config = json.loads(cluster.kubeconfig.read_text())
    config["users"][0]["user"] = {"token": token}
    (tmp_path / "token").write_text(json.dumps(config))
    (tmp_path / "docker").write_text(json.dumps({"auths": {host: {"username": "any", "password": token}}}))

    def pull(name, **options):
        arguments = ["image", "pull", f"{host}/{name}", "--docker-config", tmp_path / "docker"]
        return skiff(cluster, *arguments, kubeconfig=tmp_path / "token", **options)

    assert wait_until("the binding applies", lambda: pull("source:1")).stdout.startswith(f"pulled {host}/source:1 ")
    assert "no such tag" in pull("source:2", check=False).stderr


def test_a_name_that_the_certificate_lacks_is_explained(cluster, tmp_path):
    config = json.loads(cluster.kubeconfig.read_text())
    config["clusters"][0]["cluster"] |= {"tls-server-name": "api.example", "extensions": []}
    (tmp_path / "config").write_text(json.dumps(config))

    assert "--tls-san api.example" in skiff(cluster, "get", "ns", kubeconfig=tmp_path / "config", check=False).stderr


def test_a_kubeconfig_outlives_its_server_without_a_cache(cluster, tmp_path):
    first = cluster["s1"]
    source = first.data_dir / "server/admin.kubeconfig"
    wait_until("the file lists the last server", lambda: cluster["s3"].address in source.read_text())
    admin = tmp_path / "admin"
    admin.write_text(source.read_text())
    server = f"--server=https://{first.address}:6443"
    cluster.bench.run(KUBECTL, "--kubeconfig", admin, "config", "set-cluster", "skiff", server)

    def check():
        for kubeconfig in admin, cluster.pusher:
            wait_until(
                "the others have a leader", lambda file=kubeconfig: skiff(cluster, "image", "ls", kubeconfig=file)
            )

    for fault in first.paused, first.partitioned:
        with fault():
            check()
    first.stop()
    check()


@pytest.mark.long
def test_the_only_server_is_not_waited_for_forever(bench):
    cluster = Cluster(bench, agents=0)

    with cluster["s1"].paused():
        assert "timed out after 15 s" in skiff(cluster, "get", "nodes", check=False).stderr


@pytest.mark.long
def test_image_commands_ask_for_the_upgrade_of_an_old_server(bench, tmp_path):
    cluster = Cluster(bench, agents=0, binary=require_variable("SKIFF_RELEASE_0_4"))
    skiff(cluster, "kubeconfig", "create", "ci", "--file", tmp_path / "ci")

    for kubeconfig in (cluster.kubeconfig, tmp_path / "ci"):
        for words in (["ls"], ["import", archive(tmp_path, "web:1", 1)]):
            assert (
                "0.4.0, so upgrade first" in skiff(cluster, "image", *words, kubeconfig=kubeconfig, check=False).stderr
            )


@pytest.mark.long
def test_the_cluster_command_maintains_the_list_of_servers(bench):
    workstation, (s1, s2) = boot_hosts(bench, "s1", "s2")

    for command, servers in ("create s1", [s1]), ("add --server s2", [s1, s2]), ("remove --yes s1", [s2]):
        workstation.skiff("cluster", *command.split())

        listed = workstation.kubectl("config", "view", "-ojsonpath={..extension.servers[*]}").stdout.split()
        assert sorted(listed) == [f"{server.address}:6443" for server in servers], command
