"""Measures one server with fake nodes and their pods. It needs skiff-bench beside the binary."""

import argparse

from benchmarks.programs import figures_of
from benchmarks.recording import recording
from harness.bench import BINARY


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, default=50)
    parser.add_argument("--pods", type=int, default=5000)
    options = parser.parse_args()

    with recording("scale") as table:
        sizes = (f"--nodes={options.nodes}", f"--pods={options.pods}")
        [figures] = figures_of(BINARY, "bench", "scale", *sizes, "--rest-s=0", "--brief", "--json")

        cluster = f"{options.nodes:,} nodes and {options.pods:,} pods"
        table.add(f"{cluster}: pods Ready", "/s", figures["pods_per_s"], cpu=figures["pod_cpu_ms"] / 1000)
        table.add(f"{cluster}: the server's memory", "MB", figures["memory_gb"] * 1000)


if __name__ == "__main__":
    main()
