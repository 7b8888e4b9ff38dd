"""Measures replicated storage on three machines: set-up, failover, memory, and speed beside local-path. Run it as root:

SKIFF_BINARY=$PWD/target/release/skiff tests/machines/benchmark storage speed failover crowd

It needs PostgreSQL, 12 GB of disk and an idle host. CPU time is that of the three machines' processes and the client,
without kernel threads.
"""

import argparse
import itertools
import os
import re
import statistics
import tempfile
import time
from pathlib import Path

from benchmarks.volumes import sampling
from harness.bench import Bench, is_ready, wait_until, web_pod, workload
from harness.commit_log import CommitLog
from harness.postgres import INSTALLATION
from harness.storage import CLASS, Database, StorageCluster, claim

BLOCK = os.urandom(4096)


def report(name: str, result: str) -> None:
    print(f"{name:58} {result}", flush=True)


def cpu_seconds(cluster: StorageCluster) -> float:
    own = os.times()
    client = own.user + own.system + own.children_user + own.children_system
    return client + sum(machine.cpu_seconds() for machine in cluster.machines)


def mount_volume(cluster: StorageCluster, storage_class: str) -> Path:
    """Starts a pod with a new volume, and returns the volume's path through the pod's root."""
    volumes = [{"name": "scratch", "persistentVolumeClaim": {"claimName": storage_class}}]
    pod = web_pod(volumes=volumes)
    cluster.apply(claim(storage_class, "512Mi", storage_class), workload("StatefulSet", storage_class, pod))

    def pids() -> list[int]:
        return [pid for (_, name), pid in cluster.web_servers().items() if name == f"{storage_class}-0"]

    return Path(f"/proc/{wait_until('the pod runs', pids)[0]}/root/scratch")


def write_synced(path: Path, megabytes: int) -> None:
    with path.open("wb", buffering=0) as file:
        for _ in range(megabytes):
            file.write(BLOCK * 256)
        os.fsync(file)


def measure_idle(cluster: StorageCluster, name: str) -> None:
    time.sleep(3)
    before = cpu_seconds(cluster)
    time.sleep(5)
    percent = (cpu_seconds(cluster) - before) / 5 / len(cluster.machines) * 100
    report(f"Idle machine, {name}", f"{largest_machine_mb(cluster)} MB, {percent:.1f}% of a core")


def largest_machine_mb(cluster: StorageCluster) -> int:
    return max(machine.memory_bytes() for machine in cluster.machines) // 10**6


def measure_files(cluster: StorageCluster, storage_class: str, volume: Path, seconds: int) -> None:
    started = time.monotonic()
    write_synced(volume / "file", 256)
    report(f"{storage_class}: sequential write", f"{256 / (time.monotonic() - started):.0f} MiB/s")

    for name, mode, sync in ("overwrite and fdatasync", "r+b", os.fdatasync), ("append and fsync", "wb", os.fsync):
        latencies_ms = []
        with (volume / "file").open(mode, buffering=0) as file:
            cpu_before = cpu_seconds(cluster)
            deadline = time.monotonic() + seconds / 2
            while (started := time.monotonic()) < deadline and file.tell() < 256 << 20:
                file.write(BLOCK)
                sync(file)
                latencies_ms.append((time.monotonic() - started) * 1000)

        cpu_ms = (cpu_seconds(cluster) - cpu_before) * 1000 / len(latencies_ms)
        percentiles = statistics.quantiles(latencies_ms, n=100)
        result = f"p50 {percentiles[49]:.2f} ms, p99 {percentiles[98]:.2f} ms, {cpu_ms:.2f} ms CPU each"
        report(f"{storage_class}: 4 KiB {name}", result)


def measure_pgbench(storage_class: str, database: Database, seconds: int) -> None:
    def pgbench(*flags: str) -> str:
        target = f"host={database.machine().address} port={database.port} user=postgres sslmode=disable"
        return database.cluster.bench.run(INSTALLATION / "bin/pgbench", *flags, target, timeout=seconds + 300).stdout

    pgbench("--initialize", "--scale=8")
    for clients in 1, 8:
        database.query("checkpoint")
        cpu_before = cpu_seconds(database.cluster)
        output = pgbench(f"--client={clients}", f"--time={seconds}")

        cpu_ms = (
            (cpu_seconds(database.cluster) - cpu_before)
            * 1000
            / int(re.search(r"actually processed: (\d+)", output)[1])
        )
        rate = float(re.search(r"tps = (\S+)", output)[1])
        latency = re.search(r"latency average = (\S+)", output)[1]
        report(f"{storage_class}: pgbench -c {clients}", f"{rate:.0f} tps, {latency} ms, {cpu_ms:.2f} ms CPU each")
    database.query("checkpoint")


def measure_speed(cluster: StorageCluster, storage_class: str, volume: Path, seconds: int) -> None:
    database = Database(cluster, f"pgbench-{storage_class}", size="1Gi", storage_class=storage_class)
    with sampling(lambda: largest_machine_mb(cluster)) as memory:
        measure_files(cluster, storage_class, volume, seconds)
        measure_pgbench(storage_class, database, seconds)
    report(f"{storage_class}: peak memory of a machine, without page cache", f"{max(memory)} MB")
    cluster.kubectl("delete", "statefulset,pvc", database.name, storage_class)


def place(database: Database, node: str) -> None:
    if database.machine().name != node:
        others = [machine.name for machine in database.cluster.machines if machine.name != node]
        database.cluster.kubectl("cordon", *others)
        database.cluster.kubectl("delete", "pod", database.pod()["metadata"]["name"])
        wait_until(f"{database.name} runs on {node}", lambda: database.machine().name == node)
        database.cluster.kubectl("uncordon", *others)


def measure_failover(cluster: StorageCluster, cuts: int) -> None:
    """Cuts each machine in turn, so the leaders of Skiff and of Ceph's monitors are among the victims."""
    moved = Database(cluster, "moved", prefer="s1", size="256Mi")
    other = Database(cluster, "other", prefer="s2", size="256Mi")
    outages = []
    stalls = []

    with CommitLog(moved) as moved_log, CommitLog(other) as other_log:
        for victim, survivor in itertools.islice(itertools.pairwise(itertools.cycle(cluster.machines)), cuts):
            place(moved, victim.name)
            place(other, survivor.name)
            other_log.wait_for_commit()
            old_server = moved_log.wait_for_commit().server
            time.sleep(3)

            cut = time.monotonic()
            victim.power_off()
            outages.append(moved_log.wait_for_commit(other_than=old_server, since=cut).acknowledged - cut)
            other_log.wait_for_commit()
            stalls.append(other_log.longest_stall(cut))
            report(f"  cut of {victim.name}", f"first commit {outages[-1]:.1f} s, other volume {stalls[-1]:.1f} s")

            cluster.power_on(victim)
            cluster.wait_for_nodes()
            cluster.wait_for_health()
            moved_log.check()
            other_log.check()

    for name, times in ("Power cut to the first commit elsewhere", outages), ("Stall of another volume", stalls):
        report(name, f"p50 {statistics.median(times):.1f} s, {min(times):.1f} to {max(times):.1f} s in {cuts} cuts")


def measure_crowd(cluster: StorageCluster, volumes: int) -> None:
    """Cuts a machine with many volumes. Each pod syncs a file to its volume before it writes its page."""
    victim = cluster.machines[-1]
    others = [machine.name for machine in cluster.machines[:-1]]
    pod = web_pod(volumes=[])
    container = pod["containers"][0]
    container["command"][2] = "date >>/scratch/starts && sync /scratch/starts || exit; " + container["command"][2]
    del container["readinessProbe"]
    settings = {"podManagementPolicy": "Parallel", "volumeClaimTemplates": [claim("scratch", "16Mi")]}

    cluster.kubectl("cordon", *others)
    cluster.apply(workload("StatefulSet", "crowd", pod, replicas=volumes, **settings))
    wait_until("all pods run", lambda: sum(map(is_ready, cluster.pods("crowd").values())) == volumes, 600, pause=1)
    cluster.kubectl("uncordon", *others)
    time.sleep(3)

    def have_synced() -> bool:
        pids = [pid for (_, name), pid in cluster.web_servers().items() if name.startswith("crowd-")]
        return sum(Path(f"/proc/{pid}/root/tmp/index.html").exists() for pid in pids) == volumes

    cpu_before = sum(cluster[name].cpu_seconds() for name in others)
    cut = time.monotonic()
    victim.power_off()
    wait_until("all pods have moved", have_synced, timeout=600, pause=0.25)
    seconds = time.monotonic() - cut
    cpu = sum(cluster[name].cpu_seconds() for name in others) - cpu_before
    report(f"Power cut to a sync on all of {volumes} volumes", f"{seconds:.1f} s, {cpu:.1f} s CPU")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="+", choices=["speed", "failover", "crowd"])
    parser.add_argument("--cuts", type=int, default=9, help="the number of power cuts")
    parser.add_argument("--seconds", type=int, default=20, help="the length of a pgbench run")
    parser.add_argument("--volumes", type=int, default=30, help="the number of volumes of the part crowd")
    options = parser.parse_args()

    bench = Bench(Path(tempfile.mkdtemp(prefix="machines-")))
    try:
        cluster = StorageCluster(bench, enable=False)
        if "speed" in options.parts:
            measure_idle(cluster, "without replicated storage")
            measure_speed(cluster, "local-path", mount_volume(cluster, "local-path"), options.seconds)

        started = time.monotonic()
        cluster.enable()
        volume = mount_volume(cluster, CLASS)
        write_synced(volume / "file", 1)
        report("Enable to the first write, image in the cluster registry", f"{time.monotonic() - started:.1f} s")

        if "speed" in options.parts:
            measure_idle(cluster, "with replicated storage")
            measure_speed(cluster, CLASS, volume, options.seconds)
        cluster.kubectl("delete", "--ignore-not-found", "statefulset,pvc", CLASS)
        if "failover" in options.parts:
            measure_failover(cluster, options.cuts)
        if "crowd" in options.parts:
            measure_crowd(cluster, options.volumes)
    finally:
        bench.close()


if __name__ == "__main__":
    main()
