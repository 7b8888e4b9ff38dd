"""A benchmark's samples, and the results file that holds those of every benchmark."""

import dataclasses
import fcntl
import json
import math
import os
import statistics
from dataclasses import dataclass, field
from pathlib import Path

SKIFF = "Skiff"


@dataclass
class Row:
    """Samples by column. Less is better, unless the unit is a rate."""

    unit: str
    samples: dict[str, list[float]] = field(default_factory=dict)
    # The CPU time of one operation, in seconds.
    cpu: dict[str, list[float]] = field(default_factory=dict)

    def medians(self) -> dict[str, float]:
        return {column: statistics.median(samples) for column, samples in self.samples.items()}

    def ratio(self, columns: list[str]) -> float | None:
        """How many times better the first column is than the best other one. That is unknown if one is missing."""
        medians = self.medians()
        if len(columns) < 2 or not medians.keys() >= set(columns):
            return None

        own, *others = (medians[column] for column in columns)
        numerator, denominator = (own, max(others)) if self.unit.endswith("/s") else (min(others), own)
        if denominator == 0:
            return math.inf if numerator else 1
        return numerator / denominator


@dataclass
class Table:
    """The results of one benchmark. The first column is the one under test."""

    columns: list[str]
    version: str
    host: str
    # The peers' versions, and whatever disturbed or stopped a run.
    notes: list[str] = field(default_factory=list)
    rows: dict[str, Row] = field(default_factory=dict)

    def add(self, title: str, unit: str, value: float, column: str = SKIFF, cpu: float | None = None) -> None:
        row = self.rows.setdefault(title, Row(unit))
        row.samples.setdefault(column, []).append(float(f"{value:.5g}"))
        if cpu is not None:
            row.cpu.setdefault(column, []).append(float(f"{cpu:.3g}"))

    def note(self, text: str) -> None:
        if text not in self.notes:
            self.notes.append(text)

    def extend(self, later: "Table") -> None:
        for title, row in later.rows.items():
            own = self.rows.setdefault(title, Row(row.unit))
            for column, samples in row.samples.items():
                own.samples.setdefault(column, []).extend(samples)
            for column, samples in row.cpu.items():
                own.cpu.setdefault(column, []).extend(samples)

        for text in later.notes:
            self.note(text)


def load(path: Path) -> dict[str, Table]:
    stored = json.loads(path.read_text() or "{}")
    return {
        name: Table(**table | {"rows": {title: Row(**row) for title, row in table["rows"].items()}})
        for name, table in stored.items()
    }


def save(path: Path, name: str, table: Table) -> None:
    """Adds samples to those of the same binary and host, and replaces any others."""
    with path.open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        tables = load(path)
        stored = tables.get(name)
        if stored and (stored.version, stored.host, stored.columns) == (table.version, table.host, table.columns):
            stored.extend(table)
        else:
            tables[name] = table

        path.write_text(_encode(tables))


def _encode(tables: dict[str, Table]) -> str:
    """JSON with a line for each row."""
    blocks = []
    for name, table in sorted(tables.items()):
        fields = dataclasses.asdict(table)
        rows = [f"      {json.dumps(title)}: {json.dumps(row)}" for title, row in fields.pop("rows").items()]
        lines = [f"    {json.dumps(key)}: {json.dumps(value)}" for key, value in fields.items()]
        lines.append('    "rows": {\n' + ",\n".join(rows) + "\n    }")
        blocks.append(f"  {json.dumps(name)}: {{\n" + ",\n".join(lines) + "\n  }")

    return "{\n" + ",\n".join(blocks) + "\n}\n"


def describe_host() -> str:
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    return f"{os.cpu_count()} cores, {memory_gib:.0f} GiB and Linux {os.uname().release.split('-')[0]}"
