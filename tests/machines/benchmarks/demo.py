"""Measures the start and the failovers of `skiff demo`."""

import argparse
import re

from benchmarks.programs import ISOLATED, output_of
from benchmarks.recording import recording
from harness.bench import BINARY

# The title of each check, by a part of its line.
ROWS = {
    "3 agents ready": "3 servers and 3 agents Ready",
    "restarted in place and Ready": "Killed container Ready again",
    "next acknowledged write": "Leader killed, to the next acknowledged write",
    "acknowledged writes lost": "Acknowledged writes lost",
    "its endpoints withdrawn": "Node lost, to endpoints withdrawn",
    "replacement pods Ready": "Node lost, to spare replicas Ready",
    "pod serves elsewhere": "Node lost, to a fenced pod serving elsewhere",
    "until the endpoints were withdrawn": "Failed requests to the Service until the withdrawal",
    "through the Ingress, at any time": "Failed requests through the Ingress",
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=3)
    runs = parser.parse_args().runs

    with recording("demo") as table:
        for _ in range(runs):
            output = output_of(*ISOLATED, BINARY, "demo")
            for check, title in ROWS.items():
                [(value, unit)] = re.findall(rf"{check}: ([\d.]+) ?(s?)$", output, re.MULTILINE)
                table.add(title, unit, float(value))


if __name__ == "__main__":
    main()
