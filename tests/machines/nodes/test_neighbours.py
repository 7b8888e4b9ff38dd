"""On a machine of 1 GiB, a service without limits takes all memory, disk space or CPU time, and hurts only itself."""

import json
import statistics

import pytest

from harness import hogs
from harness.bench import BINARY, IMAGE, conditions, ingress, is_ready, run, service, wait_until, workload
from harness.installed_cluster import InstalledCluster
from harness.small_machine import SmallMachine
from harness.tools import require_virtual_machines
from harness.vm import TEST_TIMEOUT, VirtualMachine


class TinyMachine(SmallMachine):
    memory_bytes = 1 << 30
    disk_size = "2G"


def pod_spec(script, **container):
    container = {"name": "main", "image": IMAGE, "command": ["sh", "-c", script], **container}
    return {"containers": [container], "terminationGracePeriodSeconds": 0}


def with_volume(name, script):
    spec = pod_spec(script, volumeMounts=[{"name": "data", "mountPath": "/data"}])
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    return workload("StatefulSet", name, spec, volumeClaimTemplates=[{"metadata": {"name": "data"}, "spec": claim}])


def hog(name, script):
    """A Compose service without `restart`, which runs the script once its file /tmp/go exists."""
    spec = pod_spec(f"until [ -e /tmp/go ]; do sleep 1; done; rm /tmp/go; {script}")
    return workload("Deployment", name, spec, {"skiff.dev/restart": "main=no"})


class Server:
    """A cluster of one machine, seen from a shell on it. `sh` runs a script there, and returns its output."""

    def __init__(self, sh, patience_seconds):
        self.sh = sh
        self._patience_seconds = patience_seconds

    def until(self, what, condition):
        return wait_until(what, condition, self._patience_seconds, pause=0.5)

    def get(self, arguments):
        return json.loads(self.sh(f"skiff get {arguments} -o json"))

    def apply(self, *objects):
        self.sh("skiff apply -f -", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    def pod(self, app):
        return next(iter(self.get(f"pods -l app={app}")["items"]), {})

    def wait_for_pod(self, app):
        return self.until(f"{app} is Ready", lambda: (pod := self.pod(app)) and is_ready(pod) and pod)

    def restarts(self, app):
        return self.pod(app)["status"]["containerStatuses"][0]["restartCount"]

    def is_short(self):
        return conditions(self.get("nodes")["items"][0])["MemoryPressure"] == "True"

    def blames(self, name, kind="NodePressure", ignored="notice"):
        health = json.loads(self.sh("skiff status -o json || true"))["health"] or {"problems": []}
        problems = [one for one in health["problems"] if one["kind"] == kind]
        return any(name in "".join(one["evidence"][:1]) for one in problems if one["severity"] != ignored)

    def release(self, app):
        name = self.wait_for_pod(app)["metadata"]["name"]
        self.sh(f"skiff exec {name} -- touch /tmp/go")
        return name


def check_hogs(server):
    server.apply(with_volume("db", hogs.hold_memory(290)), hog("leak", hogs.leak(33)), hog("burst", hogs.burst(40)))
    database_uid = server.wait_for_pod("db")["metadata"]["uid"]
    score = "skiff exec db-0 -- cat /proc/1/oom_score_adj"
    server.until("the kernel would spare the database", lambda: int(server.sh(score)) < 750)

    leaking = server.release("leak")
    server.until("the leak is restarted", lambda: server.restarts("leak"))
    assert server.wait_for_pod("leak")["metadata"]["name"] == leaking
    assert server.pod("leak")["status"]["containerStatuses"][0]["lastState"]["terminated"]["reason"] == "OOMKilled"
    server.until("the problem names the leak", lambda: server.blames(leaking))

    bursting = server.release("burst")
    server.until("the problem names the burst", lambda: server.blames(bursting))
    server.sh("skiff delete deployment burst")
    server.until("the condition ends", lambda: not server.is_short())

    assert (server.pod("db")["metadata"]["uid"], server.restarts("db")) == (database_uid, 0)
    assert "Evicted" not in {event["reason"] for event in server.get("events")["items"]}


def check_shortage_of_the_host(server):
    """Stopping a steady pod would not help, and only a pod without a controller has to wait."""
    available = "$(awk '/MemAvailable/ { print $2 }' /proc/meminfo)"
    server.sh("mkdir /run/ballast; mount -t tmpfs ballast /run/ballast -o size=1g")
    server.sh(f"fallocate -l $(({available} - 70000))K /run/ballast/file")
    server.until("the node is tainted", lambda: server.get("nodes")["items"][0]["spec"].get("taints"))

    metadata = {"name": "bare", "labels": {"app": "bare"}}
    bare = {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": pod_spec("sleep 1000000")}
    server.apply(bare, workload("Deployment", "fix", pod_spec("sleep 1000000")))
    server.wait_for_pod("fix")
    assert "nodeName" not in server.pod("bare")["spec"]

    server.sh("umount /run/ballast")
    server.wait_for_pod("bare")
    assert server.restarts("db") == 0


def check_growing_volume(server):
    """The volume takes the whole disk before the node can react."""
    server.apply(with_volume("uploads", "sleep 1000000"))
    server.wait_for_pod("uploads")
    server.sh("skiff exec uploads-0 -- sh -c 'echo kept >/data/first; fallocate -l 3G /data/all' || true")

    def status():
        return server.pod("uploads")["status"]["containerStatuses"][0]

    server.until("its pod is stopped", lambda: status()["state"].get("waiting", {}).get("reason") == "DiskFull")
    server.until("the problem names it", lambda: server.blames("volume default/data-uploads-0", "DiskFull"))
    server.sh("skiff exec db-0 -- dd if=/dev/zero of=/data/table bs=1M count=10 conv=fsync")

    [usage] = json.loads(server.sh("skiff usage -o json"))
    assert next(item for item in usage["memory"]["items"] if item["content"] == "pod")["name"] == "db-0"
    [largest, *others] = usage["disks"][0]["items"]
    assert (largest["content"], largest["name"]) == ("volume", "data-uploads-0")
    assert {"images", "registry", "store", "reserve"} <= {item["content"] for item in others}

    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "data-uploads-0"}}]
    cleaner = pod_spec("rm /data/all; sleep 1000000", volumeMounts=[{"name": "data", "mountPath": "/data"}])
    server.apply(workload("Deployment", "cleaner", {**cleaner, "volumes": volumes}))
    server.until("the pod runs again", lambda: status()["ready"])
    assert server.sh("skiff exec uploads-0 -- cat /data/first").strip() == "kept"
    assert server.restarts("db") == 0


def check_cpu_hog(server):
    """Prints a neighbour's median latency through the proxy, with and without the hog."""
    web = pod_spec("echo ok >/index.html; exec httpd -f -p 8080")
    server.apply(workload("Deployment", "web", web), service("web", "10.43.0.80"), ingress("web"))
    server.apply(hog("busy", hogs.BUSY_THREADS))
    server.wait_for_pod("busy")
    request = r"curl -fsS -o /dev/null -w '%{time_total}\n' -H 'Host: web' http://192.0.2.11/"
    server.until("the site serves", lambda: server.sh(request))

    def median_ms():
        times = server.sh(f"for i in $(seq 60); do {request}; sleep 0.2; done")
        return 1000 * statistics.median(map(float, times.split()))

    calm_ms = median_ms()
    busy = server.release("busy")
    # A notice is enough, because an emulator takes many minutes for the 90 busy seconds before the warning.
    server.until("the problem names the hog", lambda: server.blames(busy, "CpuSaturated", ignored=None))
    print(f"median latency: {calm_ms:.1f} ms when calm, and {median_ms():.1f} ms beside the hog")
    server.sh("skiff delete deployment busy")


def test_a_hog_hurts_only_itself(bench):
    [machine] = InstalledCluster(bench, servers=1, kind=TinyMachine).servers
    server = Server(lambda script, **options: machine.sh(script, **options).stdout, patience_seconds=120)

    check_hogs(server)
    check_shortage_of_the_host(server)
    check_growing_volume(server)


@pytest.mark.long
@pytest.mark.timeout(TEST_TIMEOUT)
def test_a_hog_hurts_only_itself_on_cgroup_v2(bench):
    require_virtual_machines()
    run("strip", "-o", bench.dir / "skiff", BINARY)
    vm = VirtualMachine(bench.dir, "trixie", {"skiff": bench.dir / "skiff", "image": bench.image()}, memory_mib=1024)
    try:
        vm.sh("""ip link add lan0 up type veth peer name lan1; ip link set lan1 up
            ip address add 192.0.2.11/24 dev lan0; ip route add default via 192.0.2.1
            ln -s /opt/skiff /usr/local/bin/skiff; systemctl enable --now /opt/systemd/skiff-server.service""")
        vm.until("the image is imported", "skiff image import /opt/image")

        server = Server(vm.sh, patience_seconds=900)
        check_cpu_hog(server)
        check_hogs(server)
        assert vm.sh("cat /sys/fs/cgroup/skiff/pods/memory.max").isdigit()
        assert "global_oom" not in vm.sh("dmesg"), "the pods have taken the memory of the host"
    finally:
        print(vm.log())
        vm.power_off()
