"""What programs expect of runc, containerd and kube-proxy on a node."""

import contextlib
import hashlib
import http.client
import io
import json
import os
import sys
import tarfile

import pytest

from harness.bench import (
    IMAGE,
    PATIENT_SECONDS,
    Cluster,
    http_get,
    network_of,
    resolve,
    service,
    wait_until,
    web_pod,
    workload,
)

# Answers every query that reaches an IPv6 address of its machine with 192.0.2.6.
RESOLVER = """
import socket
udp = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
udp.bind(("::", 53))
while True:
    query, client = udp.recvfrom(512)
    record = query[12 : query.index(0, 12) + 5] + bytes.fromhex("c00c 0001 0001 0000012c 0004 c0000206")
    udp.sendto(query[:2] + bytes.fromhex("8180 0001 0001 0000 0000") + record, client)
"""


@pytest.fixture(scope="module")
def cluster(module_bench):
    cluster = Cluster(module_bench, agents=1)
    cluster["s1"].skiff("image", "import", module_bench.image("init:1", StopSignal="SIGRTMIN+3", Volumes={"/data": {}}))
    return cluster


def pod(name, script, image=IMAGE, volumes=(), **container):
    container = {"name": "main", "image": image, "command": ["sh", "-ec", script], **container}
    spec = {"nodeName": "a1", "restartPolicy": "Never", "containers": [container], "volumes": volumes}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}


def final_status(cluster, name):
    def finished():
        status = cluster.pods()[name]["status"]
        return status["phase"] in ("Succeeded", "Failed") and status

    return wait_until(f"{name} finishes", finished)


def health(machine, path="/healthz"):
    connection = http.client.HTTPConnection(machine.address, 10256, timeout=PATIENT_SECONDS)
    with network_of(machine.bench.pid), contextlib.closing(connection):
        connection.request("GET", path)
        return connection.getresponse().status


@pytest.mark.skipif(not os.path.exists("/dev/net/tun"), reason="needs /dev/net/tun")
def test_a_host_path_gives_access_to_the_default_devices_only(cluster):
    paths = {"tun": "/dev/net/tun", "net": "/dev/net", "kmsg": "/dev/kmsg"}
    vpn = pod(
        "vpn",
        "true <>/tun; true <>/net/tun; [ -c /kmsg ]; ! true >/kmsg",
        volumes=[{"name": name, "hostPath": {"path": path}} for name, path in paths.items()],
        volumeMounts=[{"name": name, "mountPath": f"/{name}"} for name in paths],
        securityContext={"capabilities": {"drop": ["ALL"], "add": ["NET_ADMIN"]}},
    )
    cluster.apply(vpn)
    assert final_status(cluster, "vpn")["phase"] == "Succeeded", cluster.kubectl("logs", "vpn").stdout


@pytest.mark.long
def test_a_container_gets_the_stop_signal_of_the_image_that_it_runs(cluster):
    init = pod("init", "trap 'exit 7' 37; echo ready; sleep 1000 & wait", "init:1")
    init["spec"]["restartPolicy"] = "Always"
    cluster.apply(init)
    wait_until("the trap is set", lambda: cluster.kubectl("logs", "init").stdout)

    cluster.kubectl("set", "image", "pod/init", f"main={IMAGE}")
    last = wait_until("it restarts", lambda: cluster.pods()["init"]["status"]["containerStatuses"][0].get("lastState"))
    assert last["terminated"]["exitCode"] == 7


@pytest.mark.long
def test_an_images_volume_counts_as_ephemeral_storage(cluster):
    script = "trap exit 37; head -c 4000000 /dev/zero >/data/file; sleep 1000 & wait"
    cluster.apply(pod("writer", script, "init:1", resources={"limits": {"ephemeral-storage": "2Mi"}}))
    assert final_status(cluster, "writer")["reason"] == "Evicted"


def test_the_image_id_is_the_digest_of_the_index(cluster):
    path = cluster.bench.dir / "index.tar"
    with tarfile.open(cluster.bench.image()) as source, tarfile.open(path, "w") as archive:

        def add(content, kind, name=None):
            content = content if isinstance(content, bytes) else json.dumps({"schemaVersion": 2, **content}).encode()
            digest = hashlib.sha256(content).hexdigest()
            entry = tarfile.TarInfo(name or f"blobs/sha256/{digest}")
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
            return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{digest}", "size": entry.size}

        config = add(source.extractfile("config.json").read(), "config.v1+json")
        layer = add(source.extractfile("layer.tar").read(), "layer.v1.tar")
        index = add({"manifests": [add({"config": config, "layers": [layer]}, "manifest.v1+json")]}, "index.v1+json")
        named = {**index, "annotations": {"io.containerd.image.name": "skiff.local/multi:1"}}
        add({"manifests": [named]}, "index.v1+json", "index.json")

    cluster["s1"].skiff("image", "import", path)
    cluster.apply(pod("multi", "true", "skiff.local/multi:1"))
    assert final_status(cluster, "multi")["containerStatuses"][0]["imageID"] == f"skiff.local/multi@{index['digest']}"


@pytest.mark.parametrize("internal", ["Cluster", pytest.param("Local", marks=pytest.mark.long)])
def test_a_local_traffic_policy_exempts_the_node_and_its_pods(cluster, internal):
    a1 = cluster["a1"]
    port = {"Cluster": 30080, "Local": 30081}[internal]
    spec = {
        "type": "NodePort",
        "externalIPs": ["192.0.2.80"],
        "externalTrafficPolicy": "Local",
        "internalTrafficPolicy": internal,
        "ports": [{"port": 80, "targetPort": 8080, "nodePort": port}],
    }
    pods = [workload("Deployment", app, web_pod(nodeName=node)) for app, node in [("web", "s1"), ("client", "a1")]]
    cluster.apply(*pods, service("web", "10.43.0.80", **spec))

    for client in [a1.pid, *wait_until("the client runs", a1.web_servers).values()]:
        with network_of(client):
            assert wait_until("the node port responds", lambda: http_get(a1.address, port)).startswith("web-")
            assert http_get("192.0.2.80", timeout=PATIENT_SECONDS).startswith("web-")
    with network_of(cluster.bench.pid), pytest.raises(TimeoutError):
        http_get(a1.address, port, timeout=0.3)


def test_healthz_fails_on_a_node_that_is_about_to_be_deleted(cluster):
    a1 = cluster["a1"]
    wait_until("the node is healthy", lambda: health(a1) == 200)

    cluster.kubectl("taint", "node", "a1", "ToBeDeletedByClusterAutoscaler=1:NoSchedule")
    wait_until("load balancers drain the node", lambda: health(a1) == 503)
    assert health(a1, "/livez") == health(cluster["s1"]) == 200

    cluster.kubectl("taint", "node", "a1", "ToBeDeletedByClusterAutoscaler-")
    wait_until("the node is healthy again", lambda: health(a1) == 200)


@pytest.mark.long
def test_a_node_runs_while_its_health_port_is_taken(cluster):
    late = cluster.bench.boot("late")
    holder = late.sh("/bin/busybox httpd -f -p 0.0.0.0:10256 -h /run >/dev/null 2>&1 & echo $!").stdout
    wait_until("the port is taken", lambda: health(late) == 404)

    late.start("agent", "--server", f"{cluster['s1'].address}:6443", "--token", cluster.token())
    wait_until("the node is Ready", lambda: "late" in cluster.ready_nodes())
    wait_until("the conflict is logged", lambda: "free the port or set --proxy-health-port" in late.log())

    late.sh(f"kill {holder}")
    wait_until("the node serves the port", lambda: health(late) == 200)
    late.stop()
    assert health(late) == 200


@pytest.mark.long
def test_cluster_dns_forwards_to_a_link_local_resolver(cluster):
    router = cluster.bench.boot("router")
    router.sh("ip address add fe80::1/64 dev eth0 nodad")
    router.spawn(sys.executable, "-c", RESOLVER)

    cluster["a1"].resolv_conf.write_bytes(b"# caf\xe9\nnameserver fe80::1%eth0\n")
    with network_of(cluster["a1"].pid):
        assert wait_until("the name resolves", lambda: resolve("outside.test")) == "192.0.2.6"
