"""A namespace machine whose first process is systemd: `bench.boot(NAME, SystemdMachine)`.

It has a root directory of its own, with a minimal /etc, an empty /usr/local and an overlay of the host's /usr and the
unpacked packages, all of which survive a power cut. It cannot change the host: /dev has only the basic devices, /sys
and all sysctls but those of its network are read-only, its cgroups are a subtree, and no unit of the distribution
starts except the journal.
"""

import os
import shlex
import signal
import threading
from pathlib import Path

from harness.bench import BINARY, ENVIRONMENT, KUBECTL, LONG_FAILURE_TIMEOUTS, ROOT, Machine, wait_until
from harness.tools import require_variable

SYSTEMD = "/usr/lib/systemd/systemd"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"
DIRECTORIES = (
    "etc/systemd/system etc/systemd/system.conf.d usr proc sys dev run tmp root home mnt opt srv var/lib/dpkg var/log "
    "var/tmp ../usr/upper/local/bin ../usr/work"
)
FILES = {
    "etc/passwd": "root:x:0:0::/root:/bin/sh\nalice:x:1000:1000::/home/alice:/bin/sh\n",
    "etc/group": "root:x:0:\nalice:x:1000:\n",
    "etc/hosts": "127.0.0.1 localhost\n",
    "etc/resolv.conf": "",
    "etc/systemd/system.conf.d/test.conf": "[Manager]\nLogTarget=journal\nShowStatus=no\n",
    "etc/systemd/journald.conf": "[Journal]\nStorage=volatile\nReadKMsg=no\nAudit=\n",
    "etc/systemd/system/sysinit.target": "[Unit]\nDefaultDependencies=no\nWants=systemd-journald.service\n",
}


def unpacked_trees():
    """The trees of the packages that tests/tools/install unpacks instead of installing, such as systemd and ufw."""
    return [Path(tree) for tree in require_variable("SKIFF_UNPACKED").split(":")]


def overlay_layers(directory):
    """The `lowerdir` of an overlay that adds the unpacked packages to the host's /usr or /etc."""
    return shlex.quote(":".join(f"{tree}{directory}" for tree in [*unpacked_trees(), ""]))


class SystemdMachine(Machine):
    """`skiff` runs the binary under test from where it was built, and `sh` finds an installed one.

    The repository, the bench's directory and kubectl are readable at their usual paths. After a reboot from inside, the
    machine boots again with a new boot ID, unless `returns_from_reboot` is false. `boots` counts its boots.
    """

    # With the parent-death signal, the machine cannot outlive the tests.
    _launcher = ("setpriv", "--pdeathsig", "KILL")

    def __init__(self, bench, name, octet):
        super().__init__(bench, name, octet)
        self.boots = 0
        self.returns_from_reboot = True
        self._power = threading.RLock()
        self.root = root = self.dir / "root"
        for directory in DIRECTORIES.split():
            (root / directory).mkdir(parents=True, exist_ok=True)
        (root / "tmp").chmod(0o1777)
        (self.var_lib / "dpkg").mkdir()
        os.setxattr(self.dir / "usr/upper/local", "trusted.overlay.opaque", b"y")
        for path, text in {**FILES, "etc/machine-id": os.urandom(16).hex() + "\n"}.items():
            (root / path).write_text(text)
        # Only the services get these: `skiff install` would copy them from its environment into the configuration.
        timeouts = " ".join(f"{name}={ENVIRONMENT[name]}" for name in LONG_FAILURE_TIMEOUTS if name in ENVIRONMENT)
        (root / "etc/systemd/system.conf.d/timeouts.conf").write_text(f"[Manager]\nDefaultEnvironment={timeouts}\n")
        for link in ("bin", "sbin", "lib", "lib64"):
            (root / link).symlink_to(f"usr/{link}")
        (root / "var/run").symlink_to("/run")
        (root / "etc/os-release").symlink_to("/usr/lib/os-release")
        (root / "etc/systemd/system/systemd-journald-audit.socket").symlink_to("/dev/null")

    def _boot_script(self, mounts):
        shared = {ROOT, Path(BINARY).resolve().parent, Path(KUBECTL).resolve().parent, self.bench.dir}
        shared = sorted(shlex.quote(str(path)) for path in shared if not path.is_relative_to("/usr"))
        is_unified = mounts[0][0] == "/sys/fs/cgroup"
        usr = self.dir / "usr"
        layers = overlay_layers("/usr")
        script = [
            f"hostname {self.name}; ip link set lo up; mount --bind {self.root} {self.root}; cd {self.root}",
            f"mount -t overlay -o lowerdir={layers},upperdir={usr}/upper,workdir={usr}/work overlay usr",
            "for dir in usr/lib/systemd/{system/*.wants,system-generators}; do mount -t tmpfs -o ro empty $dir; done",
            f"[ -e etc/alternatives ] || cp -a /etc/alternatives etc; {self._mount_var_lib()}",
            f"mount --bind {self.resolv_conf} etc/resolv.conf",
            *(f"mkdir -p .{path}; mount --bind -o ro {path} .{path}" for path in shared),
            "mount -t tmpfs -o mode=755 run run; mount -t tmpfs -o mode=755 dev dev; mkdir dev/pts dev/shm",
            "cp -a /dev/{null,zero,full,random,urandom,tty} dev; ln -s pts/ptmx dev/ptmx",
            "[ ! -e /dev/net/tun ] || { mkdir dev/net; cp -a /dev/net/tun dev/net; }",
            "mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts; mount -t tmpfs shm dev/shm",
            "mount -t proc proc proc; mount --bind proc/sys/net proc/sys/net; mount --rbind proc/sys proc/sys",
            "mount -o remount,bind,ro proc/sys",
            "[ ! -e proc/sysrq-trigger ] || mount --bind /dev/null proc/sysrq-trigger",
            f"mount --bind {self.dir}/boot_id proc/sys/kernel/random/boot_id",
            # systemd would mount every controller that this file lists.
            "head -1 proc/cgroups >run/cgroups; mount --bind run/cgroups proc/cgroups",
            "mount -t sysfs -o ro sysfs sys",
            "" if is_unified else "mount -t tmpfs -o mode=755 cgroup sys/fs/cgroup",
            *(f"mkdir -p .{point}; mount -t {kind} -o {options} cgroup .{point}" for point, kind, options, _ in mounts),
            "mkdir sys/fs/cgroup/init" if is_unified else "",
            "pivot_root . mnt; cd /; umount --lazy /mnt; mount --make-rshared /",
            "echo up; read -r _",
            "exec setpriv --bounding-set -sys_module,-sys_time,-sys_rawio "
            f"env -i container=bench {SYSTEMD} --unit=multi-user.target </dev/null >/dev/null",
        ]
        return "\n".join(script)

    def _mount_var_lib(self):
        return f"mount --bind {self.var_lib} var/lib"

    def boot(self):
        self._start()
        threading.Thread(target=self._follow_reboots, daemon=True).start()
        return self

    def _follow_reboots(self):
        """reboot(2) in a PID namespace only kills its first process, with SIGHUP.

        The parent-death signal comes when the starting thread ends, so this one lasts as long as the boots it starts.
        """
        init = self._init
        while init.wait() == -signal.SIGHUP:
            with self._power:
                if self.pid is None or self._init is not init:
                    return
                self.power_off()
                if not self.returns_from_reboot:
                    return
                self._start()
                init = self._init

    def power_off(self):
        with self._power:
            super().power_off()

    def _start(self):
        super().boot()
        self.boots += 1
        self._init.stdin.write(b"\n")
        self._init.stdin.flush()
        wait_until(f"{self.name} boots", lambda: self.sh("systemctl is-active multi-user.target systemd-journald"))

    def _inside(self, *command):
        return super()._inside("env", "-i", f"PATH={PATH}", "HOME=/root", *command)

    def log(self):
        journal = self.sh("journalctl -n 60 -o cat", check=False).stdout if self.pid else ""
        return super().log() + journal
