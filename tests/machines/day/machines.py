"""Three small servers with systemd, and the world around them: a laptop, DNS, a CA and a receiver of alerts."""

import os
import threading
from pathlib import Path

from harness.bench import GATEWAY, Bench
from harness.installed_cluster import InstalledCluster
from harness.providers import Bind, Pebble, on
from harness.receiver import Receiver
from harness.systemd_machine import SystemdMachine
from harness.tools import require_variable
from harness.workstation import Laptop

MEMORY_BYTES = 2 << 30
_MEMINFO_PERIOD_SECONDS = 0.5


def _meminfo(cgroup: Path) -> str:
    """The /proc/meminfo of a machine whose memory is this cgroup. Its length is constant."""
    stat = {name: int(value) for name, value in map(str.split, (cgroup / "memory.stat").read_text().splitlines())}
    if (cgroup / "memory.current").exists():
        used = int((cgroup / "memory.current").read_text())
        names = ("anon", "file", "active_file", "inactive_file")
    else:
        used = int((cgroup / "memory.usage_in_bytes").read_text())
        names = ("total_rss", "total_cache", "total_active_file", "total_inactive_file")

    anonymous, cached, active, inactive = (stat[name] for name in names)
    free = max(0, MEMORY_BYTES - used)
    rows = {
        "MemTotal:": MEMORY_BYTES,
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
    """It runs on one core of the host, and its memory cgroup has 2 GiB, which its /proc/meminfo describes."""

    def __init__(self, bench: Bench, name: str, octet: int) -> None:
        super().__init__(bench, name, octet)
        cores = sorted(os.sched_getaffinity(0))
        self._launcher = (*SystemdMachine._launcher, "taskset", "--cpu-list", str(cores[octet % len(cores)]))
        self._meminfo = self.dir / "meminfo"
        self._meminfo.touch()
        self._halting = threading.Event()
        self._reporter: threading.Thread | None = None

    def _connect(self) -> None:
        """This runs at each boot, when the cgroups exist and systemd has not started yet."""
        super()._connect()
        cgroup = self._limit_memory()
        self._meminfo.write_text(_meminfo(cgroup))
        self.run("mount", "--bind", self._meminfo, "/proc/meminfo")

        self._halting.clear()
        self._reporter = threading.Thread(target=self._report_memory, args=(cgroup,), daemon=True)
        self._reporter.start()

    def _limit_memory(self) -> Path:
        for cgroup in self._cgroups:
            for name in ("memory.max", "memory.limit_in_bytes"):
                if (cgroup / name).exists():
                    (cgroup / name).write_text(str(MEMORY_BYTES))
                    return cgroup

        raise AssertionError("a small machine needs the cgroup controller `memory`: enable it on this host")

    def _report_memory(self, cgroup: Path) -> None:
        # The file is overwritten in place, so that no reader finds it empty.
        with open(self._meminfo, "r+b", buffering=0) as file:
            while not self._halting.wait(_MEMINFO_PERIOD_SECONDS):
                os.pwrite(file.fileno(), _meminfo(cgroup).encode(), 0)

    def power_off(self) -> None:
        self._halting.set()
        if self._reporter:
            self._reporter.join()
        super().power_off()


class Production:
    """A cluster as its owner sets it up before the first deploy. Every name of the zone leads to all servers."""

    def __init__(self, bench: Bench) -> None:
        self.bench = bench
        enter = bench.after_halt.enter_context
        dns = enter(Bind(*on(bench)))
        ca = enter(Pebble(*on(bench), f"{GATEWAY}:53"))
        self.ca_file = ca.root()

        self.cluster = InstalledCluster(bench, server_flags=ca.flags, kind=SmallMachine)
        self.servers: list[SmallMachine] = self.cluster.servers
        capacities = [node["status"]["capacity"] for node in self.cluster.get("/api/v1/nodes")["items"]]
        assert {(one["cpu"], one["memory"]) for one in capacities} == {("1", "2Gi")}, capacities

        self.addresses = [server.address for server in self.servers]
        dns.update(*(f"update add *.{dns.zone} 60 A {address}" for address in self.addresses))

        self.receiver = enter(Receiver(bench))
        self.receiver.add_to(self.cluster)
        self.cluster.skiff("image", "import", require_variable("SKIFF_DAY_IMAGES"))
        self.laptop = Laptop(bench).log_in(self.cluster)
