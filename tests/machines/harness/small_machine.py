"""A machine with systemd, one core, little memory and a disk of its own."""

import os
import threading
from pathlib import Path

from harness.bench import Bench, run
from harness.systemd_machine import SystemdMachine

_MEMINFO_PERIOD_SECONDS = 0.5


def _meminfo(cgroup: Path, total: int) -> str:
    """The /proc/meminfo of a machine whose memory is this cgroup. Its length is constant."""
    stat = {name: int(value) for name, value in map(str.split, (cgroup / "memory.stat").read_text().splitlines())}
    if (cgroup / "memory.current").exists():
        used = int((cgroup / "memory.current").read_text())
        names = ("anon", "file", "active_file", "inactive_file")
    else:
        used = int((cgroup / "memory.usage_in_bytes").read_text())
        names = ("total_rss", "total_cache", "total_active_file", "total_inactive_file")

    anonymous, cached, active, inactive = (stat[name] for name in names)
    free = max(0, total - used)
    rows = {
        "MemTotal:": total,
        "MemFree:": free,
        "MemAvailable:": free + active + inactive,
        "Buffers:": 0,
        "Cached:": cached,
        "Active(file):": active,
        "Inactive(file):": inactive,
        "SwapTotal:": 0,
        "SwapFree:": 0,
        "AnonPages:": anonymous,
    }
    return "".join(f"{name:16}{size >> 10:8} kB\n" for name, size in rows.items())


class SmallMachine(SystemdMachine):
    """It runs on one core of the host, and its /proc/meminfo describes its memory cgroup.

    Its /var/lib is an ext4 file system in a sparse file, and can be read only while the machine is on.
    """

    memory_bytes = 2 << 30
    disk_size = "40G"

    def __init__(self, bench: Bench, name: str, octet: int) -> None:
        super().__init__(bench, name, octet)
        cores = sorted(os.sched_getaffinity(0))
        self._launcher = (*SystemdMachine._launcher, "taskset", "--cpu-list", str(cores[octet % len(cores)]))
        self._meminfo = self.dir / "meminfo"
        self._meminfo.touch()
        self._halting = threading.Event()
        self._reporter: threading.Thread | None = None
        self._disk = self.dir / "disk"
        run("mkfs.ext4", "-q", "-m", "0", "-E", "lazy_journal_init", "-d", self.var_lib, self._disk, self.disk_size)

    def _mount_var_lib(self) -> str:
        """Detaching a mounted loop device takes effect when the machine halts."""
        attach = f"loop=$(losetup --find --show --direct-io=on {self._disk})"
        return f"{attach}; mount -o noinit_itable $loop var/lib; losetup --detach $loop"

    def _connect(self) -> None:
        """This runs at each boot, when the cgroups exist and systemd has not started yet."""
        super()._connect()
        self.var_lib = Path(f"/proc/{self.pid}/root/var/lib")
        self.data_dir = self.var_lib / "skiff"

        cgroup = self._limit_memory()
        self._meminfo.write_text(_meminfo(cgroup, self.memory_bytes))
        self.run("mount", "--bind", self._meminfo, "/proc/meminfo")

        self._halting.clear()
        self._reporter = threading.Thread(target=self._report_memory, args=(cgroup,), daemon=True)
        self._reporter.start()

    def _limit_memory(self) -> Path:
        for cgroup in self._cgroups:
            for name in ("memory.max", "memory.limit_in_bytes"):
                if (cgroup / name).exists():
                    (cgroup / name).write_text(str(self.memory_bytes))
                    return cgroup

        raise AssertionError("a small machine needs the cgroup controller `memory`: enable it on this host")

    def _report_memory(self, cgroup: Path) -> None:
        # The file is overwritten in place, so that no reader finds it empty.
        with open(self._meminfo, "r+b", buffering=0) as file:
            while not self._halting.wait(_MEMINFO_PERIOD_SECONDS):
                os.pwrite(file.fileno(), _meminfo(cgroup, self.memory_bytes).encode(), 0)

    def power_off(self) -> None:
        self._halting.set()
        if self._reporter:
            self._reporter.join()
        super().power_off()
