"""Draws the results as an SVG bar chart. Each panel has its own linear scale, which starts at zero."""

import math
from html import escape

from benchmarks.markdown import quantity, runs
from benchmarks.results import Row, Table

_COLUMNS = 2
_MARGIN = 20
_PANEL_WIDTH = 400
_PANEL_HEIGHT = 100
_LABEL_WIDTH = 100
_BAR_WIDTH = 210
_LINE_HEIGHT = 20

_STYLE = """
text { font: 13px system-ui, sans-serif; fill: #1f2328 }
.title { font-weight: 600 }
.caption { font-size: 11px }
rect { fill: #9aa4af }
.page { fill: #fff }
.skiff { fill: #0969da }
@media (prefers-color-scheme: dark) { text { fill: #e6edf3 } .page { fill: #0d1117 } .skiff { fill: #4493f8 } }
"""


def _panel(title: str, row: Row, systems: list[str]) -> list[str]:
    medians = row.medians()
    longest = max(medians.values()) or 1
    elements = [f'<text class="title" y="12">{escape(title)}</text>']

    for line, system in enumerate(systems, 1):
        top = line * _LINE_HEIGHT + 2
        width = _BAR_WIDTH * medians.get(system, 0) / longest
        value = quantity(medians[system], row.unit) if system in medians else "not measured"
        elements += [
            f'<text y="{top + 12}">{system}</text>',
            f'<rect class="{system.split()[-1].lower()}" x="{_LABEL_WIDTH}" y="{top}" width="{width:.1f}" height="14"/>',
            f'<text x="{_LABEL_WIDTH + width + 6:.1f}" y="{top + 12}">{value}</text>',
        ]
    return elements


def chart(table: Table) -> str:
    # The counts of failed requests, which have no unit, are left to the table.
    rows = {title: row for title, row in table.rows.items() if row.unit}
    width = _COLUMNS * _PANEL_WIDTH + 2 * _MARGIN
    height = math.ceil(len(rows) / _COLUMNS) * _PANEL_HEIGHT + 2 * _MARGIN
    elements = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" viewBox="0 0 {width} {height}" role="img">',
        "<title>Skiff beside Docker Swarm and Kubernetes</title>",
        f"<style>{_STYLE}</style>",
        f'<rect class="page" width="{width}" height="{height}"/>',
    ]

    for index, (title, row) in enumerate(rows.items()):
        left = _MARGIN + index % _COLUMNS * _PANEL_WIDTH
        top = _MARGIN + index // _COLUMNS * _PANEL_HEIGHT
        elements += [f'<g transform="translate({left} {top})">', *_panel(title, row, table.columns), "</g>"]

    caption = escape(f"Shorter is better. {runs(table)} Three machines share {table.host}.")
    elements += [f'<text class="caption" x="{_MARGIN}" y="{height - 14}">{caption}</text>', "</svg>", ""]
    return "\n".join(elements)
