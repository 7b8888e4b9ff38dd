"""Formats the results as a Markdown table, followed by the versions and by whatever stopped a run."""

import math
import statistics

from benchmarks.peers.results import ROWS, SYSTEMS, Results, Row


def _cell(row: Row, samples: list[float]) -> str:
    if not samples:
        return "not measured"

    median = row.format(statistics.median(samples))
    if min(samples) == max(samples):
        return median

    bare = Row(row.title)
    return f"{median} ({bare.format(min(samples))} to {bare.format(max(samples))})"


def _ratio(ratio: float | None) -> str:
    if ratio is None:
        return ""
    return "∞" if math.isinf(ratio) else f"{ratio:.2f}"


def table(results: Results) -> str:
    header = ["Measurement", *SYSTEMS.values(), "Better peer / Skiff"]
    lines = [results.caption(), "", f"| {' | '.join(header)} |", "|---" * len(header) + "|"]

    for key, row in ROWS.items():
        if results.medians(key):
            cells = [_cell(row, results.samples(key, system)) for system in SYSTEMS]
            lines.append(f"| {row.title} | {' | '.join(cells)} | {_ratio(results.ratio(key))} |")

    versions = dict.fromkeys(run.version for run in results.runs if run.version)
    lines += ["", f"Versions: {'; '.join(versions)}."]
    if results.medians("idle_writes"):
        lines.append(f"The idle rows are from {results.idle_seconds} s.")
    lines += [f"{SYSTEMS[run.system]} stopped at {run.error}" for run in results.runs if run.error]
    return "\n".join(lines)
