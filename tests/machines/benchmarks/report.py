"""Writes the tables of docs/benchmarks.md and the README's chart from docs/benchmarks.json:

tests/machines/benchmark report
"""

import argparse
import re
import statistics
import sys
from pathlib import Path

from benchmarks.chart import chart
from benchmarks.markdown import markdown
from benchmarks.results import Table, load

DOCS = Path(__file__).resolve().parents[3] / "docs"
_BLOCK = re.compile(r"(<!-- generated: (\S+) -->\n).*?(<!-- end -->)", re.DOTALL)
_BUILD = "build"


class ReportError(Exception):
    pass


def page(text: str, tables: dict[str, Table]) -> str:
    """Fills each generated block with the table of its name, and the block `build` with the usual version and host."""
    builds = {name: f"Skiff {table.version} on {table.host}" for name, table in tables.items()}
    usual = statistics.mode(builds.values())

    blocks = {name: markdown(table) for name, table in tables.items()}
    for name, build in builds.items():
        blocks[name] += f" {build}." if build != usual else ""
    blocks[_BUILD] = f"The figures are of {usual}, unless their table names another build."

    if unmatched := blocks.keys() ^ {match[2] for match in _BLOCK.finditer(text)}:
        raise ReportError(f"each of {sorted(unmatched)} needs both results and a generated block in the page")

    return _BLOCK.sub(lambda match: f"{match[1]}\n{blocks[match[2]]}\n\n{match[3]}", text)


def generated_files(docs: Path) -> dict[Path, str]:
    tables = load(docs / "benchmarks.json")
    path = docs / "benchmarks.md"
    return {path: page(path.read_text(), tables), docs / "peers.svg": chart(tables["jobs"])}


def main() -> None:
    argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter).parse_args()
    try:
        files = generated_files(DOCS)
    except ReportError as error:
        sys.exit(str(error))

    for path, text in files.items():
        path.write_text(text)


if __name__ == "__main__":
    main()
