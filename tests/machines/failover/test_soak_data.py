"""A seeded mix of faults and operator mistakes loses no acknowledged write, and gives no volume a second writer.

Three servers and an agent run under systemd, with four PostgreSQL databases on different kinds of volume. After each
step the operator undoes the fault or runs the commands that Skiff names, and the whole cluster must work again.

The machines share a page cache, so a power cut loses no unsynced data; the store's fault tests cover that.
SKIFF_SOAK_SEED and SKIFF_SOAK_OPERATIONS choose another sequence or length, and SKIFF_SOAK_STEPS some kinds of step.
"""

import contextlib
import json
import os
import random
import re
import time

import pytest

from harness import postgres
from harness.bench import BINARY, KUBECTL, SUBNET, conditions, is_ready, wait_until, web_pod, workload
from harness.install_command import fails, join_flags, status
from harness.systemd_machine import SystemdMachine

pytestmark = [pytest.mark.long, pytest.mark.alone]

DATA = "/var/lib/skiff"
DATABASES = {"local": 30001, "recreated": 30002, "hostpath": 30003, "fenced": 30004}
TIMEOUT = 150
OPERATIONS = int(os.environ.get("SKIFF_SOAK_OPERATIONS", "300"))


class SoakMachine(SystemdMachine):
    """/srv is one directory on all machines, like a SAN."""

    hostname = None

    def _boot_script(self, mounts):
        more = f"mount --bind {self.bench.dir}/san srv; hostname {self.hostname or self.name}"
        return super()._boot_script(mounts).replace("pivot_root", f"{more}; pivot_root")

    @property
    def role(self):
        return "server" if self.name.startswith("s") else "agent"

    def systemctl(self, *arguments):
        self.run("systemctl", *arguments, f"skiff-{self.role}")

    def advice(self, text):
        """Waits until `skiff status`, or the end of the log that it refers to, has this text, and returns the text."""

        def messages():
            problems = " ".join(status(self)["problems"])
            journal = re.search(r"`(journalctl .*?)`", problems)
            return problems + (self.sh(f"{journal[1]} --since=-5s").stdout if journal else "")

        wait_until(f"{self.name} reports {text!r}", lambda: text in messages())
        return text


def databases():
    def item(kind, name, **spec):
        return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "spec": spec}

    def on_claim(name, **spec):
        return postgres.pod({"persistentVolumeClaim": {"claimName": name}}, **spec)

    size = {"storage": "1Gi"}
    local = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": size}}
    shared = {"accessModes": ["ReadWriteOncePod"], "storageClassName": "san"}
    host_path = postgres.pod({"hostPath": {"path": "/var/lib/database"}}, affinity=web_pod("s3")["affinity"])
    host = "kubernetes.io/hostname"
    return [
        item("PersistentVolumeClaim", "local", **local),
        item("PersistentVolumeClaim", "recreated", **local),
        item("PersistentVolume", "san", **shared, capacity=size, hostPath={"path": "/srv"}),
        item("PersistentVolumeClaim", "fenced", **shared, resources={"requests": size}),
        workload("StatefulSet", "local", on_claim("local", nodeSelector={host: "a1"})),
        workload(
            "Deployment", "recreated", on_claim("recreated", nodeSelector={host: "s2"}), strategy={"type": "Recreate"}
        ),
        workload("Deployment", "hostpath", host_path),
        workload("StatefulSet", "fenced", on_claim("fenced"), {"skiff.dev/failover": "fence"}),
        *(
            item("Service", name, type="NodePort", selector={"app": name}, ports=[{"port": 5432, "nodePort": port}])
            for name, port in DATABASES.items()
        ),
    ]


class Site:
    """The cluster, a machine outside it, and the random choices of one run."""

    def __init__(self, bench, seed):
        image = postgres.build_image(bench.dir)
        bench.run("install", "-d", "-o", postgres.USER_ID, bench.dir / "san")
        self.random = random.Random(seed)
        self.servers = [bench.boot(name, SoakMachine) for name in ("s1", "s2", "s3")]
        self.agent = bench.boot("a1", SoakMachine)
        self.machines = [*self.servers, self.agent]
        self.outsider = bench.boot("outsider", SoakMachine)
        self.writers = {name: postgres.Writer(self.machines, port) for name, port in DATABASES.items()}

        self.admin = self.servers[0]
        self.admin.skiff("install", "server", "--cluster-cidr=10.52.0.0/16", "--service-cidr=10.53.0.0/16")
        for machine in self.machines[1:]:
            self.join(machine)
        for machine in self.machines:
            machine.run("install", "-d", "-o", postgres.USER_ID, "/var/lib/database")

        self.admin.skiff("image", "import", image)
        self.admin.skiff(
            "apply", "-f", "-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": databases()})
        )
        self.admin.skiff("backup", "create", "/srv/first-day.tar.gz")

    def any_machine(self):
        return self.random.choice(self.machines)

    def any_server(self):
        return self.random.choice(self.servers)

    def server_other_than(self, machine):
        return next(server for server in self.servers if server is not machine)

    def outage(self):
        time.sleep(self.random.choice([0.3, 1.5, 3, 8]))

    def interrupt(self, machine, *arguments):
        signal = self.random.choice(["INT", "KILL"])
        machine.run("timeout", "-s", signal, f"{self.random.uniform(0.05, 3):.2f}", BINARY, *arguments, check=False)

    def get(self, resource):
        items = json.loads(self.admin.skiff("get", resource, "-o", "json").stdout)["items"]
        return {item["metadata"]["name"]: item for item in items}

    def join(self, machine):
        flags = ["--server"] if machine.role == "server" else []
        arguments = wait_until("a token is issued", lambda: join_flags(self.server_other_than(machine), *flags))
        machine.skiff("install", *arguments, timeout=300)

    def replace_store(self, server):
        """Follows the advice for a server whose store is lost or belongs to another cluster."""
        command = server.advice("skiff start-empty server").split()
        server.systemctl("stop")
        printed = server.run(*command, "--yes").stdout
        assert "skiff member rm" in printed and "skiff token create --server" in printed

        wait_until("the member is removed", lambda: self.server_other_than(server).skiff("member", "rm", server.name))
        self.join(server)

    def check(self):
        def is_complete():
            pods = self.get("pods")
            is_leased = conditions(pods.get("fenced-0", {})).get("skiff.dev/Leased") == "True"
            serving = [pod for pod in pods.values() if is_ready(pod) and "deletionTimestamp" not in pod["metadata"]]
            return is_leased and len(serving) == len(pods) == len(DATABASES)

        written = {name: len(writer.acknowledged) for name, writer in self.writers.items()}
        for machine in self.machines:
            wait_until(f"{machine.name} reports no problem", lambda m=machine: m.skiff("status"), TIMEOUT)
        wait_until("each database has one Ready pod", is_complete, TIMEOUT)

        for name, writer in self.writers.items():
            wait_until(f"{name} takes writes", lambda n=name, w=writer: len(w.acknowledged) > written[n], TIMEOUT)
            assert wait_until(f"{name} is read", writer.audit) == {"lost": [], "second writers": []}, name
        assert set(wait_until("the nodes are listed", lambda: self.get("nodes"))) == {m.name for m in self.machines}


def crash(site):
    site.any_machine().systemctl("kill", "--kill-whom=main", "--signal=KILL")


def stop_service(site):
    machine = site.any_machine()
    machine.systemctl("stop")
    site.outage()
    machine.systemctl("start")


def cut_network(site):
    with site.any_machine().partitioned():
        site.outage()


def cut_path_to_servers(site):
    with site.any_machine().dropping("tcp dport { 2380, 6443 }"):
        site.outage()


def lose_packets(site):
    with site.any_machine().dropping("oif eth0 numgen random mod 100 < 20"):
        site.outage()


def cut_power(site):
    machines = site.random.sample(site.machines, site.random.choice([1, 1, 1, 2, 4]))
    for machine in machines:
        machine.power_off()
    site.outage()
    for machine in machines:
        machine.boot()


def boot_with_new_name_and_address(site):
    machine = site.any_machine()
    machine.power_off()
    machine.hostname = f"dhcp-{site.random.randrange(1000)}"
    machine.octet ^= 64
    machine.address = f"{SUBNET}.{machine.octet}"
    machine.boot()


def boot_without(machine, directory):
    machine.power_off()
    away = directory.rename(machine.dir / "unmounted")
    machine.boot().advice("missing")
    away.rename(directory)


def mount_data_disk_late(site):
    machine = site.any_machine()
    boot_without(machine, machine.data_dir)


def mount_volume_late(site):
    machine = site.random.choice([site.agent, site.servers[1]])
    boot_without(machine, next(machine.data_dir.glob("agent/volumes/pvc-*")))


def lose_store(site):
    server = site.any_server()
    server.sh(f"systemctl stop skiff-server; rm -r {DATA}/server/store; systemctl start skiff-server")
    site.replace_store(server)


def repeat_install(site):
    site.join(site.any_machine())


def interrupt_install(site):
    machine = site.any_machine()
    install = ("install", machine.role, f"--max-pods={site.random.randrange(50, 100)}")
    site.interrupt(machine, *install)
    machine.skiff(*install)


def interrupt_backup(site):
    site.interrupt(site.any_server(), "backup", "create", f"/tmp/backup-{site.random.randrange(10**9)}", "--volumes")


def install_the_other_role(site):
    machine = site.any_machine()
    flags = ["--server"] if machine.role == "agent" else []
    fails(machine, "install", *join_flags(site.any_server(), *flags))


def join_with_conflict(site):
    conflict = site.random.choice(
        ["--service-cidr=10.43.0.0/16", "--name=s2", "--name=a1", "--stateful-failover=fence"]
    )
    fails(site.outsider, "install", *join_flags(site.any_server(), "--server"), conflict)


def abandon_join(site):
    site.interrupt(site.outsider, "install", *join_flags(site.any_server(), "--server"), "--no-agent")
    site.outage()
    site.outsider.skiff("uninstall", "--yes", "--purge")
    if "outsider" in site.admin.skiff("member", "ls").stdout:
        site.admin.skiff("member", "rm", "outsider")


def repair_a_healthy_machine(site):
    commands = ["recover --yes", "backup restore /srv/first-day.tar.gz"]
    commands += [f"start-empty {target} --yes" for target in ("server", "cluster", "node", "volume-disk")]
    fails(site.any_machine(), *site.random.choice(commands).split())


def recover_a_stopped_server(site):
    server = site.any_server()
    server.systemctl("stop")
    assert "quorum" in fails(server, "recover", "--yes")
    server.systemctl("start")


def recover_an_isolated_server(site):
    # Two clusters would each grant the fenced pod a lease, which the manual lists as a limit.
    fenced_node = site.get("pods")["fenced-0"]["spec"]["nodeName"]
    server = next(server for server in site.random.sample(site.servers, 2) if server.name != fenced_node)
    with server.partitioned():
        server.run(*server.advice("skiff recover").split(), "--yes")
    site.replace_store(server)


def remove_a_running_server(site):
    server = site.any_server()
    site.any_server().skiff("member", "rm", server.name)
    site.replace_store(server)


def delete_a_running_node(site):
    site.any_server().skiff("delete", "node", site.agent.name)
    site.agent.advice("token")
    site.outage()
    site.join(site.agent)


def force_delete_a_database(site):
    app = site.random.choice(["local", "recreated"])
    site.any_server().skiff("delete", "pods", "-l", f"app={app}", "--force", "--grace-period=0")


COMMON = [
    crash,
    stop_service,
    cut_network,
    cut_path_to_servers,
    lose_packets,
    cut_power,
    repeat_install,
    interrupt_install,
    interrupt_backup,
    install_the_other_role,
    join_with_conflict,
    repair_a_healthy_machine,
    force_delete_a_database,
]
RARE = [
    boot_with_new_name_and_address,
    mount_data_disk_late,
    mount_volume_late,
    lose_store,
    abandon_join,
    recover_a_stopped_server,
    recover_an_isolated_server,
    remove_a_running_server,
    delete_a_running_node,
]


def steps(chance):
    """Shuffled rounds that each have every kind of step."""
    chosen = os.environ.get("SKIFF_SOAK_STEPS", "").split()
    kinds = [step for step in COMMON + RARE if step.__name__ in chosen] or COMMON * 3 + RARE
    while True:
        yield from chance.sample(kinds, len(kinds))


@pytest.mark.timeout(600 + 60 * OPERATIONS)
def test_no_fault_or_mistake_loses_a_write(bench):
    seed = int(os.environ.get("SKIFF_SOAK_SEED", "1"))
    site = Site(bench, seed)

    with contextlib.ExitStack() as stack:
        for writer in site.writers.values():
            stack.enter_context(writer)
        site.check()

        for number, step in zip(range(OPERATIONS), steps(site.random), strict=False):
            print(f"{time.strftime('%T')} seed {seed}, step {number}: {step.__name__}", flush=True)
            step(site)
            site.check()

    print("acknowledged inserts:", {name: len(writer.acknowledged) for name, writer in site.writers.items()})


def test_a_node_that_is_deleted_twice_gets_its_full_lease_again(bench):
    site = Site(bench, seed=1)
    kubectl = [
        KUBECTL,
        "--kubeconfig",
        site.admin.data_dir / "server/admin.kubeconfig",
        "--cache-dir",
        bench.dir / "cache",
    ]
    kubectl.append(f"--server=https://{site.admin.address}:6443")

    with contextlib.ExitStack() as stack:
        for writer in site.writers.values():
            stack.enter_context(writer)
        site.check()

        for _ in range(2):
            # The pod has left a1 if the agent took longer than a lease to join again.
            if site.get("pods")["fenced-0"]["spec"]["nodeName"] != "a1":
                bench.run(*kubectl, "cordon", "s1", "s2", "s3")
                site.admin.skiff("delete", "pod", "fenced-0")
                site.check()
                bench.run(*kubectl, "uncordon", "s1", "s2", "s3")

            # Longer than the grace period of a new pod, and than the wait for a lease.
            time.sleep(11)
            assert site.get("pods")["fenced-0"]["spec"]["nodeName"] == "a1"

            site.admin.skiff("delete", "node", "a1")
            site.agent.advice("token")
            site.join(site.agent)
            site.check()
