"""Three small servers run real applications for visitors who behave like people, and nobody notices Skiff."""

import os
from collections.abc import Iterable
from pathlib import Path

import pytest

from day import hogs, judge, report, schedule
from day.day import Day, Event
from harness.bench import Bench

SEED = int(os.environ.get("SKIFF_DAY_SEED", "1"))
SECONDS = int(os.environ.get("SKIFF_DAY_SECONDS", "3600"))
HOG_NAMES = os.environ.get("SKIFF_DAY_HOGS", " ".join(hog.name for hog in hogs.HOGS)).split()


def check_day(day: Day, events: Iterable[Event], folder: Path) -> None:
    seen = day.live(events)
    print("", *report.figures(seen), sep="\n")

    timeline = folder / "timeline.log"
    timeline.write_text("\n".join(report.timeline(seen)))
    if verdict := judge.verdict(seen):
        pytest.fail("\n".join([*report.faults(verdict), f"See {timeline}"]), pytrace=False)


@pytest.mark.timeout(1200)
def test_a_short_day(bench: Bench, tmp_path: Path) -> None:
    check_day(Day(bench, seed=0), schedule.short_day(), tmp_path)


@pytest.mark.long
@pytest.mark.timeout(SECONDS + 3600)
def test_a_long_day(bench: Bench, tmp_path: Path) -> None:
    print(f"\nSKIFF_DAY_SEED={SEED} SKIFF_DAY_SECONDS={SECONDS}")
    by_name = {hog.name: hog for hog in hogs.HOGS}
    faults = [by_name[name] for name in HOG_NAMES]
    check_day(Day(bench, SEED, has_spare=bool(faults)), schedule.long_day(SEED, SECONDS, faults), tmp_path)
