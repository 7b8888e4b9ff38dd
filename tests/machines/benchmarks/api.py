"""Measures the CPU time of API writes beside kube-apiserver. It needs skiff-bench beside the binary."""

import argparse

from benchmarks.peers.machine import TOOLS
from benchmarks.peers.runner import install
from benchmarks.programs import HERE, figures_of, output_of
from benchmarks.recording import recording
from benchmarks.results import SKIFF
from harness.bench import BINARY

PEER = "kube-apiserver"
ROWS = {
    "create": "Create",
    "patch": "Patch",
    "apply": "Apply",
    "delete": "Delete",
    "watch events, 200 watchers": "Watch event, 200 watchers",
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=3)
    runs = parser.parse_args().runs

    install()
    apiserver = TOOLS / "bin/kube-apiserver"
    etcd = TOOLS / "bin/etcd"

    with recording("api", SKIFF, PEER) as table:
        table.note(f"{output_of(apiserver, '--version')} with etcd {output_of(etcd, '--version').split()[2]}.")
        for _ in range(runs):
            results = figures_of(HERE / "api.sh", BINARY, apiserver, etcd, "--rest-s=5", "--json")
            for column, figures in zip((PEER, SKIFF), results, strict=True):
                for figure, title in ROWS.items():
                    table.add(title, "ms", figures[f"{figure}: CPU"], column)


if __name__ == "__main__":
    main()
