"""How agents and servers find each other, and what they survive on their hosts: NAT, DHCP, power cuts, restores."""

import io
import json
import os
import re
import shutil
import signal
import tarfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness.bench import (
    BINARY,
    GATEWAY,
    IMAGE,
    SUBNET,
    Cluster,
    http_get,
    network_of,
    service,
    wait_until,
    web_pod,
    workload,
    write_image,
)


@pytest.fixture(scope="module")
def cluster(module_bench):
    # A copy, so that a test can replace it.
    binary = shutil.copy(BINARY, module_bench.dir / "skiff")
    return Cluster(module_bench, agents=1, binary=binary)


def pod(name, node):
    spec = web_pod(nodeName=node)
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}}, "spec": spec}


def boot_behind_load_balancer(cluster, name):
    """A machine that reaches the servers only at GATEWAY:443, which leads to each in turn."""
    count = len(cluster.servers)
    backends = ", ".join(f"{n} : {server.address}" for n, server in enumerate(cluster.servers))
    rules = f"""table ip balancer {{
        chain in {{ type nat hook prerouting priority -100; ip daddr {GATEWAY} tcp dport 443 dnat to numgen inc mod {count} map {{ {backends} }} : 6443; }}
        chain out {{ type nat hook postrouting priority 100; ct status dnat masquerade; }}
    }}"""
    cluster.bench.run("nft", "-f", "-", input=rules)
    cluster.bench.sh("echo 1 >/proc/sys/net/ipv4/ip_forward")
    machine = cluster.bench.boot(name)
    machine.run("nft", "table inet private { chain out { type filter hook output priority 0; tcp dport 6443 drop; }; }")
    return machine


def node_address(cluster, name, server=None):
    return cluster.get(f"/api/v1/nodes/{name}", server)["status"]["addresses"][0]["address"]


def renumber(machine, octet):
    old, machine.address = machine.address, f"{SUBNET}.{octet}"
    machine.sh(
        f"ip address delete {old}/24 dev eth0; ip address add {machine.address}/24 dev eth0; "
        f"ip route add default via {GATEWAY}"
    )


def test_a_bad_server_address_fails_at_once(cluster):
    s1, token = cluster["s1"], cluster.token()
    for address, expected in [
        (f"http://{s1.address}:6443", "HTTPS only"),
        (f"{s1.address}:port", "the port must be a number"),
        (f"{s1.address}:6444", "Connection refused"),
        (f"{s1.address}:2380", "no Skiff server responds"),
    ]:
        flags = ["--server", address, "--token", token, "--node-name=new", "--data-dir=/var/lib/new"]
        done = cluster["a1"].skiff("agent", *flags, check=False)
        assert done.returncode == 1 and expected in done.stderr and address in done.stderr, done.stderr
    done = cluster["a1"].skiff("server", "--join", s1.address, "--data-dir=/var/lib/new", check=False)
    assert "--join needs --token" in done.stderr


def test_the_code_of_a_server_and_its_agent_is_locked_in_memory(cluster):
    """A pod that fills the machine's memory would otherwise evict it, and the process would miss its heartbeats."""

    def has_locked(role):
        pids = [pid for pid, words in cluster["s1"].processes().items() if words[1:2] == [role]]
        return any(re.search(r"VmLck:\s+[1-9]", Path(f"/proc/{pid}/status").read_text()) for pid in pids)

    wait_until("the server has locked its code", lambda: has_locked("server"))
    wait_until("the agent has locked its code", lambda: has_locked("agent"))


def test_a_server_restarts_its_agent_after_its_binary_was_replaced(cluster):
    s1 = cluster["s1"]
    broken = cluster.bench.dir / "broken"
    broken.write_text("#!/bin/false\n")
    broken.replace(s1.binary)
    try:
        [agent] = [pid for pid, words in s1.processes().items() if words[1:2] == ["agent"]]
        starts = s1.log().count("node is running")
        os.kill(agent, signal.SIGKILL)
        wait_until("the agent runs again", lambda: s1.log().count("node is running") > starts)
    finally:
        shutil.copy(BINARY, s1.binary)
    cluster.wait_for_nodes()


def test_an_agent_behind_nat_runs_pods(cluster):
    hidden = boot_behind_load_balancer(cluster, "hidden")
    hidden.start("agent", "--server", f"https://{GATEWAY}:443/", "--token", cluster.token())
    wait_until("the node is Ready", lambda: "hidden" in cluster.ready_nodes())
    cluster.apply(pod("behind-nat", "hidden"))
    cluster.wait_for_pods(1, "behind-nat")
    assert cluster.kubectl("exec", "behind-nat", "--", "hostname").stdout == "behind-nat\n"
    cluster.kubectl("logs", "behind-nat")
    cluster.kubectl("delete", "pod", "behind-nat")
    cluster.kubectl("delete", "node", "hidden")
    hidden.power_off()


def test_a_command_outlasts_a_pause_of_the_network(cluster):
    a1 = cluster["a1"]
    cluster.apply(pod("shell", "a1"))
    cluster.wait_for_pods(1, "shell")
    outages = a1.log().count("no server is reachable")

    script = "touch /tmp/started; until [ -e /tmp/go ]; do sleep 0.1; done; echo finished"
    with ThreadPoolExecutor() as pool:
        command = pool.submit(cluster.kubectl, "exec", "shell", "--", "sh", "-c", script)
        wait_until("the command runs", lambda: cluster.kubectl("exec", "shell", "--", "test", "-e", "/tmp/started"))
        with a1.partitioned():
            wait_until("a1 misses the server", lambda: a1.log().count("no server is reachable") > outages)

        wait_until("a1 takes calls again", lambda: cluster.kubectl("exec", "shell", "--", "touch", "/tmp/go"))
        assert command.result().stdout == "finished\n"

    cluster.kubectl("delete", "pod", "shell")


def pause_a_download(bench, machine, start):
    """Slows the machine's link, and cuts it for longer than the fast keepalive once `start` has begun a download."""

    def sent_bytes():
        return json.loads(bench.sh(f"tc -s -j qdisc show dev {machine.name}").stdout)[0]["bytes"]

    bench.sh(f"tc qdisc add dev {machine.name} root tbf rate 1mbit burst 32k latency 20ms")
    try:
        start()
        wait_until("the download has begun", lambda: sent_bytes() > 200_000)
        with machine.partitioned():
            time.sleep(4)
    finally:
        bench.sh(f"tc qdisc del dev {machine.name} root")


def large_image(bench):
    """The archive of large:test, whose layer no machine has yet."""
    with tarfile.open(bench.image()) as archive:
        layer = io.BytesIO(archive.extractfile("layer.tar").read())
    with tarfile.open(fileobj=layer, mode="a") as tar:
        entry = tarfile.TarInfo("noise")
        entry.size = 4 << 20
        tar.addfile(entry, io.BytesIO(os.urandom(entry.size)))

    write_image(bench.dir / "large.tar", "large:test", layer.getvalue())
    return bench.dir / "large.tar"


def test_the_download_of_an_image_outlasts_a_pause_of_the_network(cluster):
    cluster["s1"].skiff("image", "import", large_image(cluster.bench))
    large = pod("large", "a1")
    large["spec"]["containers"][0]["image"] = "large:test"

    pause_a_download(cluster.bench, cluster["a1"], lambda: cluster.apply(large))

    cluster.wait_for_pods(1, "large")
    assert "failed to fetch an image" not in cluster["a1"].log()
    cluster.kubectl("delete", "pod", "large")


@pytest.mark.long
def test_a_servers_copy_of_an_image_outlasts_a_pause_of_the_network(bench):
    s1, s2 = Cluster(bench, servers=2, agents=0).servers
    archive = large_image(bench)

    with ThreadPoolExecutor() as pool:
        imports = []
        pause_a_download(bench, s2, lambda: imports.append(pool.submit(s1.skiff, "image", "import", archive)))
        imports[0].result()

    wait_until("s2 has the layer", lambda: s2.sh("find /var/lib/skiff -path '*/blobs/*' -size +4M").stdout)
    assert "fetching the image" not in s2.log()


def test_a_hook_ends_with_a_container_that_exits_as_it_starts(cluster):
    """The delays spread the exits over the steps of starting the hook's process."""

    def brief(number):
        container = {
            "name": "main",
            "image": IMAGE,
            "command": ["sh", "-c", f"sleep {number * 0.002}; exit 1"],
            "lifecycle": {"postStart": {"exec": {"command": ["sleep", "1000"]}}},
        }
        metadata = {"name": f"brief-{number}", "labels": {"app": "brief"}}
        spec = {"containers": [container], "restartPolicy": "Never", "nodeName": "a1"}
        return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}

    def phases():
        return [one["status"]["phase"] for one in cluster.pods("brief").values()]

    cluster.apply(*map(brief, range(30)))
    wait_until("all pods have failed", lambda: phases() == ["Failed"] * 30, timeout=120, pause=0.5)
    cluster.kubectl("delete", "pods", "-l", "app=brief")


def test_pods_deleted_during_a_power_cut_go_away(cluster):
    a1 = cluster["a1"]
    cluster.apply(workload("Deployment", "many", web_pod(nodeName="a1"), replicas=4))
    cluster.wait_for_pods(4, "many")
    a1.power_off()
    cluster.kubectl("delete", "deployment", "many", "--cascade=foreground", "--wait=false")
    wait_until("the pods are deleted", lambda: json.dumps(cluster.pods("many")).count("deletionTimestamp") == 4)
    a1.boot().start("agent", "--server", cluster["s1"].address)
    wait_until("the pods are gone", lambda: not cluster.pods("many"))


def test_a_node_follows_its_address_and_keeps_its_pods(cluster):
    s1, a1 = cluster["s1"], cluster["a1"]
    cluster.wait_for_nodes()
    cluster.apply(pod("moving", "a1"), service("moving", "10.43.0.101"))
    cluster.wait_for_pods(1, "moving")
    before = cluster.web_servers()
    renumber(a1, 41)
    wait_until("the Node has the new address", lambda: node_address(cluster, "a1") == a1.address)
    with network_of(s1.pid):
        wait_until("the pod is reachable", lambda: http_get("10.43.0.101"))
    assert cluster.web_servers() == before
    # The pod's helper was a child of the agent before its restart.
    cluster.kubectl("delete", "pod", "moving")
    wait_until("no zombie is left", lambda: "Z" not in a1.sh("cut -d' ' -f3 /proc/[0-9]*/stat").stdout)


def test_a_server_follows_its_address_and_keeps_its_pods(cluster):
    s1, a1 = cluster["s1"], cluster["a1"]
    cluster.apply(pod("staying", "s1"), service("staying", "10.43.0.102"))
    cluster.wait_for_pods(1, "staying")
    before = cluster.web_servers()
    old_address = s1.address
    renumber(s1, 42)
    cluster.kubeconfig.write_text(cluster.kubeconfig.read_text().replace(old_address, s1.address))
    wait_until("the Node has the new address", lambda: node_address(cluster, "s1") == s1.address)
    a1.stop()
    a1.start("agent", "--server", s1.address)
    with network_of(a1.pid):
        wait_until("the pod is reachable", lambda: http_get("10.43.0.102"))
    cluster.wait_for_nodes()
    assert cluster.web_servers() == before


@pytest.mark.long
@pytest.mark.alone
def test_an_agent_reaches_every_server_through_a_load_balancer(bench):
    cluster = Cluster(bench, servers=3, agents=0)
    hidden = boot_behind_load_balancer(cluster, "hidden")
    hidden.start("agent", "--server", f"{GATEWAY}:443", "--token", cluster.token())
    wait_until("the node is Ready", lambda: "hidden" in cluster.ready_nodes())
    cluster.apply(pod("web", "hidden"))
    cluster.wait_for_pods(1)
    for server in cluster.servers:
        command = ["--server", f"https://{server.address}:6443", "exec", "web", "--", "true"]
        wait_until(f"exec works through {server.name}", lambda c=command: cluster.kubectl(*c))
    # Whichever server leads receives the heartbeats. A node that is not heard turns NotReady within this time.
    for server in cluster.servers:
        server.restart()
        time.sleep(4)
        wait_until("the node is Ready", lambda: "hidden" in cluster.ready_nodes())


@pytest.mark.long
def test_a_restored_server_names_the_way_out_and_gets_its_agents_back(bench):
    cluster = Cluster(bench, servers=3, agents=1)
    s2, a1 = cluster["s2"], cluster["a1"]
    s2.stop()
    restored = bench.boot("restored")
    shutil.copytree(s2.data_dir / "server", restored.data_dir / "server")
    s2.start("server", "--join", cluster["s1"].address)
    wait_until("the server starts without its token", lambda: s2.log().count("this server is ready") == 2)
    # The agent sees a newer state than the backup has.
    cluster.apply(pod("later", "a1"))
    cluster.wait_for_pods(1)
    for server in cluster.servers:
        server.power_off()

    restored.start("server")
    wait_until("the log names the command", lambda: "skiff recover --data-dir /var/lib/skiff" in restored.log())
    restored.stop()
    restored.skiff("store", "recover", "/var/lib/skiff/server/store", "--yes")
    restored.start()
    cluster.servers = [restored]
    a1.stop()
    a1.start("agent", "--server", restored.address)
    wait_until("the pod that the backup lacks is stopped", lambda: "later" not in a1.web_servers())
    wait_until("the node is Ready", lambda: "a1" in cluster.ready_nodes())
