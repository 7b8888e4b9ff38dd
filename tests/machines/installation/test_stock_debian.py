"""The life of the Debian package on an unmodified Debian 13: AppArmor, swap, systemd-networkd and systemd-resolved."""

import json

import pytest

from harness.bench import BINARY, IMAGE, ROOT, run
from harness.tools import require_variable, require_virtual_machines
from harness.vm import TEST_TIMEOUT, VirtualMachine

pytestmark = [pytest.mark.long, pytest.mark.timeout(2 * TEST_TIMEOUT)]

ADDRESS = "10.0.2.15"
RESOLVER = "10.0.2.3"
PERMISSIVE = "skiff-permissive (enforce)"
DEFAULT = "skiff-default (enforce)"
IDLE = "trap exit TERM; sleep 1000000 & wait"
LABEL = "cat /proc/self/attr/current"
# The host has a profile for this path.
AS_TCPDUMP = (
    "mkdir -p /usr/bin; printf '#!/bin/sh\\nread label </proc/self/attr/current; echo $label' >/usr/bin/tcpdump; "
    "chmod +x /usr/bin/tcpdump; /usr/bin/tcpdump"
)
PROJECT = {
    "services": {
        "store": {
            "image": IMAGE,
            "command": ["sh", "-c", f"echo started >>/data/index.html; httpd -p 80 -h /data; {IDLE}", "store"],
            "volumes": ["data:/data"],
            "restart": "always",
        },
        "front": {
            "image": IMAGE,
            "command": ["sh", "-c", f"echo front >/tmp/index.html; httpd -p 80 -h /tmp; {IDLE}", "front"],
            "ports": ["8081:80"],
            "restart": "always",
        },
    },
    "volumes": {"data": {}},
}
STATE = """nft list tables; ls /sys/class/net; ip -4 route; ip rule; sort /sys/kernel/security/apparmor/profiles
    findmnt -rno TARGET | grep -e skiff -e kubelet || true
    find /sys/fs/cgroup /etc /run /usr /var/lib -maxdepth 4 -name '*skiff*' -not -path '/run/systemd/*'"""


def packages(directory):
    """The packages of the previous release and of the binary under test, by their names in the machine."""
    binaries = {"previous.deb": require_variable("SKIFF_RELEASE_0_3"), "current.deb": BINARY}
    for name, binary in binaries.items():
        (directory / name).mkdir()
        run("strip", "-o", directory / name / "skiff", binary)
        run(ROOT / ".ci/package", "amd64", directory / name, directory / name / "skiff", timeout=900)
    return {name: next((directory / name).glob("*.deb")) for name in binaries}


@pytest.fixture
def vm(bench):
    require_virtual_machines()
    files = {**packages(bench.dir), "busybox.tar": bench.image()}
    vm = bench.machines["debian"] = VirtualMachine(bench.dir, "trixie", files, stock=True)
    return vm


def main_pid(vm, name):
    """The first process of the container whose command ends with this name."""
    return vm.until(f"{name} runs", f"pgrep -P $(pgrep -d, -x skiff-pod) -f '^(/bin/)?sh -c .* {name}$'")


def project_pids(vm):
    return [main_pid(vm, name) for name in PROJECT["services"]]


def label_of(vm, name):
    return vm.sh(f"cat /proc/{main_pid(vm, name)}/attr/current")


def execute(vm, container, script):
    return vm.sh(f'skiff exec profiles -c {container} -- sh -c "$(cat)"', input=script, check=False)


def starts_of_the_store(vm):
    """Reads the store's volume from the front, by the store's name. The front must serve its published port."""
    name = f"timeout 20 nsenter -t {main_pid(vm, 'front')} -n -m /bin/wget -qO- http://store/"
    page = vm.until("the front reaches the store", name)
    assert vm.until("the published port serves", f"curl -fsS -m 20 http://{ADDRESS}:8081/") == "front"
    return page.count("started")


def check_the_system_is_stock(vm):
    vm.until("the boot is complete", "systemctl is-system-running")
    vm.sh("""systemctl is-active apparmor systemd-networkd systemd-resolved
        grep -q '^13' /etc/debian_version; grep -q swapfile /proc/swaps; [ -e /sys/fs/cgroup/cgroup.controllers ]
        grep -qx 'tcpdump (enforce)' /sys/kernel/security/apparmor/profiles
        grep -qx 'nameserver 127.0.0.53' /etc/resolv.conf""")


def install(vm):
    vm.sh("dpkg -i /opt/previous.deb; skiff install server; skiff image import /opt/busybox.tar")


def deploy(vm):
    vm.sh("mkdir -p /srv/shop; cd /srv/shop; cat >compose.yaml; skiff compose up -d", input=json.dumps(PROJECT))
    assert starts_of_the_store(vm) == 1


def check_upgrade_restarts_no_pod(vm):
    before = project_pids(vm)
    vm.sh("dpkg -i /opt/current.deb")
    vm.until("the new agent runs programs", "cd /srv/shop; skiff compose exec -T store true")

    assert starts_of_the_store(vm) == 1
    assert project_pids(vm) == before
    assert label_of(vm, "store") == "unconfined"


def start_pod_with_every_profile(vm):
    admin = {"capabilities": {"add": ["SYS_ADMIN", "SYS_PTRACE"]}}
    contexts = {
        "plain": admin,
        "privileged": {"privileged": True},
        "default": {**admin, "appArmorProfile": {"type": "RuntimeDefault"}},
        "unconfined": {"appArmorProfile": {"type": "Unconfined"}},
    }
    containers = [
        {"name": name, "image": IMAGE, "command": ["sh", "-c", IDLE, name], "securityContext": context}
        for name, context in contexts.items()
    ]
    spec = {"containers": containers, "shareProcessNamespace": True, "dnsPolicy": "Default"}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "profiles"}, "spec": spec}
    vm.sh("skiff apply -f -", input=json.dumps(pod))
    vm.until("the pod is ready", "skiff get pod profiles | grep 4/4")


def check_profiles(vm):
    labels = {"plain": PERMISSIVE, "privileged": PERMISSIVE, "default": DEFAULT, "unconfined": "unconfined"}
    assert {name: label_of(vm, name) for name in labels} == labels

    # The host's profile attaches only without one of Skiff's.
    for name, label in labels.items():
        assert (execute(vm, name, AS_TCPDUMP) == label) == (name != "unconfined"), name

    # The containers share /dev/shm, and each has the pid of its first process there.
    for name in labels:
        pid = main_pid(vm, name)
        vm.sh(f"awk '/^NSpid/ {{print $NF}}' /proc/{pid}/status >/proc/{pid}/root/dev/shm/{name}")

    attempts = {
        "mount": "mount -t tmpfs none /tmp && mount -o remount,ro /tmp && umount /tmp",
        "pivot": "unshare -m sh -c 'mount -t tmpfs none /tmp && cd /tmp && pivot_root . .'",
        "userns": "unshare -U true",
        # A privileged container has the host's link from /dev/log into this folder.
        "socket": "mkdir -p /run/systemd/journal; timeout 2 syslogd -n -O /dev/null & sleep 1; [ -S /dev/log ]",
        "signal": "kill -CONT $(cat /dev/shm/plain) $(cat /dev/shm/default)",
        "trace": "readlink /proc/$(cat /dev/shm/plain)/exe",
        "signal-unconfined": "kill -CONT $(cat /dev/shm/unconfined)",
    }
    script = "\n".join(f"({command}) >/dev/null 2>&1 && echo {name}" for name, command in attempts.items()) + "\ntrue"
    assert execute(vm, "plain", script).split() == list(attempts)
    assert execute(vm, "privileged", script).split() == list(attempts)
    assert execute(vm, "default", script).split() == ["userns", "socket", "signal", "trace"]
    assert execute(vm, "unconfined", attempts["signal"]) == ""


def check_builds_and_plain_containers(vm):
    dockerfile = f"FROM {IMAGE}\nRUN {AS_TCPDUMP} >/label\n"
    build = "mkdir -p /srv/image; cd /srv/image; cat >Dockerfile; skiff build --quiet -t labelled ."
    vm.sh(build, input=dockerfile)

    start = "skiff run --rm --network none"
    assert vm.sh(f"{start} labelled sh -c 'cat /label; /usr/bin/tcpdump'").splitlines() == [PERMISSIVE, PERMISSIVE]
    assert vm.sh(f"{start} --security-opt apparmor=unconfined labelled {LABEL}") == "unconfined"


def check_pods_get_the_resolver_behind_the_stub(vm):
    assert vm.sh(f"grep nameserver /proc/{main_pid(vm, 'plain')}/root/etc/resolv.conf") == f"nameserver {RESOLVER}"


def check_unloaded_profiles_return_and_are_reported(vm):
    vm.sh("systemctl reload apparmor")
    assert label_of(vm, "default") == DEFAULT

    vm.sh("aa-remove-unknown")
    assert label_of(vm, "default") == "unconfined"
    vm.until("it is a problem", "(skiff status || true) | grep 'skiff-default was unloaded'")

    # Without the parser, only what asks for confinement fails.
    vm.sh("mv /usr/sbin/apparmor_parser /root")
    assert "apparmor_parser is missing" in execute(vm, "default", LABEL)
    assert execute(vm, "plain", LABEL) == "unconfined"

    vm.sh("mv /root/apparmor_parser /usr/sbin")
    assert [execute(vm, name, LABEL) for name in ("default", "plain")] == [DEFAULT, PERMISSIVE]


def check_networkd_restarts(vm):
    routes = "ip -4 route show table all | sort; ip rule; ip -4 -br address"
    pids = project_pids(vm)
    vm.sh(f"({routes}) >/root/routes")

    restart = "systemctl restart systemd-networkd systemd-resolved"
    for action in (restart, "cd /sys/class/net; networkctl reconfigure en*"):
        vm.sh(f"{action}; /usr/lib/systemd/systemd-networkd-wait-online")
        vm.until("the routes are complete", f"({routes}) | diff /root/routes -")
        assert starts_of_the_store(vm) == 1

    assert project_pids(vm) == pids
    assert vm.sh("networkctl list --no-legend | grep -vc unmanaged") == "1"


def check_reboot(vm):
    vm.reboot()
    assert starts_of_the_store(vm) == 2
    assert label_of(vm, "store") == PERMISSIVE
    # A shutdown ends the pods that have no controller.
    vm.sh("skiff delete pod profiles")
    vm.until("no unit has failed", "systemctl is-system-running")
    vm.until("doctor finds no fault", "skiff doctor")


def uninstall(vm):
    vm.sh("skiff uninstall --yes --purge; dpkg --purge skiff")
    vm.sh("if pgrep -a skiff; then exit 1; fi")
    # Built images do not belong to the installation.
    vm.sh("rm -r /var/lib/skiff/build; rmdir /var/lib/skiff")


def test_the_package_installs_upgrades_reboots_and_uninstalls(vm):
    check_the_system_is_stock(vm)
    before = vm.sh(STATE)

    install(vm)
    deploy(vm)
    check_upgrade_restarts_no_pod(vm)
    start_pod_with_every_profile(vm)
    check_profiles(vm)
    check_builds_and_plain_containers(vm)
    check_pods_get_the_resolver_behind_the_stub(vm)
    check_unloaded_profiles_return_and_are_reported(vm)
    check_networkd_restarts(vm)
    check_reboot(vm)

    uninstall(vm)
    assert vm.sh(STATE) == before
