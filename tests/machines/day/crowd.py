"""Runs the visitors on an event loop in the operator's network namespace, and lets another thread direct them."""

import asyncio
import contextlib
import itertools
import random
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import Future
from typing import Any, TypeVar

from day.browser import Browser, Device, RequestFailed, together
from day.machines import Production
from day.observations import Observations
from day.visitors import Kind, Visitor
from harness.bench import SUBNET, network_of

_ADDRESSES = [f"{SUBNET}.{octet}" for octet in range(100, 250)]

Result = TypeVar("Result")
Visit = Callable[[Visitor], Awaitable[None]]


class Crowd:
    """A context manager. A failed request only ends its visit; any other exception reaches the directing thread."""

    def __init__(self, production: Production, seen: Observations, seed: int) -> None:
        self._production = production
        self._seen = seen
        self._seed = seed
        self._numbers = itertools.count()
        self._visitors: list[Visitor] = []
        self._regulars: list[Future[None]] = []
        self._visits: set[asyncio.Future[None]] = set()
        self._awake = asyncio.Event()
        self._awake.set()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)

    def __enter__(self) -> "Crowd":
        bench = self._production.bench
        bench.run("ip", "-batch", "-", input="".join(f"address add {one}/24 dev bridge0\n" for one in _ADDRESSES))
        with network_of(bench.pid):
            self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        try:
            self.send_home()
        finally:
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
            self._loop.close()

    def admit(self, kind: Kind) -> None:
        """Starts the visitors of a kind. They return after each pause, until they are sent home."""
        self._seen.visitor_kinds.add(kind.name)
        for _ in range(kind.count):
            visitor = self._new_visitor(kind.name, kind.bytes_per_second)
            self._regulars.append(asyncio.run_coroutine_threadsafe(self._return_often(visitor, kind), self._loop))

    def send_home(self) -> None:
        """Lets the current visits finish, and closes all connections."""
        self._run(self._finish_visits())
        regulars, self._regulars = self._regulars, []
        crashed = [regular for regular in regulars if not regular.cancel()]

        visitors, self._visitors = self._visitors, []
        self._run(together(visitor.browser.close() for visitor in visitors))
        for regular in crashed:
            regular.result()

    def as_owner(self, work: Callable[[Browser], Coroutine[Any, Any, Result]]) -> Result:
        """Does some work in a new browser. A failed request raises RequestFailed."""
        return self._run(work(self._new_visitor("owner").browser))

    @contextlib.contextmanager
    def newcomers(self, name: str, visit: Visit, count: int, per_second: float) -> Iterator[None]:
        """New visitors arrive at this rate for one visit each. Their connections stay open until the block ends."""
        self._seen.visitor_kinds.add(name)
        visitors = [self._new_visitor(name) for _ in range(count)]

        async def arrive(position: int, visitor: Visitor) -> None:
            await asyncio.sleep(position / per_second)
            with contextlib.suppress(RequestFailed):
                await visit(visitor)

        self._run(together(itertools.starmap(arrive, enumerate(visitors))))
        yield
        self._run(together(visitor.browser.close() for visitor in visitors))
        del self._visitors[-count:]

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """The regular visitors send nothing during the block, and keep their connections."""
        self._run(self._finish_visits())
        try:
            yield
        finally:
            self._loop.call_soon_threadsafe(self._awake.set)

    def _run(self, work: Coroutine[Any, Any, Result]) -> Result:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()

    def _new_visitor(self, name: str, bytes_per_second: int = 0) -> Visitor:
        number = next(self._numbers)
        servers = self._production.addresses
        device = Device(
            address=_ADDRESSES[number % len(_ADDRESSES)],
            server=servers[number % len(servers)],
            ca_file=self._production.ca_file,
            has_http2=number % 2 == 0,
            bytes_per_second=bytes_per_second,
        )
        visitor = Visitor(Browser(name, device, self._seen), random.Random(f"{self._seed}/{number}"), self._seen)
        self._visitors.append(visitor)
        return visitor

    async def _return_often(self, visitor: Visitor, kind: Kind) -> None:
        await asyncio.sleep(visitor.random.uniform(0, kind.pause_seconds[1]))
        while True:
            await self._awake.wait()
            visit = asyncio.ensure_future(kind.visit(visitor))
            self._visits.add(visit)
            visit.add_done_callback(self._visits.discard)
            with contextlib.suppress(RequestFailed):
                await visit

            await asyncio.sleep(visitor.random.uniform(*kind.pause_seconds))

    async def _finish_visits(self) -> None:
        self._awake.clear()
        while self._visits:
            await asyncio.wait(self._visits)
