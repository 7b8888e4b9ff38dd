"""Formats a benchmark's results as a Markdown table."""

import math
import statistics

from benchmarks.results import Row, Table


def number(value: float) -> str:
    """Three significant digits, or all that precede the decimal point."""
    return f"{value:,.0f}" if abs(value) >= 99.95 else f"{value:.3g}"


def quantity(value: float, unit: str) -> str:
    separator = "" if not unit or unit.startswith("/") else " "
    return f"{number(value)}{separator}{unit}"


def _samples(row: Row, column: str) -> str:
    samples = row.samples.get(column)
    if not samples:
        return "not measured"

    median = quantity(statistics.median(samples), row.unit)
    least = number(min(samples))
    most = number(max(samples))
    return median if least == most else f"{median} ({least} to {most})"


def _ratio(ratio: float | None) -> str:
    if ratio is None:
        return ""
    return "∞" if math.isinf(ratio) else f"{ratio:.2f}"


def _cpu(samples: list[float]) -> str:
    seconds = statistics.median(samples)
    scale, unit = (1, "s") if seconds >= 0.1 else (1e3, "ms") if seconds >= 1e-4 else (1e6, "µs")
    return quantity(seconds * scale, unit)


def runs(table: Table) -> str:
    counts = sorted(len(samples) for row in table.rows.values() for samples in row.samples.values()) or [0]
    if counts[-1] == 1:
        return "One run."
    return (
        f"Medians of {counts[0]} runs." if counts[0] == counts[-1] else f"Medians of {counts[0]} to {counts[-1]} runs."
    )


def markdown(table: Table) -> str:
    has_ratios = len(table.columns) > 1
    has_cpu = any(row.cpu for row in table.rows.values())
    header = ["Measurement", *table.columns, *["Ratio"] * has_ratios, *["CPU for each"] * has_cpu]
    lines = [f"| {' | '.join(header)} |", "|---" * len(header) + "|"]

    for title, row in table.rows.items():
        cells = [title, *(_samples(row, column) for column in table.columns)]
        if has_ratios:
            cells.append(_ratio(row.ratio(table.columns)))
        if has_cpu:
            cells.append(", ".join(_cpu(row.cpu[column]) for column in table.columns if column in row.cpu))
        lines.append(f"| {' | '.join(cells)} |")

    return "\n".join([*lines, "", " ".join([runs(table), *table.notes])])
