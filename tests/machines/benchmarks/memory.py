"""Measures the memory that the kernel cannot reclaim: of an idle node, after upgrades, and of a server after churn."""

import argparse
import contextlib
import os
import re
import shutil
import tempfile
import time
from pathlib import Path
from typing import Any

from benchmarks.recording import recording
from harness.bench import BINARY, ENVIRONMENT, Bench, Cluster, Machine, web_pod, workload

SETTLE_SECONDS = 45
UPGRADES = 3


def anonymous_mb(pid: int) -> float:
    """Pages that forked processes share count once."""
    kib = re.findall(r"Pss_Anon: +(\d+)", Path(f"/proc/{pid}/smaps_rollup").read_text())
    return int(kib[0]) * 1024 / 1e6


def node_mb(machine: Machine) -> tuple[float, float]:
    """The memory of Skiff's processes, and the size of the binary's copies on disk that they run."""
    pids = [pid for pid, words in machine.processes().items() if words and Path(words[0]).name.startswith("skiff")]
    in_memory: dict[int, int] = {}
    on_disk: dict[int, int] = {}
    for pid in set(pids) - {machine.service_pid()}:
        program = Path(f"/proc/{pid}/exe")
        copies = in_memory if os.readlink(program).startswith("/memfd:") else on_disk
        copies[program.stat().st_ino] = program.stat().st_size

    memory = sum(map(anonymous_mb, pids)) + sum(in_memory.values()) / 1e6
    return memory, sum(on_disk.values()) / 1e6


def upgrade_with_pods(cluster: Cluster, agent: Machine) -> None:
    """Each version starts one pod, which keeps that version's binary in use."""
    for number in range(UPGRADES):
        cluster.apply(workload("Deployment", f"old{number}", web_pod(nodeName=agent.name)))
        cluster.wait_for_pods(1, f"old{number}")

        binary = shutil.copy(BINARY, cluster.bench.dir / f"skiff-{number}")
        with open(binary, "ab") as file:
            file.write(bytes([number]))
        agent.restart(binary=binary)
        cluster.wait_for_agent(agent)


def named(version: str, kind: str, name: str, **fields: Any) -> dict[str, Any]:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, **fields}


def churn(cluster: Cluster, name: str) -> None:
    """Fills a namespace with workloads, configuration and custom resources, and deletes it."""
    group = f"{name}.example.com"
    size = {"type": "integer", "x-kubernetes-validations": [{"rule": "self >= 0"}]}
    schema = {"openAPIV3Schema": {"type": "object", "properties": {"size": size}}}
    versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
    spec = {"group": group, "scope": "Namespaced", "names": {"kind": "Item", "plural": "items"}, "versions": versions}
    definition = named("apiextensions.k8s.io/v1", "CustomResourceDefinition", f"items.{group}", spec=spec)
    cluster.apply(named("v1", "Namespace", name), definition)
    cluster.kubectl("wait", "--for=condition=Established", f"crd/items.{group}")
    cluster.get("/openapi/v2")

    objects = [
        workload("Deployment", "web", web_pod(), replicas=10),
        workload("Deployment", "pending", web_pod(nodeSelector={"absent": "label"}), replicas=200),
        named("v1", "Service", "web", spec={"selector": {"app": "web"}, "ports": [{"port": 8080}]}),
        *(named("v1", "ConfigMap", f"c{number}", data={"text": "x" * 20_000}) for number in range(30)),
        *(named(f"{group}/v1", "Item", f"i{number}", size=number) for number in range(30)),
    ]
    for item in objects:
        item["metadata"]["namespace"] = name
    cluster.apply(*objects)
    cluster.kubectl("--namespace", name, "rollout", "status", "deployment/web")
    cluster.kubectl("delete", f"namespace/{name}", f"crd/items.{group}")


def measure(cluster: Cluster, rounds: int, minutes: int) -> dict[str, float]:
    server = cluster["s1"].service_pid()
    node = cluster["a1"]
    time.sleep(SETTLE_SECONDS)
    figures = {"idle node": node_mb(node)[0], "idle server": anonymous_mb(server)}

    for number in range(rounds):
        churn(cluster, f"round{number}")
    figures["server at the end of churn"] = anonymous_mb(server)

    time.sleep(60 * minutes)
    figures |= {"node after churn": node_mb(node)[0], "server after churn": anonymous_mb(server)}

    upgrade_with_pods(cluster, node)
    time.sleep(SETTLE_SECONDS)
    figures["node after upgrades"], figures["copies on disk after upgrades"] = node_mb(node)
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=20, help="namespaces to fill and delete (default: 20)")
    parser.add_argument("--minutes", type=int, default=10, help="idle time after them (default: 10)")
    options = parser.parse_args()
    ENVIRONMENT.pop("SKIFF_BINARY_CACHE", None)

    with contextlib.closing(Bench(Path(tempfile.mkdtemp(prefix="machines-")))) as bench:
        figures = measure(Cluster(bench, agents=1), options.rounds, options.minutes)

    with recording("memory") as table:
        for what, megabytes in figures.items():
            table.add(what.capitalize(), "MB", megabytes)


if __name__ == "__main__":
    main()
