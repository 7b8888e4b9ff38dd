"""The faults and harmless events of the verdict soak.

Each is a context manager of a `Scene`. A fault yields the subjects of which a problem must name one, and is repaired
when its block ends.
"""

import contextlib
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from backups import mock_bucket
from harness import preload
from harness.bench import BINARY, GATEWAY, SUBNET, Bench, Cluster, Machine, unprobed_pod, wait_until, web_pod, workload
from harness.faulty_machine import FaultyMachine
from harness.host_software import RESOLVER
from harness.preload import set_clock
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
# The same without a volume. It records the user agent of each request.
QUIET = "rm -f /tmp/crash" + LEDGER.replace("/data/", "/tmp/").replace(
    "\necho\n", '\necho; echo "$HTTP_USER_AGENT $HTTP_HOST $REQUEST_URI" >>/tmp/requests\n'
)

Subjects = set[tuple[str, str]]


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


def site_state(cluster: Cluster, host: str) -> str | None:
    return next((one["state"] for one in cluster.get("/skiff/health")["sites"] if one["subject"]["name"] == host), None)


def wait_for_site(cluster: Cluster, host: str, state: str) -> None:
    wait_until(f"{host} is {state}", lambda: site_state(cluster, host) == state, 90, 1)


def visit(cluster: Cluster, address: str, host: str) -> str:
    """Returns the status of one request from outside."""
    curl = ["curl", "-s", "--noproxy", "*", "-m", "5", "-o", "/dev/null", "-w", "%{http_code}"]
    return cluster.bench.run(*curl, "-H", f"Host: {host}", address, check=False).stdout


def store_certificate(cluster: Cluster, host: str, key_of: str) -> None:
    """Fills the Secret `quiet` with a certificate for one host and the key of that or another host."""
    for name in {host, key_of}:
        files = ["-keyout", cluster.bench.dir / f"{name}.key", "-out", cluster.bench.dir / f"{name}.crt"]
        names = ["-subj", f"/CN={name}", "-addext", f"subjectAltName=DNS:{name}"]
        cluster.bench.run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", *names, *files)

    sources = {"tls.crt": f"{host}.crt", "tls.key": f"{key_of}.key"}
    data = {key: (cluster.bench.dir / name).read_text() for key, name in sources.items()}
    secret = {"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls", "metadata": {"name": "quiet"}}
    cluster.apply(secret | {"stringData": data})


def in_quiet_pod(cluster: Cluster, command: str) -> str:
    return cluster.kubectl("exec", "deploy/quiet", "--", "sh", "-c", command).stdout


@contextlib.contextmanager
def quiet_site(cluster: Cluster, **spec: object) -> Iterator[None]:
    """The site quiet.test, which no client polls. It must be up again by itself after the block."""
    container = web_pod()["containers"][0] | {"command": ["sh", "-c", QUIET]}
    del container["readinessProbe"]
    pod = web_pod() | {"containers": [container]}
    cluster.apply(workload("Deployment", "quiet", pod), *site("quiet", **spec))
    wait_for_site(cluster, "quiet.test", "up")
    # Until then, its errors count as part of its start.
    time.sleep(20)

    yield
    wait_for_site(cluster, "quiet.test", "up")
    cluster.kubectl("delete", "ingress,service,deployment", "quiet")


@contextlib.contextmanager
def firewall(machine: Machine, rules: str) -> Iterator[None]:
    machine.run("nft", f"table inet host {{ chain in {{ type filter hook input priority 0; {rules}; }}; }}")
    yield
    machine.run("nft", "delete table inet host")


@contextlib.contextmanager
def broken_quiet_site(scene: Scene) -> Iterator[Subjects]:
    with quiet_site(scene.cluster):
        in_quiet_pod(scene.cluster, "touch /tmp/fail")
        assert [visit(scene.cluster, VIP, "quiet.test") for _ in range(5)] == ["500"] * 5
        yield {("Deployment", "quiet"), ("Site", "quiet.test")}
        in_quiet_pod(scene.cluster, "rm /tmp/fail")


@contextlib.contextmanager
def past_crashes(scene: Scene) -> Iterator[Subjects]:
    """The workload deserves a warning, but its site serves."""
    with quiet_site(scene.cluster):
        for pause in (0, 60):
            time.sleep(pause)
            in_quiet_pod(scene.cluster, "touch /tmp/crash")
            time.sleep(3)
            wait_until("it serves again", lambda: visit(scene.cluster, VIP, "quiet.test") == "200", pause=1)
        yield {("Deployment", "quiet")}
        assert site_state(scene.cluster, "quiet.test") == "up"


@contextlib.contextmanager
def wrong_key(scene: Scene) -> Iterator[Subjects]:
    store_certificate(scene.cluster, "quiet.test", key_of="quiet.test")
    with quiet_site(scene.cluster, tls=[{"secretName": "quiet"}]):
        store_certificate(scene.cluster, "quiet.test", key_of="other.test")
        yield {("Site", "quiet.test")}
        store_certificate(scene.cluster, "quiet.test", key_of="quiet.test")


@contextlib.contextmanager
def closed_port(scene: Scene) -> Iterator[Subjects]:
    victim = scene.any_machine()
    with firewall(victim, "tcp dport 80 drop"):
        yield machines(victim)


@contextlib.contextmanager
def undelivered_virtual_ip(scene: Scene) -> Iterator[Subjects]:
    drop = f"table ip cloud {{ chain in {{ type filter hook prerouting priority -400; ip daddr {VIP} drop; }}; }}"
    for server in scene.cluster.servers:
        server.run("nft", drop)
    # An address that works is probed only this often, so clients feel this fault for longer than the others.
    time.sleep(30)
    yield {("VirtualIp", VIP)}
    for server in scene.cluster.servers:
        server.run("nft", "delete table ip cloud")


def needs_secret(name: str) -> list[dict[str, object]]:
    """A Secret, and a Deployment of that name whose pod does not start without it."""
    pod = unprobed_pod(0)
    pod["containers"][0]["envFrom"] = [{"secretRef": {"name": name}}]
    return [{"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}}, workload("Deployment", name, pod)]


@contextlib.contextmanager
def deleted_secret(scene: Scene) -> Iterator[Subjects]:
    scene.cluster.apply(*needs_secret("mailer"))
    scene.cluster.wait_for_pods(1, "mailer")

    scene.cluster.kubectl("delete", "secret", "mailer")
    yield {("Deployment", "mailer")}
    scene.cluster.kubectl("delete", "deployment", "mailer")


@contextlib.contextmanager
def repeated_oom_kills(scene: Scene) -> Iterator[Subjects]:
    pod = unprobed_pod(0)
    leak = "trap exit TERM; sleep 45 & wait; exec dd if=/dev/zero of=/dev/null bs=64M count=1"
    pod["containers"][0] |= {"command": ["sh", "-c", leak], "resources": {"limits": {"memory": "20Mi"}}}
    scene.cluster.apply(workload("Deployment", "leak", pod))

    def restarts() -> list[int]:
        return [one["status"]["containerStatuses"][0]["restartCount"] for one in scene.cluster.pods("leak").values()]

    scene.cluster.wait_for_pods(1, "leak")
    wait_until("it was killed twice", lambda: restarts() == [2], 180, 1)
    yield {("Deployment", "leak")}
    scene.cluster.kubectl("delete", "deployment", "leak")


@contextlib.contextmanager
def hung_schedule(scene: Scene) -> Iterator[Subjects]:
    job = {"spec": {"template": {"spec": unprobed_pod(0, restartPolicy="Never")}}}
    spec = {"schedule": "@every 5s", "concurrencyPolicy": "Forbid", "jobTemplate": job}
    scene.cluster.apply({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "dump"}, "spec": spec})
    yield {("CronJob", "dump")}
    scene.cluster.kubectl("delete", "cronjob", "dump")


@contextlib.contextmanager
def dead_resolver(scene: Scene) -> Iterator[Subjects]:
    """The machines' resolver does not run until the repair."""
    lookup = ["exec", "deploy/ledger", "--", "nslookup", "-type=a", "outside.test"]
    assert scene.cluster.kubectl(*lookup, check=False).returncode != 0
    yield {("Cluster", "")}

    with running_resolver(scene.cluster.bench):
        wait_until("lookups work", lambda: scene.cluster.kubectl(*lookup), pause=1)


@contextlib.contextmanager
def running_resolver(bench: Bench) -> Iterator[None]:
    """Also outlasts the next probe of each node."""
    command = ["nsenter", "--target", str(bench.pid), "--net", sys.executable, "-c", RESOLVER, GATEWAY, "192.0.2.1"]
    with subprocess.Popen(command) as resolver:
        try:
            yield
            time.sleep(7)
        finally:
            resolver.kill()


@contextlib.contextmanager
def read_only_disk(scene: Scene) -> Iterator[Subjects]:
    victim = scene.cluster["a2"]
    victim.stop_file_system()
    yield machines(victim)
    victim.power_off()
    victim.boot().start()


def firewall_for_a_cdn(scene: Scene) -> None:
    with firewall(scene.any_machine(), f"ip saddr {GATEWAY} accept; tcp dport 80 drop"):
        time.sleep(70)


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
    *(broken_quiet_site, past_crashes, wrong_key, closed_port, undelivered_virtual_ip),
    *(deleted_secret, repeated_oom_kills, hung_schedule, dead_resolver, read_only_disk),
]
HARMLESS = [short_cut, restart, drain, good_deploy, firewall_for_a_cdn]
STORAGE_FAULTS = [power_cut, partial_cut, hung_disk, slow_disk, wrong_monitor_clock]
