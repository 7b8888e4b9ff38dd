"""Three small servers run real applications for visitors who behave like people, and nobody notices Skiff."""

import os
from collections.abc import Iterable
from pathlib import Path

import pytest

from day import judge, report, schedule
from day.day import Day, Event
from harness.bench import Bench

SEED = int(os.environ.get("SKIFF_DAY_SEED", "1"))
SECONDS = int(os.environ.get("SKIFF_DAY_SECONDS", "3600"))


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
@pytest.mark.timeout(SECONDS + 1800)
def test_a_long_day(bench: Bench, tmp_path: Path) -> None:
    print(f"\nSKIFF_DAY_SEED={SEED} SKIFF_DAY_SECONDS={SECONDS}")
    check_day(Day(bench, SEED), schedule.long_day(SEED, SECONDS), tmp_path)
