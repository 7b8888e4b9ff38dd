"""Collects a benchmark's results, prints them, and adds them to the file in SKIFF_RESULTS if that is set."""

import contextlib
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

from benchmarks.markdown import markdown
from benchmarks.results import SKIFF, Table, describe_host, save
from harness.bench import BINARY


@contextlib.contextmanager
def recording(name: str, *columns: str) -> Iterator[Table]:
    """After an error, the samples so far are printed and not saved."""
    version = subprocess.check_output([BINARY, "--version"], text=True).split()[1]
    table = Table(list(columns or [SKIFF]), version, describe_host())
    try:
        yield table
    finally:
        if table.rows:
            print(f"\n{markdown(table)}\nSkiff {table.version} on {table.host}.", flush=True)

    if path := os.environ.get("SKIFF_RESULTS"):
        save(Path(path), name, table)
