"""Measures a node's proxy beside nginx, which it downloads. It needs h2load and jq."""

import argparse
import platform
import subprocess
from pathlib import Path

from benchmarks.peers.machine import TOOLS
from benchmarks.programs import HERE, figures_of, output_of
from benchmarks.recording import recording
from benchmarks.results import SKIFF
from harness.bench import BINARY, ROOT

PEER = "nginx"
CPU = ": CPU"


def download_nginx() -> Path:
    suite = platform.freedesktop_os_release()["VERSION_CODENAME"]
    subprocess.run([ROOT / "tests/tools/from-suite", suite, "nginx", TOOLS / "nginx"], check=True)
    return TOOLS / "nginx/usr/sbin/nginx"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=3, help="the length of each load")
    options = parser.parse_args()

    nginx = download_nginx()

    with recording("ingress", SKIFF, PEER) as table:
        table.note(f"nginx {output_of(nginx, '-v').split('/')[1]}.")
        for _ in range(options.runs):
            results = figures_of(HERE / "ingress.sh", BINARY, nginx, str(options.seconds))
            for column, figures in zip(table.columns, results, strict=True):
                for load in (name for name in figures if not name.endswith(CPU)):
                    table.add(load, "/s", figures[load], column, cpu=figures[load + CPU] / 1000)


if __name__ == "__main__":
    main()
