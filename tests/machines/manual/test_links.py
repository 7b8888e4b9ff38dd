"""Every link within the repository leads to a file and a heading, and the manual's index lists every page."""

import re
from pathlib import Path

from harness.bench import ROOT
from harness.manual import PAGES

CODE_BLOCK = re.compile(r"^ *```.*?^ *```$", re.MULTILINE | re.DOTALL)
FILES = {*PAGES.values(), *ROOT.glob("*.md"), *(ROOT / "manifests").rglob("*.md")}


def prose(file: Path) -> str:
    return CODE_BLOCK.sub("", file.read_text())


def anchors(file: Path) -> set[str]:
    headings = re.findall(r"^#+ (.*)", prose(file), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def links(file: Path) -> list[tuple[Path, str]]:
    """The target and the anchor of each link that has no scheme."""
    parts = (link.partition("#") for link in re.findall(r"\]\((?!\w+:)([^)\s]+)\)", prose(file)))
    return [((file.parent / path).resolve() if path else file, anchor) for path, _, anchor in parts]


def test_links_have_a_target() -> None:
    broken = [
        f"{file.relative_to(ROOT)}: {target.name}#{anchor}"
        for file in sorted(FILES)
        for target, anchor in links(file)
        if not target.exists() or (anchor and anchor not in anchors(target))
    ]
    assert broken == []


def test_no_link_leaves_the_book() -> None:
    book = ROOT / "docs"
    outside = [(file, target) for file in book.rglob("*.md") for target, _ in links(file) if book not in target.parents]
    assert outside == []


def test_the_index_lists_every_page() -> None:
    listed = {target for target, _ in links(PAGES["SUMMARY"])}
    assert set((ROOT / "docs").rglob("*.md")) - listed == {PAGES["SUMMARY"]}
