"""Namespace machines for replicated storage, and the faults that they can suffer.

Loop devices and FUSE connections belong to the shared kernel, so a power cut has to release them.
"""

import contextlib
import fcntl
import os
import struct
from pathlib import Path

from harness.bench import Machine, run, wait_until

_EXT4_IOC_SHUTDOWN = 0x8004587D
_WITHOUT_LOG_FLUSH = 2
_FIFREEZE = 0xC0045877
_FITHAW = 0xC0045878


def _mounts(pid):
    """(device number, file system type) of each mount that a process sees."""
    lines = Path(f"/proc/{pid}/mountinfo").read_text().splitlines()
    return {(line.split()[2], line.split(" - ")[1].split()[0]) for line in lines}


def _loop_devices():
    """(name, sequence number) of each attached loop device, by device number. A reused name has a new sequence number."""
    found = {}
    for device in Path("/sys/block").glob("loop*"):
        with contextlib.suppress(OSError):
            if (device / "loop").exists():
                found[(device / "dev").read_text().strip()] = (device.name, (device / "diskseq").read_text())
    return found


@contextlib.contextmanager
def filled(directory):
    """Allocates every free block of a test's file system without writing it, which takes no space on the host."""
    filler = os.open(directory, os.O_TMPFILE | os.O_WRONLY)
    try:
        device = os.fstat(filler).st_dev
        assert f"{os.major(device)}:{os.minor(device)}" not in dict(_mounts("self")), f"{directory} is on the host"

        for shift in range(34, 11, -1):
            with contextlib.suppress(OSError):
                os.posix_fallocate(filler, os.fstat(filler).st_size, 1 << shift)
        assert os.fstatvfs(filler).f_bavail < 256, f"{directory} is not full"
        yield
    finally:
        os.close(filler)


class StorageMachine(Machine):
    is_isolated = False

    def boot(self):
        self._inherited_mounts = _mounts("self")
        return super().boot()

    def is_reachable(self):
        return self.is_running() and not self.is_isolated

    def cgroup_file(self, *names):
        """The first of these files that the machine's cgroups have: names differ between cgroup v1 and v2."""
        return next(cgroup / name for name in names for cgroup in self._cgroups if (cgroup / name).exists())

    def _freeze(self, is_frozen):
        control = self.cgroup_file("freezer.state", "cgroup.freeze")
        values = ("THAWED", "FROZEN") if control.name == "freezer.state" else ("0", "1")
        control.write_text(values[is_frozen])

    @contextlib.contextmanager
    def frozen(self):
        """Stops every process. The kernel still handles packets, unless the machine is also `partitioned`."""
        self._freeze(True)
        try:
            yield
        finally:
            self._freeze(False)

    @contextlib.contextmanager
    def partitioned(self):
        self.is_isolated = True
        try:
            with super().partitioned():
                yield
        finally:
            self.is_isolated = False

    def cpu_seconds(self):
        counter = self.cgroup_file("cpuacct.usage", "cpu.stat")
        words = counter.read_text().split()
        return int(words[0]) / 1e9 if counter.name == "cpuacct.usage" else int(words[1]) / 1e6

    def memory_bytes(self):
        """The anonymous and shared memory of all processes, which the kernel cannot reclaim."""
        stat = dict(line.split() for line in self.cgroup_file("memory.stat").read_text().splitlines())
        keys = ("total_rss", "total_shmem") if "total_rss" in stat else ("anon", "shmem")
        return sum(int(stat[key]) for key in keys)

    @contextlib.contextmanager
    def memory_limited(self, limit_bytes):
        control = self.cgroup_file("memory.limit_in_bytes", "memory.max")
        previous = control.read_text()
        wait_until(f"{self.name} fits in {limit_bytes} bytes", lambda: control.write_text(str(limit_bytes)))
        try:
            yield
        finally:
            control.write_text(previous)

    def unplug(self):
        """The instant of a power cut: nothing runs or leaves the machine afterwards. `power_off` cleans up."""
        self._freeze(True)
        self.bench.run("ip", "link", "set", self.name, "nomaster", check=False)

    def _own_mounts(self):
        return _mounts(self.pid) - self._inherited_mounts - _mounts("self")

    def abort_fuse_connections(self):
        connections = [number.split(":")[1] for number, kind in self._own_mounts() if kind.split(".")[0] == "fuse"]
        if connections:
            abort = 'cd /sys/fs/fuse; mount -t fusectl none connections; for n; do echo 1 >"connections/$n/abort"; done'
            run("unshare", "--mount", "sh", "-c", abort, "sh", *connections)

    def power_off(self):
        if self.pid is None:
            return

        self.unplug()
        attached = _loop_devices()
        loops = {attached[number] for number, _ in self._own_mounts() if number in attached}

        # A FUSE server that exits as the last user of a file system on its own export would wait for itself.
        self.abort_fuse_connections()
        super().power_off()

        def remaining():
            return loops & set(_loop_devices().values())

        for name, _ in remaining():
            run("losetup", "--detach", f"/dev/{name}", check=False)
        wait_until(f"the loop devices of {self.name} are released", lambda: not remaining())


class DiskMachine(StorageMachine):
    """Its /var/lib is an ext4 file system of its own, which can fill up and loses unsynced writes in a power cut.

    `var_lib` and `data_dir` can be read only while it is on.
    """

    def __init__(self, bench, name, octet):
        super().__init__(bench, name, octet)
        self._disk = self.dir / "disk"
        run("mkfs.ext4", "-q", "-m", "0", "-E", "lazy_journal_init", self._disk, "16G")

    def _mount_var_lib(self):
        return f"mount -o loop,noinit_itable {self._disk} /var/lib"

    def boot(self):
        super().boot()
        self.sh("losetup --direct-io=on $(findmnt -no SOURCE /var/lib | tail -n 1)")
        self.var_lib = Path(f"/proc/{self.pid}/root/var/lib")
        self.data_dir = self.var_lib / "skiff"
        return self

    @contextlib.contextmanager
    def _own_disk(self):
        """A descriptor of /var/lib, after checking that it is not a file system of the host."""
        root = os.open(self.var_lib, os.O_DIRECTORY)
        try:
            device = os.fstat(root).st_dev
            backing = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file")
            assert backing.read_text().strip() == str(self._disk.resolve())
            yield root
        finally:
            os.close(root)

    def unplug(self):
        super().unplug()
        with self._own_disk() as root:
            fcntl.ioctl(root, _EXT4_IOC_SHUTDOWN, struct.pack("I", _WITHOUT_LOG_FLUSH))

    @contextlib.contextmanager
    def file_system_frozen(self):
        """Every call that may write to /var/lib blocks."""
        with self._own_disk() as root:
            fcntl.ioctl(root, _FIFREEZE, 0)
            try:
                yield
            finally:
                fcntl.ioctl(root, _FITHAW, 0)

    @contextlib.contextmanager
    def disk_full(self):
        with self._own_disk(), filled(self.var_lib):
            yield
