"""A cluster with replicated storage on machines with systemd, so that they can reboot."""

from harness.installed_cluster import InstalledCluster
from harness.storage import StorageCluster, ceph_archive
from harness.storage_machine import StorageMachine
from harness.systemd_machine import SystemdMachine

LOOP_DEVICES = 64


class SystemdStorageMachine(StorageMachine, SystemdMachine):
    """Its /dev also has FUSE and the loop devices. In a container, systemd detaches none of them when it shuts down."""

    def _start(self):
        super()._start()
        nodes = ["fuse c 10 229", "loop-control c 10 237", *(f"loop{n} b 7 {n}" for n in range(LOOP_DEVICES))]
        self.sh("\n".join(f"mknod /dev/{node}" for node in nodes))

    def is_reachable(self):
        return self.pid is not None

    def power_off(self):
        with self._power:
            has_halted = self._init.poll() is not None
            (SystemdMachine if has_halted else StorageMachine).power_off(self)


class InstalledStorageCluster(InstalledCluster, StorageCluster):
    def __init__(self, bench, server_flags=()):
        archive = ceph_archive()
        super().__init__(bench, server_flags=server_flags, kind=SystemdStorageMachine)
        self.databases = []
        self.skiff("image", "import", archive)
        self.enable()
