"""Remembers the shards that passed, so that an interrupted long run continues."""

import dataclasses
import hashlib
import json
import os
import subprocess
from pathlib import Path

from runner.plan import ROOT
from runner.results import Result


def source_digest() -> str:
    """A digest of the source, with its uncommitted changes."""
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    digest = hashlib.sha256()
    for name in sorted(subprocess.check_output(listing, cwd=ROOT, text=True).split("\0")):
        path = ROOT / name
        if path.is_file():
            digest.update(f"{name} {path.stat().st_mode}".encode() + hashlib.sha256(path.read_bytes()).digest())

    return digest.hexdigest()


def build_times(target: Path) -> list[int]:
    """When the binary and each test program were last built."""
    programs = json.loads((target / "nextest/binaries.json").read_text())["rust-binaries"].values()
    paths = [target / "debug/skiff", *(Path(program["binary-path"]) for program in programs)]

    return [path.stat().st_mtime_ns for path in paths if path.exists()]


def settings_digest() -> str:
    """A digest of the variables that select the tests' data, tools and seeds."""
    settings = sorted(item for item in os.environ.items() if item[0].startswith("SKIFF_"))

    return hashlib.sha256(repr(settings).encode()).hexdigest()


def save(path: Path, source: str, results: list[Result]) -> None:
    # An interruption must not leave half a record.
    partial = path.with_suffix(".partial")
    partial.write_text(json.dumps({"source": source, "results": [dataclasses.asdict(result) for result in results]}))
    partial.replace(path)


def load_passed(path: Path, source: str) -> list[Result] | None:
    """The results of a shard, if it passed on this source."""
    if not path.exists():
        return None

    record = json.loads(path.read_text())
    results = [Result(**fields) for fields in record["results"]]
    is_valid = record["source"] == source and not any(result.failed for result in results)

    return results if is_valid else None


if __name__ == "__main__":
    print(source_digest())
