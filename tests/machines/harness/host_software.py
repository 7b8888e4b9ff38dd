"""Software that runs on a host beside Skiff: packaged programs, firewalld and a DNS resolver."""

import contextlib

from harness.bench import wait_until
from harness.systemd_machine import overlay_layers
from harness.tools import fail_without

# A resolver on ADDRESS:53, UDP and TCP, whose answer to every query is ANSWER.
RESOLVER = """
import socket, sys
address, answer = sys.argv[1:]
tcp, udp = socket.create_server((address, 53)), socket.socket(type=socket.SOCK_DGRAM)
udp.bind((address, 53))
while True:
    query, client = udp.recvfrom(512)
    question = query[12 : query.index(0, 12) + 5]
    record = bytes.fromhex("c00c 0001 0001 0000012c 0004") + socket.inet_aton(answer)
    udp.sendto(query[:2] + bytes.fromhex("8180 0001 0001 0000 0000") + question + record, client)
"""


@contextlib.contextmanager
def installed(machine, program):
    """Mounts the unpacked packages on this machine only, with an /etc of its own."""
    machine.sh(f"""mkdir -p /run/etc/upper /run/etc/work
        mount -t overlay -o lowerdir={overlay_layers("/usr")} overlay /usr
        mount -t overlay -o lowerdir={overlay_layers("/etc")},upperdir=/run/etc/upper,workdir=/run/etc/work overlay /etc
        cp --remove-destination {machine.resolv_conf} /etc/resolv.conf""")
    try:
        if machine.sh(f"command -v {program}", check=False).returncode != 0:
            fail_without(program)
        yield
    finally:
        machine.sh("umount --lazy /etc /usr; rm -r /run/etc")


@contextlib.contextmanager
def running_firewalld(machine):
    machine.sh("mkdir -p /run/dbus; id messagebus || echo messagebus:x:990:990::/:/bin/false >>/etc/passwd")
    machine.spawn("dbus-daemon", "--system", "--nofork", "--nopidfile")
    wait_until("D-Bus runs", lambda: machine.sh("test -S /run/dbus/system_bus_socket"))
    daemon = machine.spawn("firewalld", "--nofork", "--log-file", "/run/firewalld.log")
    wait_until("firewalld runs", lambda: machine.run("firewall-cmd", "--state"))
    yield
    machine.sh("kill $(cat /run/firewalld.pid)")
    daemon.wait(60)
