"""Measures backups, restores and moves of a volume beside restic and rsync, on two machines.

It needs restic, rsync, sshd, 20 GB of disk and an idle host. Every time includes the final sync.
"""

import argparse
import contextlib
import os
import shutil
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

from benchmarks.recording import recording
from benchmarks.results import SKIFF, Table
from harness.bench import BINARY, Bench, Cluster, Machine, wait_until, workload
from harness.volume_backups import FLAGS
from harness.volumes import VOLUMES, claim, directory, pod_with, running_on


class Data(NamedTuple):
    """The number of files, and the size of each. Half of every 4 KiB is random."""

    title: str
    files: int
    size: int


class Cost(NamedTuple):
    seconds: float
    cpu_seconds: float


DATA = {"large": Data("Large files", 100, 50_000_000), "small": Data("Small files", 200_000, 4096)}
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


def measure(machine: Machine, script: str) -> Cost:
    os.sync()
    started = time.monotonic()
    cpu_before = cpu_seconds()
    machine.sh(f"{script} && sync", timeout=1800)
    return Cost(time.monotonic() - started, cpu_seconds() - cpu_before)


def report(table: Table, title: str, peer: Cost, skiff: Cost) -> None:
    for column, cost in zip(table.columns, (skiff, peer), strict=True):
        table.add(title, "s", cost.seconds, column, cost.cpu_seconds)


def compare_backups(table: Table, cluster: Cluster, volume: str, data: Data) -> None:
    s1, a1 = cluster.machines
    a1.sh(f"{RESTIC} init")
    peer = measure(a1, f"{RESTIC} backup {volume}")
    report(table, f"{data.title}: first backup", peer, measure(s1, f"{BINARY} backup create"))

    write_files(directory(cluster, "db"), range(0, data.files, 100), data.size)
    peer = measure(a1, f"{RESTIC} backup {volume}")
    report(table, f"{data.title}: backup after 1 % change", peer, measure(s1, f"{BINARY} backup create"))

    restore = f"{BINARY} backup restore {max(s1.data_dir.glob('backups/manual-*'))}"
    peer = measure(a1, f"{RESTIC} restore latest --target /var/lib/restic/out")
    remove(a1, "/var/lib/restic")
    local = measure(s1, f"{restore} --volumes-only --node a1 --data-dir /var/lib/out")
    report(table, f"{data.title}: restore to a local disk", peer, local)
    remove(s1, "/var/lib/out")

    remote = measure(s1, f"{restore} --volume db --name copy")
    report(table, f"{data.title}: restore onto another node", peer, remote)
    remove(a1, f"{VOLUMES}/restored-*")


def remove(machine: Machine, path: str) -> None:
    """Frees the space of large files. Small ones stay, because ext4 is slow to reuse the inodes of deleted files."""
    machine.sh(f"find {path} -size +1M -type f -delete")


def compare_moves(table: Table, cluster: Cluster, volume: str, data: Data) -> None:
    s1, a1 = cluster.machines
    key = cluster.bench.dir / "ssh-key"
    s1.sh(f"ssh-keygen -q -t ed25519 -N '' -f {key}; mkdir -p /run/sshd")
    s1.spawn("/usr/sbin/sshd", "-D", "-f/dev/null", f"-h{key}", f"-oAuthorizedKeysFile={key}.pub", "-oStrictModes=no")
    ssh = f"ssh -i {key} -oBatchMode=yes -oStrictHostKeyChecking=no -oUserKnownHostsFile=/dev/null"
    wait_until("sshd listens", lambda: a1.sh(f"{ssh} {s1.address} true"))
    peer = measure(a1, f"rsync -aHAX -e '{ssh}' {volume}/ {s1.address}:/var/lib/rsync")
    remove(s1, "/var/lib/rsync")

    report(table, f"{data.title}: move", peer, measure(s1, f"{BINARY} volume move db --to s1"))
    running_on(cluster, "db", "s1")
    stopped, started = ((directory(cluster, "db") / name).stat().st_mtime for name in ("stopped", "started"))
    table.note(f"With {data.title.lower()}, the moved pod was down for {started - stopped:.1f} s.")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("data", nargs="+", choices=DATA, help="5 GB in 100 files, or 200,000 files of 4 KiB")
    parser.add_argument("--only", choices=["backups", "moves"])
    arguments = parser.parse_args()
    if missing := [program for program in ("restic", "rsync", "ssh", "/usr/sbin/sshd") if not shutil.which(program)]:
        parser.error(f"{missing[0]} is missing; install restic, rsync and openssh-server")

    for name in arguments.data:
        data = DATA[name]
        with (
            recording("volumes", SKIFF, "restic or rsync") as table,
            contextlib.closing(Bench(Path(tempfile.mkdtemp(prefix="machines-")))) as bench,
        ):
            cluster = Cluster(bench, agents=1, server_flags=[*FLAGS, "--backup-no-images"])
            pod = pod_with("db")
            pod["containers"][0].update(command=["sh", "-c", TICK], readinessProbe=None)
            cluster.apply(claim("db"), workload("StatefulSet", "db", pod))
            running_on(cluster, "db", "a1")

            root = directory(cluster, "db")
            write_files(root, range(data.files), data.size)
            if arguments.only != "moves":
                compare_backups(table, cluster, f"{VOLUMES}/{root.name}", data)
            if arguments.only != "backups":
                compare_moves(table, cluster, f"{VOLUMES}/{root.name}", data)


if __name__ == "__main__":
    main()
