"""`skiff up` and `skiff down` on a developer's machine."""

import os
import sys

import pytest

from bench import GATEWAY, IMAGE, KUBECTL, wait_until

FOLDER = "/var/lib/skiff/local"
# Listens at its first argument, and resolves every name to its second.
STUB_RESOLVER = """
import socket, sys
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind((sys.argv[1], 53))
while True:
    query, client = server.recvfrom(512)
    question = query[12 : query.index(0, 12) + 5]
    record = bytes.fromhex("c00c 0001 0001 00000001 0004") + socket.inet_aton(sys.argv[2]) if question[-3] == 1 else b""
    server.sendto(query[:2] + bytes([0x81, 0x80, 0, 1, 0, bool(record), 0, 0, 0, 0]) + question + record, client)
"""


@pytest.fixture
def laptop(bench):
    return bench.boot("laptop")


def kubectl(machine, *arguments, kubeconfig=f"{FOLDER}/kubeconfig"):
    flags = ("--kubeconfig", kubeconfig, "--cache-dir", "/run/kubectl", "--request-timeout", "30s")
    return machine.run(KUBECTL, *flags, *arguments).stdout


def reboot(machine):
    machine.power_off()
    machine.boot()


def names(folder):
    return sorted(path.name for path in folder.iterdir())


def test_other_files_are_never_deleted(laptop):
    folder = laptop.var_lib / "project"
    folder.mkdir()
    for name in ("kubeconfig", "subnet", "thesis.txt"):
        (folder / name).write_text("mine")
    assert "no local cluster" in laptop.skiff("down", "--dir", "/var/lib/project").stdout
    for command in (["up", "--overlay=vxlan", "--ip-family=dual"], ["demo"]):
        assert "is not empty" in laptop.skiff(*command, "--dir", "/var/lib/project", check=False).stderr
    assert names(folder) == ["kubeconfig", "subnet", "thesis.txt"]

    laptop.skiff("up", "--agents", "0")
    (laptop.data_dir / "local/notes.txt").write_text("mine")
    (laptop.var_lib / "link").symlink_to(FOLDER)
    assert "notes.txt" in laptop.skiff("down", "--dir", "/var/lib/link").stdout
    assert names(laptop.data_dir / "local") == ["notes.txt"]
    assert not [words for words in laptop.processes().values() if "local-supervisor" in words]


def test_shape_and_port_survive_growth_and_reboot(laptop):
    laptop.skiff("up", "--agents", "1")
    laptop.sh(f"cp {FOLDER}/kubeconfig /var/lib/copy")
    assert "3 servers and 2 agents are ready" in laptop.skiff("up", "--servers", "3", "--agents", "2").stdout
    assert kubectl(laptop, "get", "nodes").count(" Ready") == 2

    reboot(laptop)
    assert "3 servers and 2 agents are ready" in laptop.skiff("up").stdout
    assert kubectl(laptop, "get", "--raw", "/api/v1/nodes/a2/proxy/healthz", kubeconfig="/var/lib/copy") == "ok"
    smaller = laptop.skiff("up", "--agents", "1")
    assert "2 agents are ready" in smaller.stdout and "does not remove nodes" in smaller.stderr
    laptop.skiff("down")
    assert not (laptop.data_dir / "local").exists()


def test_nodes_and_pods_use_a_loopback_resolver_and_pass_the_firewall(bench, laptop):
    laptop.resolv_conf.write_text("nameserver 127.0.0.53\n")
    laptop.spawn(sys.executable, "-c", STUB_RESOLVER, "127.0.0.53", GATEWAY)
    laptop.run("nft", "table ip filter { chain FORWARD { type filter hook forward priority 0; policy drop; }; }")
    laptop.skiff("up", "--agents", "1")
    kubectl(laptop, "run", "pull", "--image", "registry.test/app:1")
    failure = wait_until("the pull fails", lambda: kubectl(laptop, "get", "events", "--field-selector=reason=Failed"))
    assert "refused" in failure.lower(), "the request reaches the gateway, where nothing listens"

    laptop.skiff("image", "import", bench.image())
    for policy in ("ClusterFirst", "Default"):
        pod, overrides = policy.lower(), f'{{"spec": {{"dnsPolicy": "{policy}"}}}}'
        kubectl(laptop, "run", pod, "--image", IMAGE, "--overrides", overrides, "--", "sleep", "1000")
        lookup = ("exec", pod, "--", "nslookup", "-type=a", "registry.test.")
        wait_until(f"{pod} resolves", lambda lookup=lookup: GATEWAY in kubectl(laptop, *lookup))


def test_cluster_of_the_previous_release_is_recognised(laptop):
    previous = os.environ.get("SKIFF_PREVIOUS") or pytest.skip("needs $SKIFF_PREVIOUS")
    laptop.sh(f"mkdir -p {FOLDER}; echo mine >{FOLDER}/thesis.txt")
    laptop.run(previous, "up", "--agents", "1")
    laptop.sh(f"cp {FOLDER}/kubeconfig /var/lib/copy")
    assert "1 servers and 1 agents are ready" in laptop.skiff("up").stdout
    reboot(laptop)
    assert "1 servers and 1 agents are ready" in laptop.skiff("up").stdout
    assert " Ready" in kubectl(laptop, "get", "nodes", kubeconfig="/var/lib/copy")
    laptop.skiff("down")
    assert names(laptop.data_dir / "local") == ["thesis.txt"]


def test_down_can_keep_the_data(laptop):
    laptop.skiff("up", "--agents", "1")
    kubectl(laptop, "create", "configmap", "precious", "--from-literal", "key=value")
    laptop.skiff("down", "--keep-data")
    assert laptop.skiff("status", check=False).returncode != 0
    laptop.skiff("up")
    assert kubectl(laptop, "get", "configmap", "precious", "-o", "jsonpath={.data.key}") == "value"
    laptop.skiff("down")
