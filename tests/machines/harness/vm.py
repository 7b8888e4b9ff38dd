"""A Debian virtual machine with systemd and cgroup v2, under qemu."""

import contextlib
import io
import itertools
import json
import os
import socket
import subprocess
import tarfile
import time
from pathlib import Path

from harness.bench import ROOT, CommandFailed, wait_until
from harness.vm_image import image

# Emulation is slow, and shares the CPU with other tests.
TIMEOUT = 1200
TEST_TIMEOUT = 3 * TIMEOUT

_GUEST_UNIT = """[Service]
ExecStart=/usr/bin/python3 /opt/vm_guest.py
Restart=always
RestartSec=1
"""
# With `restrict`, qemu's DHCP server offers an address but no router, and no packet leaves qemu.
_STOCK_NETWORK = """[Match]
Name=en*

[Network]
DHCP=ipv4
Gateway=10.0.2.2
DNS=10.0.2.3
"""
# The first process unpacks the test's files from the second disk, then becomes systemd.
_INIT = 'init=/bin/sh -- -c "tar -xf /dev/vdb -C / --skip-old-files; sync; exec /sbin/init"'


def _has_kvm():
    flags = Path("/proc/cpuinfo").read_text().split()
    return os.access("/dev/kvm", os.W_OK) and ("vmx" in flags or "svm" in flags)


def _write_disk(path, texts, files):
    with tarfile.open(path, "w", dereference=True) as tar:
        for name, text in texts.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(text)
            tar.addfile(entry, io.BytesIO(text.encode()))
        for name, source in files.items():
            tar.add(source, name)


class VirtualMachine:
    """`files` appear in the machine's /opt, and the shipped units in /opt/systemd.

    With `bench`, it has a network device on that bench's bridge. With `stock`, it is Debian's base system with
    AppArmor, swap and systemd-resolved, and systemd-networkd manages a device that leads nowhere.
    """

    def __init__(self, directory, suite, files, kernel_flags="", bench=None, stock=False, memory_mib=2048):
        self.name, self._ids = suite, itertools.count()
        self._console, disk, control = (directory / f"{suite}.{kind}" for kind in ("console", "tar", "control"))
        texts = {"etc/systemd/system/guest.service": _GUEST_UNIT}
        if stock:
            texts["etc/systemd/network/50-uplink.network"] = _STOCK_NETWORK
        else:
            kernel_flags = f"apparmor=0 systemd.mask=systemd-networkd-wait-online.service {kernel_flags}"
        files = {"vm_guest.py": Path(__file__).with_name("vm_guest.py"), "systemd": ROOT / "docs/systemd", **files}
        _write_disk(disk, texts, {f"opt/{name}": source for name, source in files.items()})
        system = image(suite, stock)
        command_line = (
            "root=/dev/vda rw console=ttyS0 quiet mitigations=off systemd.wants=guest.service "
            f"systemd.hostname=server {kernel_flags} {_INIT}"
        )
        # With -icount the guest's clock follows its instructions, so slow emulation causes no timeouts in the guest.
        # On a bench it has to keep the time of its peers instead.
        clock = [] if bench else ["-icount", "shift=0"]
        self._monitor = directory / f"{suite}.monitor"
        options = [
            *(["-enable-kvm", "-cpu", "host"] if _has_kvm() else ["-cpu", "Nehalem", *clock]),
            *("-M", "q35", "-m", str(memory_mib), "-nodefaults", "-display", "none"),
            *("-serial", f"file:{self._console}"),
            *("-kernel", system / "vmlinuz", "-initrd", system / "initrd.img", "-append", command_line),
            *("-drive", f"file={system}/root.ext4,format=raw,if=virtio,snapshot=on"),
            *("-drive", f"file={disk},format=raw,if=virtio,readonly=on"),
            *("-chardev", f"socket,id=control,path={control},server=on,wait=off", "-device", "virtio-rng-pci"),
            *("-device", "virtio-serial-pci", "-device", "virtserialport,chardev=control,name=control"),
            *("-qmp", f"unix:{self._monitor},server=on,wait=off"),
        ]
        launcher = ["nice"]
        if stock:
            options += ["-netdev", "user,id=uplink,restrict=on", "-device", "virtio-net-pci,netdev=uplink,romfile="]
        if bench:
            bench.sh(f"ip tuntap add {suite} mode tap; ip link set {suite} master bridge0 up")
            options += ["-netdev", f"tap,id=bench,ifname={suite},script=no,downscript=no"]
            options += ["-device", "virtio-net-pci,netdev=bench,romfile="]
            launcher = ["nsenter", f"--target={bench.pid}", "--net"]

        # With the parent-death signal, the machine cannot outlive the tests.
        self._qemu = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *launcher, "qemu-system-x86_64", *options])
        self._control, self._received = socket.socket(socket.AF_UNIX), b""
        wait_until("qemu listens", lambda: self._control.connect_ex(str(control)) == 0)
        self._boot_id = None
        self._wait_for_boot()

    def _request(self, script, input, timeout):
        request = {"id": next(self._ids), "script": script, "input": input, "timeout": TIMEOUT}
        self._control.settimeout(timeout)
        self._control.sendall(json.dumps(request).encode() + b"\n")
        while True:
            while b"\n" not in self._received:
                chunk = self._control.recv(65536)
                assert chunk, f"qemu of {self.name} exited"
                self._received += chunk
            line, self._received = self._received.split(b"\n", 1)
            # Responses to requests that timed out are skipped.
            if line.startswith(b'{"id": %d,' % request["id"]):
                return json.loads(line)

    def sh(self, script, input="", check=True, timeout=TIMEOUT + 30):
        """Runs a bash script as root and returns its output, with its errors if `check` is false."""
        done = self._request(script, input, timeout)
        if check and done["returncode"] != 0:
            raise CommandFailed(f"{self.name}: {script}: exit {done['returncode']}: {done['stdout']}{done['stderr']}")
        return (done["stdout"] + ("" if check else done["stderr"])).strip()

    def until(self, what, script):
        """Repeats a script until it succeeds, and returns its output."""

        # The pause is in the guest's time.
        retry = f"trap '[ $? = 0 ] || sleep 1' EXIT\n{script}"
        return wait_until(what, lambda: [self.sh(retry)], TIMEOUT)[0]

    def _wait_for_boot(self):
        def new_boot_id():
            boot_id = self.sh("cat /proc/sys/kernel/random/boot_id", timeout=20)
            time.sleep(1)
            return boot_id != self._boot_id and boot_id

        self._boot_id = wait_until(f"{self.name} boots", new_boot_id, TIMEOUT)

    def reboot(self):
        self.sh("systemd-run --quiet --on-active=1 --timer-property=AccuracySec=1s systemctl reboot")
        self._wait_for_boot()

    def _command_qemu(self, command):
        with socket.socket(socket.AF_UNIX) as monitor, monitor.makefile() as lines:
            monitor.settimeout(60)
            monitor.connect(str(self._monitor))
            for name in "qmp_capabilities", command:
                monitor.sendall(json.dumps({"execute": name}).encode())
                response = next(message for message in map(json.loads, lines) if message.keys() & {"return", "error"})
                assert "error" not in response, response

    @contextlib.contextmanager
    def paused(self):
        """Stops the guest's processors and its clock."""
        self._command_qemu("stop")
        try:
            yield
        finally:
            self._command_qemu("cont")

    @contextlib.contextmanager
    def power_cut(self):
        """The machine is off during the block, then boots with only what had reached its disk."""
        with self.paused():
            self._command_qemu("system_reset")
            yield
        self._wait_for_boot()

    def log(self):
        try:
            return self.sh("journalctl -n 40 -o cat -u 'skiff-*'", check=False, timeout=60)
        except OSError:
            return self._console.read_text(errors="replace")

    def power_off(self):
        self._qemu.kill()
        self._qemu.wait()
        self._control.close()
