"""The shipped units on Debian 12 and 13, with real systemd and cgroup v2, beside Docker and ufw or firewalld.

A virtual machine runs both units: the server on the host, and the agent in a network namespace behind the host's
firewall. The cluster starts on the previous release.
"""

import contextlib
import json
import tempfile
from pathlib import Path

import pytest

from harness.bench import BINARY, IMAGE, run, service, web_pod, workload
from harness.tools import require_variable, require_virtual_machines
from harness.vm import TEST_TIMEOUT, VirtualMachine

pytestmark = [pytest.mark.long, pytest.mark.timeout(TEST_TIMEOUT)]

SUITES = {"debian12": "bookworm", "debian13": "trixie"}
NODES = ("server", "agent")
MEMORY_LIMIT = 64 << 20
# For each firewall: how an operator turns it on, and how to see that it drops forwarded packets.
FIREWALLS = {
    "ufw": ("ufw allow 6443/tcp; ufw --force enable", "iptables -S FORWARD | grep ufw-reject-forward"),
    "firewalld": (
        "firewall-offline-cmd --add-port 6443/tcp; systemctl enable --now firewalld",
        "nft list chain inet firewalld filter_FORWARD | grep reject",
    ),
}
LINK_UNIT = """[Unit]
Before=skiff-server.service skiff-agent.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=sh -ec 'ip netns add agent; ip link add lan0 up type veth peer name lan0 netns agent; \\
    ip address add 192.0.2.11/24 dev lan0; ip route add default via 192.0.2.1; \\
    ip -n agent link set lo up; ip -n agent link set lan0 up; ip -n agent address add 192.0.2.12/24 dev lan0'
[Install]
WantedBy=multi-user.target
"""
AGENT_IN_NAMESPACE = """[Service]
ExecStart=
ExecStart=nsenter --net=/run/netns/agent /usr/local/bin/skiff agent --server ${SERVER} $OPTIONS
"""


@pytest.fixture
def boot(bench):
    """Boots a machine for the length of a `with` block. Its log appears in the report of a failed test."""
    require_virtual_machines()
    previous = require_variable("SKIFF_PREVIOUS")

    # Each agent copies its binary into memory, which is slow under emulation.
    for name, binary in {"skiff": BINARY, "skiff-previous": previous}.items():
        run("strip", "-o", bench.dir / name, binary)
    files = {name: bench.dir / name for name in ("skiff", "skiff-previous", bench.image().name)}

    @contextlib.contextmanager
    def boot(release, **options):
        with tempfile.TemporaryDirectory(dir=bench.dir) as directory:
            vm = bench.machines[directory] = VirtualMachine(Path(directory), SUITES[release], files, **options)
            try:
                yield vm
            finally:
                bench.machines.pop(directory).power_off()

    return boot


def apply(vm, *objects):
    vm.sh("skiff apply -f -", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))


def web_daemon_set(name):
    pod = web_pod(terminationGracePeriodSeconds=5)
    pod["containers"][0]["resources"] = {"limits": {"memory": str(MEMORY_LIMIT)}}
    return workload("DaemonSet", name, pod)


def web_pids(vm, app, count=2):
    """The main processes of the pods of a DaemonSet, which are the children of the pods' helpers."""
    find = f"pgrep -P $(pgrep -d, -x skiff-pod) -f '^sh -c trap.* web {app}-'"
    return vm.until(f"the pods of {app} run", f'pids=$({find}); [ $(wc -w <<<"$pids") = {count} ]; echo $pids').split()


def cgroup_of(vm, pid):
    return vm.sh(f"cut -d: -f3 /proc/{pid}/cgroup")


def assert_serves(vm, app):
    """From the pod of each node, the Service's name leads to the pods of both nodes."""
    for pid in web_pids(vm, app):
        request = f"timeout 10 nsenter -t {pid} -n -m /bin/wget -qO- http://{app}.default.svc.cluster.local/"
        responders = f"for _ in $(seq 8); do {request} || break; done | sort -u | wc -l"
        vm.until(f"both pods of {app} respond", f"[ $({responders}) = 2 ]")


def assert_agents_connected(vm):
    vm.until("both units run", "systemctl is-active skiff-server; systemctl is-active skiff-agent")
    pods = "pods=$(skiff get pods -l app=old -o name); [ $(wc -w <<<$pods) = 2 ]"
    vm.until("exec works on both nodes", pods + "; for pod in $pods; do skiff exec ${pod#pod/} -- true; done")


def assert_firewalls_active(vm):
    vm.until("Docker has its rules", "iptables -S FORWARD | grep DOCKER-USER")
    vm.until(f"{vm.firewall} has its rules", FIREWALLS[vm.firewall][1])


def start_previous_release(vm):
    vm.sh("cat >/etc/systemd/system/link.service", input=LINK_UNIT)
    drop_in = "/etc/systemd/system/skiff-agent.service.d"
    vm.sh(f"mkdir -p {drop_in} /etc/skiff; cat >{drop_in}/namespace.conf", input=AGENT_IN_NAMESPACE)
    # The previous release's units had no ExecStopPost.
    vm.sh("""install /opt/skiff-previous /usr/local/bin/skiff; cd /opt/systemd
        for unit in skiff-{server,agent}.service; do grep -v ^ExecStopPost $unit >/etc/systemd/system/$unit; done
        systemctl enable --now link skiff-server""")
    token = vm.until("the API serves", "skiff token create | grep -o '^K[^ ]*'")
    options = "--node-name agent --data-dir /var/lib/skiff-agent --cgroup skiff-agent"
    settings = f"SERVER=192.0.2.11:6443\nSKIFF_TOKEN={token}\nOPTIONS={options}\n"
    vm.sh("cat >/etc/skiff/agent.env; systemctl enable --now skiff-agent", input=settings)
    vm.until("the image is imported", "skiff image import /opt/busybox.tar")
    apply(vm, web_daemon_set("old"), service("old", "10.43.0.101"))
    assert_serves(vm, "old")


@pytest.fixture(params=[f"{release}-{firewall}" for release in SUITES for firewall in FIREWALLS])
def vm(request, boot):
    """A server and an agent of the previous release, each with a pod of the DaemonSet `old`."""
    release, firewall = request.param.split("-")
    with boot(release) as vm:
        vm.firewall = firewall
        start_previous_release(vm)
        yield vm


def check_upgrade_adopts_pods_inside_the_units_cgroup(vm):
    before = web_pids(vm, "old")
    # Docker sets its DROP policy only if it is the one that turns forwarding on, as it is at boot.
    vm.sh(f"{FIREWALLS[vm.firewall][0]}; systemctl enable --now docker; iptables -P FORWARD DROP")
    assert_firewalls_active(vm)
    vm.sh("""install /opt/skiff /usr/local/bin/skiff; install -m 644 /opt/systemd/* /etc/systemd/system/
        systemctl daemon-reload; systemctl restart skiff-server skiff-agent""")
    assert_agents_connected(vm)
    assert_serves(vm, "old")
    assert web_pids(vm, "old") == before
    assert {cgroup_of(vm, pid).split("/")[2] for pid in before} == {f"skiff-{node}.service" for node in NODES}


def check_new_pods_live_outside_the_unit(vm):
    apply(vm, web_daemon_set("new"), service("new", "10.43.0.102"))
    assert_serves(vm, "new")
    for pid in web_pids(vm, "new"):
        tree = cgroup_of(vm, pid).split("/")[1]
        assert tree in ("skiff", "skiff-agent")
        assert cgroup_of(vm, vm.sh(f"ps -o ppid= -p {pid}")) == f"/{tree}/helpers"
        assert vm.sh(f"prlimit -p {pid} --nofile -o SOFT,HARD --noheadings").split() == ["1048576"] * 2


def check_units_restart_and_pods_keep_their_processes_and_limits(vm, action):
    before = {app: web_pids(vm, app) for app in ("old", "new")}
    main_pids = {node: vm.sh(f"systemctl show -P MainPID skiff-{node}") for node in NODES}
    vm.sh(action.format(pids=" ".join(main_pids.values())))
    for node, former in main_pids.items():
        vm.until(f"the {node} has a new process", f"systemctl show -P MainPID skiff-{node} | grep -vx -e 0 -e {former}")
    assert_agents_connected(vm)
    for app, pids in before.items():
        assert_serves(vm, app)
        assert web_pids(vm, app) == pids
        for pid in pids:
            assert vm.sh(f"cat /sys/fs/cgroup{cgroup_of(vm, pid)}/memory.max") == str(MEMORY_LIMIT)


def check_container_of_an_adopted_pod_can_restart(vm):
    before = web_pids(vm, "old")
    vm.sh(f"kill -9 {' '.join(before)}")
    vm.until("the containers are gone", f"! ps -p {','.join(before)}")
    assert_serves(vm, "old")


def check_memory_limit_covers_swap(vm):
    vm.sh("fallocate -l 512M /swap; chmod 600 /swap; mkswap /swap; swapon /swap")
    command = ["dd", "if=/dev/zero", "of=/dev/null", "bs=200M", "count=1"]
    container = {"name": "c", "image": IMAGE, "command": command, "resources": {"limits": {"memory": "32Mi"}}}
    spec = {"restartPolicy": "Never", "containers": [container]}
    apply(vm, {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "hog"}, "spec": spec})
    reason = "skiff get pod hog -o 'jsonpath={.status.containerStatuses[0].state.terminated.reason}' | grep ."
    assert vm.until("the pod exits", reason) == "OOMKilled"


def check_reboot_brings_pods_services_and_dns_back(vm):
    vm.reboot()
    assert_firewalls_active(vm)
    for app in ("old", "new"):
        assert_serves(vm, app)
    assert_agents_connected(vm)


def test_pods_outlive_an_upgrade_restarts_and_crashes_and_return_after_a_reboot(vm):
    check_upgrade_adopts_pods_inside_the_units_cgroup(vm)
    check_new_pods_live_outside_the_unit(vm)
    for action in ("systemctl restart skiff-server skiff-agent", "kill -9 {pids}"):
        check_units_restart_and_pods_keep_their_processes_and_limits(vm, action)
    check_container_of_an_adopted_pod_can_restart(vm)
    check_memory_limit_covers_swap(vm)
    check_reboot_brings_pods_services_and_dns_back(vm)


def test_up_works_from_a_login_scope_without_the_cpu_controller(boot):
    with boot("debian12") as vm:
        vm.sh("install /opt/skiff /usr/local/bin/skiff")
        in_scope = "systemd-run --quiet --scope --slice=user-0.slice"
        assert "cpu" not in vm.sh(f"{in_scope} cat /sys/fs/cgroup/user.slice/user-0.slice/cgroup.controllers").split()
        vm.sh(f"{in_scope} skiff up --agents 1; skiff image import /opt/busybox.tar")
        apply(vm, web_daemon_set("web"))
        assert cgroup_of(vm, web_pids(vm, "web", count=1)[0]).startswith("/skiff/")
        vm.sh("skiff down; [ ! -e /sys/fs/cgroup/skiff ]")


def test_missing_memory_controller_is_named(boot):
    with boot("debian12", kernel_flags="cgroup_disable=memory") as vm:
        assert "cgroup_enable=memory" in vm.sh("/opt/skiff up --agents 1", check=False)


def test_uninstall_restores_cgroups_and_firewalld(boot):
    # The firewalld of Debian 13 locks its table, so Skiff uses its trusted zone.
    state = """firewall-cmd --zone=trusted --list-sources; nft list tables; ls /sys/class/net; ip route
        find /sys/fs/cgroup /etc /run /usr/local /var/lib -maxdepth 3 -name '*skiff*' -not -path '/run/systemd/*'"""
    with boot("debian13") as vm:
        vm.sh(f"{FIREWALLS['firewalld'][0]}; firewall-cmd --zone=trusted --add-source=198.51.100.0/24")
        vm.sh(
            "ip link add lan0 up type veth peer name lan1; ip link set lan1 up; ip address add 192.0.2.11/24 dev lan0"
        )
        before = vm.sh(state)
        vm.sh("/opt/skiff install server --advertise 192.0.2.11; skiff image import /opt/busybox.tar")
        apply(vm, web_daemon_set("web"))
        (pid,) = web_pids(vm, "web", count=1)
        vm.until("the pods are trusted", "firewall-cmd --zone=trusted --list-sources | grep 10.42.0.0/16")
        vm.sh(f"skiff uninstall --yes --purge; [ ! -e /proc/{pid} ]")
        assert vm.sh(state) == before
