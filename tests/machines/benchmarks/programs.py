"""Runs the load generators that report their figures as lines of JSON."""

import json
import subprocess
import tempfile
from pathlib import Path

HERE = Path(__file__).parent
# A network namespace without a way out, whose loopback is up.
ISOLATED = ("unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "isolated")


def figures_of(*command: str | Path) -> list[dict[str, float]]:
    """Adds a file as the command's last argument, and returns the lines that it appends there."""
    with tempfile.NamedTemporaryFile("r") as file:
        subprocess.run([*ISOLATED, *command, file.name], check=True)
        return [json.loads(line) for line in file]


def output_of(*command: str | Path) -> str:
    return subprocess.check_output(command, stderr=subprocess.STDOUT, text=True).strip()
