"""The faults and harmless events of the verdict soak.

Each is a context manager of a `Scene`. A fault yields the subjects of which a problem must name one, and is repaired
when its block ends.
"""

import contextlib
import time
from pathlib import Path

from backups import mock_bucket
from failover.test_wrong_clock import set_clock
from harness import preload
from harness.bench import BINARY, GATEWAY, SUBNET, Cluster, web_pod, workload
from harness.faulty_machine import FaultyMachine
from harness.storage import StorageCluster, claim
from harness.tools import fail_without

VIP = f"{SUBNET}.200"
NODE_FLAGS = ["--eviction-pressure-transition-period=2s"]
DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"
# Each request writes a file and syncs it. The files `crash` and `fail` in the volume break the program.
LEDGER = """
mkdir -p /tmp/cgi-bin; cat >/tmp/cgi-bin/index.cgi <<'END'
#!/bin/sh
if [ ! -e /data/fail ] && date | dd of=/data/row conv=fsync 2>/dev/null; then echo 'Status: 200'; else echo 'Status: 500'; fi
echo
END
chmod +x /tmp/cgi-bin/index.cgi; trap exit TERM; httpd -p 8080 -h /tmp
while [ ! -e /data/crash ]; do sleep 1; done; exit 3
"""


class SoakMachine(FaultyMachine):
    def boot(self):
        super().boot()
        # libfaketime leaves shared memory behind when it is killed.
        self.sh("mount -t tmpfs shm /dev/shm")
        set_clock(self, "+0")
        return self


def site(name, **spec):
    """The Service and the Ingress of the host NAME.test."""
    ports = [{"port": 80, "targetPort": 8080}]
    backend = {"service": {"name": name, "port": {"number": 80}}}
    rule = {"host": f"{name}.test", "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}}
    metadata = {"metadata": {"name": name}}
    return [
        {"apiVersion": "v1", "kind": "Service", **metadata, "spec": {"selector": {"app": name}, "ports": ports}},
        {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", **metadata, "spec": {"rules": [rule], **spec}},
    ]


def ledger():
    """One replica without a readiness probe, whose volume ties it to a1."""
    container = web_pod()["containers"][0] | {"command": ["sh", "-c", LEDGER]}
    container["volumeMounts"] = [{"name": "data", "mountPath": "/data"}]
    del container["readinessProbe"]
    pod = {
        "containers": [container],
        "nodeSelector": {"kubernetes.io/hostname": "a1"},
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "ledger"}}],
    }
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Mi"}}}
    return [
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "ledger"}, "spec": claim},
        workload("Deployment", "ledger", pod, strategy={"type": "Recreate"}),
    ]


class Scene:
    """Three servers with a virtual IP and a bucket, two agents, and the sites web.test and ledger.test."""

    def __init__(self, bench, bucket, random):
        self.bucket, self.random = bucket, random
        library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None) or fail_without("libfaketime")
        clock = {"FAKETIME_TIMESTAMP_FILE": "/var/lib/clock", "FAKETIME_CACHE_DURATION": 1}
        binary = preload.wrapper(bench, library, **clock, FAKETIME_DONT_FAKE_MONOTONIC=1, NO_FAKE_STAT=1)

        recipient = bench.run(BINARY, "backup", "keygen", bench.dir / "key").stdout.strip()
        backups = ["--backup-incremental", "--backup-no-images", "--backup-s3=s3://backups/soak", *mock_bucket.FLAGS]
        flags = [f"--virtual-ip={VIP}", f"--backup-recipient={recipient}", *backups, *NODE_FLAGS]
        self.cluster = Cluster(bench, 3, 2, flags, NODE_FLAGS, binary, SoakMachine)

        self.cluster.apply(
            workload("Deployment", "web", web_pod(), replicas=3), *ledger(), *site("web"), *site("ledger")
        )
        self.cluster.apply({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "pulse"}})
        self.cluster.wait_for_pods(4)
        self.cluster["s1"].skiff("backup", "create")

    def any_machine(self):
        return self.random.choice(self.cluster.machines)

    def writing_machine(self):
        """An idle disk that hangs harms nobody, and shows nothing."""
        return self.random.choice([*self.cluster.servers, self.cluster["a1"]])

    def volume(self):
        (directory,) = (self.cluster["a1"].data_dir / "agent/volumes").glob("pvc-*")
        return directory

    def set_ledger(self, **changes):
        """Deploys the ledger with these fields of its container."""
        pod = ledger()[1]["spec"]["template"]["spec"]
        pod["containers"][0] |= changes
        template = {"metadata": {"annotations": {"deploy": str(time.time())}}, "spec": pod}
        self.cluster.patch(f"{DEPLOYMENTS}/ledger", {"spec": {"template": template}})


class StorageScene(Scene):
    """Three servers with a virtual IP and replicated storage, on which the ledger has its volume."""

    def __init__(self, bench, _bucket, random):
        self.random = random
        self.cluster = StorageCluster(bench, kind=FaultyMachine, server_flags=[f"--virtual-ip={VIP}"])
        for machine in self.cluster.machines:
            machine.prepare_monitor_clock()
            self.cluster.wait_for_health()

        _, deployment = ledger()
        del deployment["spec"]["template"]["spec"]["nodeSelector"]
        web = workload("Deployment", "web", web_pod(), replicas=3)
        self.cluster.apply(web, claim("ledger", "64Mi"), deployment, *site("web"), *site("ledger"))
        self.cluster.apply({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "pulse"}})
        self.cluster.wait_for_pods(4)

    def writing_machine(self):
        return self.any_machine()


def machines(*some):
    return {("Machine", machine.name) for machine in some}


LEDGER_SUBJECTS = {("Deployment", "ledger"), ("Site", "ledger.test")}


@contextlib.contextmanager
def power_cut(scene):
    victim = scene.any_machine()
    victim.power_off()
    yield machines(victim)
    victim.boot().start()


@contextlib.contextmanager
def lost_quorum(scene):
    victims = scene.random.sample(scene.cluster.servers, 2)
    for victim in victims:
        victim.power_off()
    yield {("Cluster", "")} | machines(*victims)
    for victim in victims:
        victim.boot().start()


@contextlib.contextmanager
def one_way_cut(scene):
    victim = scene.any_machine()
    with victim.deaf_to(*(other for other in scene.cluster.machines if other is not victim)):
        yield machines(victim)


@contextlib.contextmanager
def partial_cut(scene):
    first, second = scene.random.sample(scene.cluster.machines, 2)
    with first.deaf_to(second), second.deaf_to(first):
        yield machines(first, second)


@contextlib.contextmanager
def hung_disk(scene):
    victim = scene.writing_machine()
    with victim.disk_hung():
        yield machines(victim)


@contextlib.contextmanager
def slow_disk(scene):
    victim = scene.writing_machine()
    # A server's quick writes between the stalls must not hide them.
    with victim.disk_slow(4, 0.7 if victim in scene.cluster.servers else 0):
        yield machines(victim)


@contextlib.contextmanager
def full_disk(scene):
    victim = scene.any_machine()
    with victim.disk_full():
        yield machines(victim)


@contextlib.contextmanager
def wrong_clock(scene):
    victim = scene.any_machine()
    set_clock(victim, scene.random.choice(["-40", "+40", "+1h"]))
    yield machines(victim)
    set_clock(victim, "+0")


@contextlib.contextmanager
def wrong_monitor_clock(scene):
    victim = scene.any_machine()
    with victim.monitor_clock_off(scene.random.choice([-2, 2, 40])):
        yield machines(victim) | {("Storage", "")}


@contextlib.contextmanager
def bad_deploy(scene):
    exits = {"command": ["sh", "-c", "exit 1"]}
    no_image = {"image": "absent:1", "imagePullPolicy": "Never"}
    unreachable = {"command": ["sh", "-c", LEDGER.replace("-p 8080", "-p 127.0.0.1:8080")]}
    scene.set_ledger(**scene.random.choice([exits, no_image, unreachable]))
    yield LEDGER_SUBJECTS
    scene.set_ledger()


@contextlib.contextmanager
def broken_app(scene):
    switch = scene.volume() / scene.random.choice(["crash", "fail"])
    switch.touch()
    yield LEDGER_SUBJECTS
    switch.unlink()


@contextlib.contextmanager
def rejecting_bucket(scene):
    server = scene.random.choice(scene.cluster.servers)
    scene.bucket.is_rejecting = True
    assert server.skiff("backup", "create", check=False).returncode == 1
    yield {("Backups", any_server.name) for any_server in scene.cluster.servers}
    scene.bucket.is_rejecting = False


@contextlib.contextmanager
def failing_ca(scene):
    """The CA's port is closed. The repair is to give up the host."""
    settings = {"directory": f"https://{GATEWAY}:1/directory", "agree-to-terms": "true"}
    config = {"apiVersion": "v1", "kind": "ConfigMap", "data": settings}
    _, ingress = site("web", tls=[{"secretName": "secure"}])
    ingress["metadata"] = {"name": "secure", "annotations": {"ingress.skiff.dev/acme": "true"}}
    ingress["spec"]["rules"][0]["host"] = "secure.test"

    scene.cluster.apply(config | {"metadata": {"name": "skiff-acme", "namespace": "kube-system"}}, ingress)
    yield {("Certificate", "secure")}
    scene.cluster.kubectl("delete", "ingress", "secure")


def short_cut(scene):
    with scene.any_machine().partitioned():
        time.sleep(8)


def restart(scene):
    """What an upgrade does to each machine."""
    scene.any_machine().restart()


def drain(scene):
    node = scene.random.choice([machine.name for machine in scene.cluster.machines if machine.name != "a1"])
    scene.cluster.kubectl("drain", node, "--ignore-daemonsets", "--delete-emptydir-data")
    scene.cluster.kubectl("uncordon", node)


def good_deploy(scene):
    scene.set_ledger(command=["sh", "-c", f"sleep {scene.random.choice([0, 15])}; {LEDGER}"])
    scene.cluster.kubectl("rollout", "restart", "deployment/web")
    scene.cluster.kubectl("rollout", "status", "deployment/web")


FAULTS = [
    *(power_cut, lost_quorum, one_way_cut, partial_cut, hung_disk, slow_disk, full_disk, wrong_clock),
    *(bad_deploy, broken_app, rejecting_bucket, failing_ca),
]
HARMLESS = [short_cut, restart, drain, good_deploy]
STORAGE_FAULTS = [power_cut, partial_cut, hung_disk, slow_disk, wrong_monitor_clock]
