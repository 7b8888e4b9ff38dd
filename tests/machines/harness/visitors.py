"""A client outside the cluster that sends requests at a fixed rate, and never repeats one.

with Visitors(bench, address, host) as visitors:
    ...
assert visitors.failures() == []
"""

import collections
import contextlib
import http.client
import itertools
import select
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from harness.bench import network_of, wait_until

PER_SECOND = 50
TIMEOUT_SECONDS = 15
WRITE_EVERY = 10
# The other requests open a connection of their own.
REUSE_EVERY = 3


class Visit(NamedTuple):
    number: int
    is_write: bool
    is_reused: bool
    started: float
    # When the request was on an established connection.
    sent: float | None
    finished: float
    error: str | None


class Visitors:
    """Every tenth request is a POST with its number as the query. Times are those of `time.monotonic`."""

    def __init__(self, bench, address, host, keeps_connections=True):
        self.visits = []
        self._bench = bench
        self._address = address
        self._host = host
        self._keeps_connections = keeps_connections
        self._idle = collections.deque()
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._generate, daemon=True)

    def failures(self):
        return [visit for visit in self.visits if visit.error]

    def acknowledged_writes(self):
        return {visit.number for visit in self.visits if visit.is_write and not visit.error}

    def longest_wait(self):
        return max(visit.finished - visit.started for visit in self.visits)

    def wait_for_successes(self, count=25):
        since = time.monotonic()

        def succeeded():
            return sum(visit.started > since and not visit.error for visit in self.visits[-20 * count :])

        wait_until(f"{count} more requests succeed", lambda: succeeded() >= count)

    def _generate(self):
        # The pool's threads inherit the namespace.
        with network_of(self._bench.pid), ThreadPoolExecutor(PER_SECOND * (TIMEOUT_SECONDS + 1)) as pool:
            due = time.monotonic()
            for number in itertools.count():
                if self._stop.wait(due - time.monotonic()):
                    return
                pool.submit(self._visit, number).add_done_callback(lambda done: self.visits.append(done.result()))
                due += 1 / PER_SECOND

    def _open_connection(self):
        """Like a browser, it skips a kept connection that the server has closed."""
        with contextlib.suppress(IndexError):
            while True:
                connection = self._idle.pop()
                readable = select.poll()
                readable.register(connection.sock, select.POLLIN)
                if not readable.poll(0):
                    return connection
                connection.close()
        return None

    def _visit(self, number):
        is_write = number % WRITE_EVERY == 0
        is_kept = self._keeps_connections and number % REUSE_EVERY == 0
        kept = self._open_connection() if is_kept else None
        connection = kept or http.client.HTTPConnection(self._address, timeout=TIMEOUT_SECONDS)
        method, path = ("POST", f"/cgi-bin/write?{number}") if is_write else ("GET", "/")
        started = time.monotonic()
        sent = None

        try:
            connection.request(method, path, headers={"Host": self._host})
            sent = time.monotonic()
            response = connection.getresponse()
            body = response.read()
            error = None if response.status == 200 else f"HTTP {response.status} {body[:120]}"
        except (OSError, http.client.HTTPException) as failure:
            error = repr(failure)

        finished = time.monotonic()
        if not error and finished - started > TIMEOUT_SECONDS:
            error = "too slow"
        if is_kept and connection.sock and not error:
            self._idle.append(connection)
        else:
            connection.close()
        return Visit(number, is_write, kept is not None, started, sent, finished, error)

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._stop.set()
        self._thread.join()
        for connection in self._idle:
            connection.close()
