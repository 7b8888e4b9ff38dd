"""The test machine that every orchestrator gets: it has its own disk, and keeps the daemons' changes from the host."""

import os
from pathlib import Path

from harness.bench import ROOT, run
from harness.storage_machine import DiskMachine

TOOLS = Path(os.environ.get("SKIFF_TOOLS", ROOT / "target/tools")).resolve() / "peers"
SECTOR_BYTES = 512

# The daemons write to these directories, which a machine shares with the host.
_SHARED_DIRECTORIES = ("/etc", "/opt", "/usr/libexec")
# The kubelet and dockerd set these, and no namespace covers them.
_GLOBAL_SYSCTLS = (
    "vm/overcommit_memory",
    "vm/panic_on_oom",
    "kernel/panic",
    "kernel/panic_on_oops",
    "kernel/keys/root_maxkeys",
    "kernel/keys/root_maxbytes",
)


class PeerMachine(DiskMachine):
    # The kubelet requires this controller.
    _has_cpuset = True
    variables: tuple[str, ...] = ("HOME=/var/lib/home",)

    def _boot_script(self, mounts: object) -> str:
        # runc reads the mount table, where it would find the inherited mounts that the machine's own ones cover.
        return f"umount --no-mtab --lazy /sys/fs/cgroup\n{super()._boot_script(mounts)}"

    def _inside(self, *command: object) -> list[str]:
        path = f"PATH={TOOLS}/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        return list(super()._inside("env", "-i", path, *self.variables, *command))

    def boot(self) -> "PeerMachine":
        super().boot()
        script = ["mkdir -p /var/lib/home /var/lib/log", "mount --bind /var/lib/log /var/log"]

        for directory in _SHARED_DIRECTORIES:
            layer = f"/var/lib/layers{directory}"
            options = f"lowerdir={directory},upperdir={layer}/upper,workdir={layer}/work"
            script.append(f"mkdir -p {layer}/upper {layer}/work; mount -t overlay -o {options} overlay {directory}")
        script.append(f"cp --remove-destination {self.resolv_conf} /etc/resolv.conf")

        for sysctl in _GLOBAL_SYSCTLS:
            copy = f"/run/sysctl-{Path(sysctl).name}"
            script.append(f"cat /proc/sys/{sysctl} >{copy}; mount --bind {copy} /proc/sys/{sysctl}")

        self.sh("\n".join(script))
        return self

    def check_daemons(self) -> None:
        for child in self._children:
            program = child.args[child.args.index("setsid") + 1]
            assert child.poll() is None, f"{program} on {self.name} exited with {child.returncode}"

    def path(self, inside: str) -> Path:
        """The host's path to one of the machine's files."""
        return Path(f"/proc/{self.pid}/root{inside}")

    def write(self, path: str, text: str) -> None:
        self.run("install", "-D", "--mode=600", "/dev/stdin", path, input=text)

    def written_bytes(self) -> int:
        """Flushes the disk, and returns all that was written to it, including the file system's journal."""
        run("sync", "--file-system", self.var_lib)
        device = self.var_lib.stat().st_dev
        counters = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()
        return int(counters[6]) * SECTOR_BYTES
