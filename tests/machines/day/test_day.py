"""Three small servers run real applications for visitors who behave like people, and nobody notices Skiff."""

import os
import shutil
from collections.abc import Iterable
from pathlib import Path

import pytest

from day import events, hogs, judge, report, schedule
from day.day import Day, Event
from harness.bench import BINARY, Bench
from harness.tools import require_variable

SEED = int(os.environ.get("SKIFF_DAY_SEED", "1"))
SECONDS = int(os.environ.get("SKIFF_DAY_SECONDS", "3600"))
HOG_NAMES = os.environ.get("SKIFF_DAY_HOGS", " ".join(hog.name for hog in hogs.HOGS)).split()


def check_day(day: Day, happenings: Iterable[Event], folder: Path) -> None:
    seen = day.live(happenings)
    print("", *report.figures(seen), sep="\n")

    timeline = folder / "timeline.log"
    timeline.write_text("\n".join(report.timeline(seen)))
    if verdict := judge.verdict(seen):
        pytest.fail("\n".join([*report.faults(verdict), f"See {timeline}"]), pytrace=False)


@pytest.mark.alone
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


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_the_previous_release_upgrades_and_rolls_back_among_visitors(bench: Bench) -> None:
    """The proxy of 0.5.0 fails requests on an ordinary day, so those count only while this release runs everywhere."""
    previous = shutil.copy(require_variable("SKIFF_RELEASE_0_5"), bench.dir / "previous")
    pause = events.business_as_usual(10)
    # As docs/tasks/upgrade.md says, a database with a slow health check needs a new pod.
    upgrade = [pause, events.upgrade("upgrade", BINARY), events.REPLACE_NOTES_PODS, pause]
    upgraded = [events.LOCK_A_TABLE, events.DEPLOY_NOTES, events.BACK_UP]
    rollback = [events.upgrade("rollback", previous), pause, events.LOCK_A_TABLE, events.MIGRATE_SHOP, events.BACK_UP]

    seen = Day(bench, SEED, binary=previous).live([*upgrade, *upgraded, *rollback])
    print("", *judge.requests(seen), sep="\n")

    checks = (judge.events, judge.writes, judge.restarts, judge.database_logs)
    assert [fault for check in checks for fault in check(seen)] == []

    start = seen.actions[len(upgrade) - 1].period.end
    end = seen.actions[len(upgrade) + len(upgraded) - 1].period.end
    meanwhile = [request for request in seen.requests if start <= request.period.start and request.period.end <= end]
    assert meanwhile and [request for request in meanwhile if request.error] == []
