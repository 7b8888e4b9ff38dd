"""Installation on models of hosts that differ from a plain Debian machine."""

import json

import pytest

from harness.bench import BINARY, SUBNET
from harness.install_command import CONFIG
from harness.systemd_machine import SystemdMachine
from harness.workstation import SshMachine, boot_hosts

pytestmark = pytest.mark.long


def join_private_network(machine):
    """Gives it a second address behind a router, and returns its argument for `skiff cluster`."""
    address = f"10.0.0.{machine.octet}"
    device = f"private-{machine.name}"
    machine.bench.sh(f"""ip link add {device} mtu 1450 up type veth peer name eth1 mtu 1450 netns {machine.pid}
        ip address add 10.0.0.1/32 dev {device}; ip route add {address} dev {device}
        echo 1 >/proc/sys/net/ipv4/ip_forward""")
    machine.sh(f"""ip address add {address}/32 dev eth1; ip link set eth1 up
        ip route add 10.0.0.0/24 via 10.0.0.1 dev eth1 onlink""")
    return f"{machine.name},node-ip={address}"


def advertised(workstation):
    members = json.loads(workstation.skiff("member", "ls", "-o", "json").stdout)
    return sorted(member["api"].removesuffix(":6443") for member in members)


def test_servers_use_the_private_network_that_all_hosts_share(bench):
    workstation, machines = boot_hosts(bench, "s1", "s2", "s3")
    hosts = [join_private_network(machine) for machine in machines]
    for machine in machines:
        machine.sh(f"ip route add blackhole {SUBNET}.8/29")

    workstation.skiff("cluster", "create", "--servers=2", *hosts[:2])
    workstation.skiff("cluster", "add", hosts[2])
    workstation.skiff("cluster", "create", *hosts)

    assert advertised(workstation) == ["10.0.0.11", "10.0.0.12", "10.0.0.13"]


def test_servers_keep_their_public_addresses_while_those_work(bench):
    workstation, machines = boot_hosts(bench, "s1", "s2")
    workstation.skiff("cluster", "create", "--servers=2", *map(join_private_network, machines))

    assert advertised(workstation) == [machine.address for machine in machines]


def test_sudo_finds_skiff_with_rhels_secure_path(bench):
    machine = bench.boot("s1", SshMachine)
    machine.allow_sudo()
    machine.sh("echo 'Defaults secure_path = /sbin:/bin:/usr/sbin:/usr/bin' >>/etc/sudoers")
    machine.skiff("install", "server")

    sudo = "setpriv --reuid=alice sudo"
    assert "nothing was changed" in machine.sh(f"{sudo} skiff install server").stdout
    machine.sh(f"{sudo} skiff uninstall --yes; [ ! -L /usr/sbin/skiff ]")


def test_an_agent_joins_by_a_name_that_only_the_host_resolves(bench):
    server = bench.boot("s1", SystemdMachine)
    server.skiff("install", "server")
    token = server.skiff("token", "create").stdout.strip()

    agent = bench.boot("a1", SystemdMachine)
    agent.sh("cat >/usr/bin/getent", input=f'#!/bin/sh\n[ "$2" = pi.local ] && echo {server.address} STREAM pi.local\n')
    agent.skiff("install", "agent", "--server=pi.local:6443", "--token", token)
    assert f"{server.address}:6443" in agent.run("cat", CONFIG).stdout


def test_preflight_explains_an_old_kernel_and_an_unprivileged_container(bench):
    machine = bench.boot("s1", SystemdMachine)
    preflight = f"{BINARY} doctor --preflight"
    assert "unprivileged" not in machine.sh(preflight).stdout

    contained = machine.sh(f"unshare --map-root-user --net --mount {preflight}", check=False)
    assert "unprivileged container" in contained.stdout

    old = "-p SystemCallFilter=~mount_setattr -p SystemCallErrorNumber=ENOSYS"
    rejected = machine.sh(
        f"! systemd-run -p Type=oneshot -p StandardOutput=file:/run/out {old} {preflight} && cat /run/out"
    )
    assert "install Linux 5.12 or later" in rejected.stdout
