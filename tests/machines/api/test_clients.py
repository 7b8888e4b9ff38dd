"""Skiff's commands take what kubectl and Docker take, and Ansible copies files to and from pods."""

import base64
import contextlib
import json
import os
import random
import re
import socket
import subprocess
import threading

import pytest

from harness.bench import BINARY, ENVIRONMENT, IMAGE, Cluster, network_of, service, wait_until, web_pod, workload
from harness.bench import http_get as get
from harness.tools import require_variable

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def cluster(module_bench):
    cluster = Cluster(module_bench, agents=0)
    cluster.apply(workload("Deployment", "web", web_pod()), service("web", "10.43.0.80"))
    cluster.wait_for_pods(1, "web")
    return cluster


def skiff(cluster, *arguments, kubeconfig=None, **options):
    return cluster.bench.run("env", f"KUBECONFIG={kubeconfig or cluster.kubeconfig}", BINARY, *arguments, **options)


def test_ansible_copies_files_in_both_directions(cluster, tmp_path):
    ansible = require_variable("SKIFF_ANSIBLE")
    (pod,) = cluster.wait_for_pods(1, "web")
    files = {"a.txt": "Grüße\r\n".encode(), "sub/large.bin": random.Random(1).randbytes(3 << 20)}
    for name, content in files.items():
        (tmp_path / "tree" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "tree" / name).write_bytes(content)
    steps = [
        {"local_path": f"{tmp_path}/tree", "remote_path": "/scratch/tree"},
        {"content": "inline", "remote_path": "/scratch/tree/inline"},
    ]
    # One at a time: for a directory, the collection passes an argument that version 37 of the Python client rejects.
    files["inline"] = b"inline"
    back = {name: tmp_path / name.replace("/", "-") for name in files}
    steps += [
        {"local_path": str(back[name]), "remote_path": f"/scratch/tree/{name}", "state": "from_pod"} for name in back
    ]
    place = {"kubeconfig": str(cluster.kubeconfig), "namespace": "default", "pod": pod}
    tasks = [{"kubernetes.core.k8s_cp": {**place, **step}} for step in steps]
    (tmp_path / "play.yaml").write_text(json.dumps([{"hosts": "localhost", "gather_facts": False, "tasks": tasks}]))
    cluster.bench.run("env", f"HOME={tmp_path}", "LC_ALL=C.UTF-8", ansible, tmp_path / "play.yaml", timeout=300)
    assert {name: path.read_bytes() for name, path in back.items()} == files


def proxy(listener, seen):
    """Serves one SOCKS5 or HTTP CONNECT request for each connection."""

    def pipe(source, target):
        with contextlib.suppress(OSError), source:
            while data := source.recv(65536):
                target.sendall(data)

    with contextlib.suppress(OSError):
        while True:
            client, _ = listener.accept()
            request = client.recv(4096)
            if request[0] == 5:
                client.sendall(b"\5\0")
                request = client.recv(4096)
                address, reply = (request[5:-2].decode(), int.from_bytes(request[-2:])), b"\5\0\0\1" + bytes(6)
            else:
                host, port = request.split()[1].decode().split(":")
                address, reply = (host, int(port)), b"HTTP/1.1 200 OK\r\n\r\n"
            seen.append(reply[0])
            server = socket.create_connection(address)
            client.sendall(reply)
            for pair in (client, server), (server, client):
                threading.Thread(target=pipe, args=pair, daemon=True).start()


def test_merged_kubeconfigs_with_a_plugin_and_proxies(cluster, tmp_path):
    config = json.loads(cluster.kubeconfig.read_text())
    server, user = config["clusters"][0]["cluster"], config["users"][0]["user"]
    pem = {field: base64.b64decode(user[f"client-{field.lower()}-data"]).decode() for field in ("Certificate", "Key")}
    version = "client.authentication.k8s.io/v1"
    status = {f"client{field}Data": text for field, text in pem.items()}
    (tmp_path / "credential").write_text(json.dumps({"apiVersion": version, "status": status}))
    (tmp_path / "ca.crt").write_bytes(base64.b64decode(server.pop("certificate-authority-data")))
    plugin = {"apiVersion": version, "command": "cat", "args": [str(tmp_path / "credential")]}
    (tmp_path / "users").write_text(json.dumps({"users": [{"name": "u", "user": {"exec": plugin}}]}), "utf-16")
    seen = []
    with network_of(cluster.bench.pid), socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=proxy, args=(listener, seen), daemon=True).start()
        for scheme in "http", "socks5":
            server |= {
                "certificate-authority": "ca.crt",
                "proxy-url": f"{scheme}://127.0.0.1:{listener.getsockname()[1]}",
            }
            config["contexts"][1:] = [{"name": "other", "context": {"cluster": "skiff", "user": "u"}}]
            (tmp_path / "clusters").write_text(json.dumps({**config, "users": []}))
            merged = f"{tmp_path}/missing:{tmp_path}/clusters:{tmp_path}/users"
            assert (
                skiff(cluster, "--context", "other", "get", "svc/web", "-oname", kubeconfig=merged).stdout
                == "service/web\n"
            )
            assert "busybox" in skiff(cluster, "image", "ls", "--context=other", kubeconfig=merged).stdout
        listener.shutdown(socket.SHUT_RDWR)
    assert set(seen) == {5, ord("H")}
    assert 'context.user is "admin"' in skiff(cluster, "get", "pods", kubeconfig=merged, check=False).stderr


def test_apply_takes_an_export_and_a_crd_with_its_object(cluster, tmp_path):
    cluster.kubectl("create", "configmap", "saved", "--from-literal=k=v")
    export = cluster.kubectl("get", "configmap", "saved", "-o", "yaml", "--show-managed-fields").stdout
    cluster.kubectl("delete", "configmap", "saved")
    (tmp_path / "a.yaml").write_text(export, "utf-16", newline="\r\n")
    for outcome in "created", "unchanged":
        assert skiff(cluster, "apply", "-f", tmp_path / "a.yaml").stdout == f"configmap/saved {outcome}\n"
    manifest = """
{apiVersion: example.com/v1, kind: Ship, metadata: {name: a}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: ships.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Ship, plural: ships}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
"""
    assert skiff(cluster, "apply", "-f", "-", input=manifest).stdout.endswith("ship.example.com/a created\n")


@contextlib.contextmanager
def forwarding(cluster, *arguments):
    """Yields the local port, inside the operator's network."""
    command = [BINARY, "port-forward", "--kubeconfig", cluster.kubeconfig, *arguments]
    with network_of(cluster.bench.pid), subprocess.Popen(command, stdout=subprocess.PIPE, env=ENVIRONMENT) as child:
        try:
            yield int(re.match(rb"Forwarding from 127.0.0.1:(\d+) -> ", child.stdout.readline())[1])
        finally:
            child.terminate()
    assert child.returncode == 0


def test_port_forward_follows_a_service_to_its_next_pod(cluster):
    with forwarding(cluster, "svc/web", ":80") as port:
        (first,) = cluster.wait_for_pods(1, "web")
        assert get("127.0.0.1", port, timeout=30) == first
        cluster.kubectl("delete", "pod", first)
        (second,) = cluster.wait_for_pods(1, "web")
        assert get("127.0.0.1", port, timeout=30) == second


def test_port_forward_passes_on_a_half_close(cluster):
    cluster.kubectl(
        "run", "count", "--labels=app=count", f"--image={IMAGE}", "--", "nc", "-ll", "-p9", "-e", "wc", "-c"
    )
    cluster.wait_for_pods(1, "count")

    def count(port):
        with socket.create_connection(("127.0.0.1", port), timeout=30) as client:
            client.sendall(bytes(1 << 20))
            client.shutdown(socket.SHUT_WR)
            return client.makefile().read()

    with forwarding(cluster, "count", ":9") as port:
        assert wait_until("the pod listens", lambda: count(port)) == "1048576\n"


@pytest.fixture(scope="module")
def docker(cluster):
    """Runs a shell script on a machine that is no node. The image x has the directory /data of user 999."""
    machine = cluster.bench.boot("desk")

    def sh(script, **options):
        prelude = f'export KUBECONFIG={cluster.kubeconfig}; cd /var/lib; skiff() {{ {BINARY} "$@"; }}\n'
        return machine.sh(prelude + script, **options).stdout

    steps = "RUN mkdir -p /data/sub && echo seed >/data/sub/seed && ln -s sub /data/link && chown -Rh 999 /data"
    sh("skiff build -t x --progress=plain --rm=true -", input=f"FROM {IMAGE}\n{steps}\n")
    return sh


def test_a_new_volume_is_filled_from_the_image_once(docker):
    assert (
        docker("skiff run --rm -u 999 -v v:/data x sh -c 'cat /data/link/seed; echo own >/data/sub/seed'") == "seed\n"
    )
    assert docker("skiff run --rm --mount src=v,dst=/data x cat /data/sub/seed") == "own\n"
    assert docker("skiff run --rm -v w:/data:nocopy x ls /data") == ""
    assert docker("skiff run --rm -v /data x stat -c %u /data /data/link") == "999\n999\n"


def test_an_images_volume_outlives_a_restart(docker):
    docker("skiff build -t with-volume -", input="FROM x\nVOLUME /data\n")
    script = "echo run >>/data/runs; [ $(wc -l </data/runs) = 2 ] && cp /data/link/seed /out"
    docker(f"mkdir out; skiff run -d --restart on-failure:1 -v $PWD/out:/out with-volume sh -c '{script}'")
    assert wait_until("the second run sees the first", lambda: docker("cat out/seed")) == "seed\n"


def test_run_flags_reach_the_container(docker):
    flags = "-h h --init --add-host db:192.0.2.1 --dns 192.0.2.2 --shm-size 1m --tmpfs /t:size=2m --ulimit nofile=99"
    script = "hostname; [ $$ != 1 ]; grep db /etc/hosts; grep nameserver /etc/resolv.conf; ulimit -n; stat -fc %b /dev/shm /t"
    pages = [str(size // os.sysconf("SC_PAGESIZE")) for size in (1 << 20, 2 << 20)]
    expect = ["h", "192.0.2.1", "db", "nameserver", "192.0.2.2", "99", *pages]
    assert docker(f"skiff run --rm {flags} x sh -ec '{script}'").split() == expect


def test_a_restarted_container_keeps_its_files_and_port_until_it_is_stopped(docker):
    script = "echo run >>/tmp/index.html; [ $(wc -l </tmp/index.html) = 3 ] || exit 1; exec httpd -f -h /tmp"
    docker(f"skiff run -d --name r --init --restart always -p 8080:80 x sh -c '{script}'")
    assert wait_until("the third run serves", lambda: docker("busybox wget -qO- 127.0.0.1:8080")) == "run\n" * 3
    docker("skiff stop r")
    wait_until("the supervisor exits", lambda: docker("pgrep -f 'supervis[e]' || echo none") == "none\n")
    assert "Exited (143)" in docker("skiff ps -a; skiff rm r")


def test_build_takes_an_archive_on_stdin_and_exports_files(docker):
    dockerfile = f"""FROM {IMAGE} AS base
ARG A=inherited
FROM base AS work
WORKDIR /out
COPY a b /out
COPY absent* ./
RUN cat << END >c
$A $(grep -c db /etc/hosts) $(ls /sys/class/net | grep -c eth)
END
FROM scratch
COPY --from=work /out /
""".replace("\n", "\r\n")
    script = """mkdir context; cat >context/dockerfile; echo 1 >context/a; echo 2 >context/b
        tar -C context -cz . | skiff build -q --network none --add-host db:192.0.2.1 -o built - >&2; cat built/*"""
    assert docker(script, input=dockerfile) == "1\n2\ninherited 1 0\n"
