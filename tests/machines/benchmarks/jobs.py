"""Measures whole jobs on Skiff, Docker Swarm and Kubernetes, each on three test machines. Run it as root, on an idle host:

SKIFF_BINARY=$PWD/target/release/skiff tests/machines/benchmark jobs

It installs the peers, prints a table, and writes the samples as JSON with an SVG chart beside them.
"""

import argparse
import os
import signal
import subprocess
import sys
from pathlib import Path

from benchmarks.peers.chart import chart
from benchmarks.peers.results import SYSTEMS, Results
from benchmarks.peers.runner import JOBS, install, measure
from benchmarks.peers.table import table
from harness.bench import BINARY, ROOT

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=positive, default=3, help="clusters of each system (default: 3)")
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=list(SYSTEMS))
    parser.add_argument("--jobs", nargs="+", choices=JOBS, default=JOBS, help="start always runs")
    parser.add_argument("--idle-seconds", type=positive, default=300, help="length of the idle job (default: 300)")
    parser.add_argument("--json", type=Path, default=ROOT / "target/peers.json", help="default: target/peers.json")

    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--append", action="store_true", help="add the runs to those in the JSON file")
    mode.add_argument("--report", action="store_true", help="only print the table and draw the chart of the JSON file")
    return parser.parse_args()


def load(path: Path) -> Results:
    try:
        return Results.load(path)
    except (OSError, ValueError, KeyError, TypeError) as error:
        sys.exit(f"cannot read results from {path}: {error!r}. Pass the file of an earlier run with --json")


def describe_host() -> str:
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    return f"{os.cpu_count()} cores, {memory_gib:.0f} GiB and Linux {os.uname().release.split('-')[0]}"


def stop(*_: object) -> None:
    """Exits through the cleanup of the machines, which a second signal must not cut short."""
    for number in STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    sys.exit("interrupted: the finished runs are saved, and --append adds more")


def run_benchmark(arguments: argparse.Namespace) -> None:
    if os.geteuid() != 0:
        sys.exit("the benchmark creates namespaces and installs packages: run it as root")
    if "SKIFF_BINARY" not in os.environ or not os.path.isabs(BINARY) or not os.access(BINARY, os.X_OK):
        sys.exit("set SKIFF_BINARY to the absolute path of a release build, from `cargo build --release`")

    results = load(arguments.json) if arguments.append else Results(describe_host(), arguments.idle_seconds)
    if (results.host, results.idle_seconds) != (describe_host(), arguments.idle_seconds):
        sys.exit(
            f"{arguments.json} was measured on {results.host} with --idle-seconds {results.idle_seconds}: "
            "use the same, or start another file with --json and without --append"
        )

    try:
        install()
    except subprocess.CalledProcessError:
        sys.exit("installing the peers failed: fix the error above, and run this again")

    for stop_signal in STOP_SIGNALS:
        signal.signal(stop_signal, stop)

    for number in range(arguments.runs):
        # The order rotates, so a drift in the host's speed favours no system.
        first = number % len(arguments.systems)
        systems = arguments.systems[first:] + arguments.systems[:first]
        results.runs += measure(systems, arguments.jobs, arguments.idle_seconds)
        results.save(arguments.json)


def main() -> int:
    arguments = parse_arguments()
    if not arguments.report:
        run_benchmark(arguments)

    results = load(arguments.json)
    arguments.json.with_suffix(".svg").write_text(chart(results))
    print(table(results))
    return 1 if any(run.error for run in results.runs) else 0


if __name__ == "__main__":
    sys.exit(main())
