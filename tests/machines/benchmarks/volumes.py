"""Measures backups, restores and moves of a volume beside restic and rsync, on two machines. Run it as root:

SKIFF_BINARY=$PWD/target/release/skiff tests/machines/benchmark volumes large small

It needs restic, rsync, sshd, 20 GB of disk and an idle host. Every time includes the final sync.
"""

import argparse
import contextlib
import os
import re
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from backups.test_backup_incremental import FLAGS, directory
from harness.bench import BINARY, Bench, Cluster, Machine, wait_until, workload
from volumes.test_volumes import VOLUMES, claim, pod_with, running_on

# The number of files, and the size of each. Half of every 4 KiB is random.
DATA = {"large": (100, 50_000_000), "small": (200_000, 4096)}
RESTIC = "RESTIC_PASSWORD=x restic -q --cache-dir /var/lib/restic/cache -r /var/lib/restic/repository"
# Skiff reads files that are younger than this a second time.
SETTLE_SECONDS = 10
# The pod keeps changing one file, and notes when it starts and stops.
TICK = "cd /db; touch started; trap 'touch stopped; exit' TERM; while :; do echo >>log; sleep 0.2; done"


def write_files(root: Path, numbers: range, size: int) -> None:
    for number in numbers:
        path = root / f"{number // 500}/{number}"
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(b"".join(os.urandom(2048).ljust(4096) for _ in range(size // 4096)))
    time.sleep(SETTLE_SECONDS)


def cpu_seconds() -> float:
    user, nice, system, _idle, _iowait, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")


def largest_process_mb(program: str) -> int:
    sizes = [0]
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            if program in os.path.basename(os.readlink(f"/proc/{pid}/exe")):
                sizes += map(int, re.findall(r"RssAnon:\s+(\d+)", Path(f"/proc/{pid}/status").read_text()))
    return max(sizes) * 1024 // 10**6


@contextlib.contextmanager
def sampling(read: Callable[[], int]) -> Iterator[list[int]]:
    samples = [read()]
    stop = threading.Event()

    def repeat() -> None:
        while not stop.wait(0.2):
            samples.append(read())

    threading.Thread(target=repeat).start()
    try:
        yield samples
    finally:
        stop.set()


def measure(name: str, machine: Machine, script: str, *peer_seconds: float) -> float:
    """Prints the time, the host's CPU time, the largest process's anonymous memory and the speed relative to peers."""
    os.sync()
    started = time.monotonic()
    cpu_before = cpu_seconds()
    with sampling(lambda: largest_process_mb(name.split()[0])) as memory:
        machine.sh(f"{script} && sync", timeout=1800)

    seconds = time.monotonic() - started
    ratios = "".join(f"  {peer / seconds:.2f}x" for peer in peer_seconds)
    print(f"{name:34}{seconds:6.1f} s {cpu_seconds() - cpu_before:6.1f} s CPU {max(memory):4} MB{ratios}", flush=True)
    return seconds


def compare_backups(cluster: Cluster, volume: str, count: int, size: int) -> None:
    s1, a1 = cluster.machines
    a1.sh(f"{RESTIC} init")
    stored = []
    folders = [(a1, "/var/lib/restic/repository"), (s1, "/var/lib/skiff/backups")]
    for name in "backup", "backup of 1 %":
        if stored:
            write_files(directory(cluster, "db"), range(0, count, 100), size)
        peer = measure(f"restic {name}", a1, f"{RESTIC} backup {volume}")
        measure(f"skiff {name}", s1, f"{BINARY} backup create", peer)
        stored.append([int(machine.sh(f"du -sb {folder}").stdout.split()[0]) for machine, folder in folders])
    for program, first, second in zip(["restic", "skiff"], *stored, strict=True):
        print(f"{program} stores {first / 1e6:.0f} MB, and then adds {second / first - 1:.1%}")
    print(f"inconsistent backups: {len(cluster.events('BackupInconsistent'))}")

    restore = f"{BINARY} backup restore {max(s1.data_dir.glob('backups/manual-*'))}"
    peer = measure("restic restore", a1, f"{RESTIC} restore latest --target /var/lib/restic/out")
    remove(a1, "/var/lib/restic")
    measure("skiff restore", s1, f"{restore} --volumes-only --node a1 --data-dir /var/lib/out", peer)
    remove(s1, "/var/lib/out")
    measure("skiff restore onto another node", s1, f"{restore} --volume db --name copy", peer)
    remove(a1, f"{VOLUMES}/restored-*")


def remove(machine: Machine, path: str) -> None:
    """Frees the space of large files. Small ones stay, because ext4 is slow to reuse the inodes of deleted files."""
    machine.sh(f"find {path} -size +1M -type f -delete")


def compare_moves(cluster: Cluster, volume: str) -> None:
    s1, a1 = cluster.machines
    key = cluster.bench.dir / "ssh-key"
    s1.sh(f"ssh-keygen -q -t ed25519 -N '' -f {key}; mkdir -p /run/sshd")
    s1.spawn("/usr/sbin/sshd", "-D", "-f/dev/null", f"-h{key}", f"-oAuthorizedKeysFile={key}.pub", "-oStrictModes=no")
    ssh = f"ssh -i {key} -oBatchMode=yes -oStrictHostKeyChecking=no -oUserKnownHostsFile=/dev/null"
    wait_until("sshd listens", lambda: a1.sh(f"{ssh} {s1.address} true"))
    peer = measure("rsync over SSH", a1, f"rsync -aHAX -e '{ssh}' {volume}/ {s1.address}:/var/lib/rsync")
    remove(s1, "/var/lib/rsync")

    measure("skiff move", s1, f"{BINARY} volume move db --to s1", peer)
    running_on(cluster, "db", "s1")
    stopped, started = ((directory(cluster, "db") / name).stat().st_mtime for name in ("stopped", "started"))
    print(f"the pod was down for {started - stopped:.1f} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("data", nargs="+", choices=DATA, help="5 GB in 100 files, or 200,000 files of 4 KiB")
    parser.add_argument("--only", choices=["backups", "moves"])
    arguments = parser.parse_args()

    for name in arguments.data:
        count, size = DATA[name]
        print(f"{count} files of {size} bytes", flush=True)
        with contextlib.closing(Bench(Path(tempfile.mkdtemp(prefix="machines-")))) as bench:
            cluster = Cluster(bench, agents=1, server_flags=[*FLAGS, "--backup-no-images"])
            pod = pod_with("db")
            pod["containers"][0].update(command=["sh", "-c", TICK], readinessProbe=None)
            cluster.apply(claim("db"), workload("StatefulSet", "db", pod))
            running_on(cluster, "db", "a1")

            root = directory(cluster, "db")
            write_files(root, range(count), size)
            if arguments.only != "moves":
                compare_backups(cluster, f"{VOLUMES}/{root.name}", count, size)
            if arguments.only != "backups":
                compare_moves(cluster, f"{VOLUMES}/{root.name}")


if __name__ == "__main__":
    main()
