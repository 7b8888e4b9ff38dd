"""Every link within the repository leads to a file and a heading, and an index lists every page."""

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


def listed(index: str) -> set[Path]:
    """The pages in an index's lists, which are those that the book renders."""
    entries = re.findall(r"^(?: *- |\d+\. )?\[.+\]\((.+)\)$", prose(PAGES[index]), re.MULTILINE)
    return {(PAGES[index].parent / entry).resolve() for entry in entries}


def test_an_index_lists_every_page() -> None:
    pages = listed("SUMMARY") | listed("internals/README") | listed("decisions/README")
    assert set((ROOT / "docs").rglob("*.md")) - pages == {PAGES["SUMMARY"]}


def test_the_users_index_ends_with_its_only_page_for_contributors() -> None:
    """book.toml adds the other pages for contributors below the last entry."""
    for_contributors = {page for page in listed("SUMMARY") if page.parent.name in ("internals", "decisions")}
    assert for_contributors == {PAGES["internals/README"]}
    assert links(PAGES["SUMMARY"])[-1] == (PAGES["internals/README"], "")
