"""Opens the sites in the morning, lets events happen among the visitors, and audits the writes in the evening."""

import contextlib
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

from day.applications import Blog, Contact, Notes, Shop
from day.browser import Browser, RequestFailed
from day.crowd import Crowd
from day.machines import Production
from day.observations import Action, Observations, Period
from day.visitors import REGULARS, UPLOADS, upload_record
from day.watcher import Watcher
from harness.bench import BINARY, Bench, CommandFailed


@dataclass(frozen=True)
class Event:
    """Something that happens during the day. The other fields are what the judge accepts, as in `Action`."""

    name: str
    run: Callable[["Day"], None]
    restarts: frozenset[str] = frozenset()
    problems: frozenset[str] = frozenset()
    faults: frozenset[str] = frozenset()


class Day:
    def __init__(self, bench: Bench, seed: int, has_spare: bool = False, binary: str = BINARY) -> None:
        self.seen = Observations()
        self.production = Production(bench, has_spare, binary)
        self.shop = Shop(self.production)
        self.blog = Blog(self.production)
        self.notes = Notes(self.production)
        self.projects = [self.notes, self.blog, self.shop, Contact(self.production)]
        self.crowd = Crowd(self.production, self.seen, seed)
        self.watcher = Watcher(self.production, self.seen)

    def live(self, events: Iterable[Event]) -> Observations:
        for project in self.projects:
            project.install()

        with self.crowd:
            self.crowd.as_owner(Blog.run_installer)
            opened = time.monotonic()

            with self.watcher.watching():
                for kind in REGULARS:
                    self.crowd.admit(kind)
                for event in events:
                    with self._recording(event):
                        event.run(self)

                self.crowd.send_home()
                self._audit()

        self.seen.period = Period(opened, time.monotonic())
        return self.seen

    @contextlib.contextmanager
    def _recording(self, event: Event) -> Iterator[None]:
        """The day continues after a failed event, so that the verdict shows what else went wrong."""
        # With a sample on each side, no change is attributed to the wrong event.
        self.watcher.sample()
        started = time.monotonic()
        error = None
        try:
            yield
        except (AssertionError, CommandFailed, RequestFailed, subprocess.TimeoutExpired) as failure:
            error = str(failure)

        period = Period(started, time.monotonic())
        self.seen.actions.append(Action(period, event.name, event.restarts, event.problems, event.faults, error))
        self.watcher.sample()

    def _audit(self) -> None:
        for project in self.projects:
            self.seen.stored |= project.stored()
            for database in project.databases:
                self.seen.database_logs[f"{project.name}/{database}"] = project.log(database)

        self.seen.stored[UPLOADS] = self.crowd.as_owner(self._download_uploads)

    async def _download_uploads(self, browser: Browser) -> set[str]:
        found = set()
        for record in self.seen.acknowledged.get(UPLOADS, ()):
            url = record.split()[0]
            with contextlib.suppress(RequestFailed):
                found.add(upload_record(url, await browser.fetch(url)))
        return found
