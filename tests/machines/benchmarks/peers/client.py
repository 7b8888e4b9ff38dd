"""Sends requests at a fixed rate from a container's network namespace, and finds the end of an outage in the results.

Each request has its own thread and connection, so one that hangs does not delay or hide the next.
"""

import contextlib
import http.client
import itertools
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from benchmarks.peers.workload import PORT
from harness.bench import network_of

REQUESTS_PER_SECOND = 50
TIMEOUT_SECONDS = 1
# An outage is over once no request has failed for this long.
STABLE_SECONDS = 5

# A port that is reused soon can match a conntrack entry that still points to a lost replica.
_source_ports = itertools.cycle(range(10_000, 32_000))


@dataclass(frozen=True)
class Request:
    sent_at: float
    finished_at: float
    # The version and host name in the response, or None after a failure.
    replica: str | None


def _send(locate: Callable[[], str]) -> Request:
    sent_at = time.monotonic()
    try:
        source = ("", next(_source_ports))
        with contextlib.closing(http.client.HTTPConnection(locate(), PORT, TIMEOUT_SECONDS, source)) as connection:
            connection.request("GET", "/")
            response = connection.getresponse()
            replica = response.read().decode().strip() if response.status == 200 else None
    except (OSError, http.client.HTTPException):
        replica = None

    return Request(sent_at, time.monotonic(), replica)


@contextlib.contextmanager
def traffic(pid: int, locate: Callable[[], str]) -> Iterator[list[Request]]:
    """Yields a list that grows with each finished request. After the block, it has all that were sent."""
    requests: list[Request] = []
    stop = threading.Event()

    def generate() -> None:
        # The pool's threads inherit the namespace.
        with network_of(pid), ThreadPoolExecutor(3 * REQUESTS_PER_SECOND * TIMEOUT_SECONDS) as pool:
            due = time.monotonic()
            while not stop.wait(due - time.monotonic()):
                pool.submit(_send, locate).add_done_callback(lambda done: requests.append(done.result()))
                due += 1 / REQUESTS_PER_SECOND

    with ThreadPoolExecutor(1) as background:
        generator = background.submit(generate)
        try:
            yield requests
        finally:
            stop.set()
            generator.result()


def failures(requests: list[Request], since: float) -> list[Request]:
    return [request for request in requests if request.sent_at >= since and not request.replica]


def full_service_at(requests: list[Request], since: float, replicas: int) -> float | None:
    """The time by which this many replicas had responded and the last failed request had been sent.

    It is None until the requests of a further STABLE_SECONDS have succeeded.
    """
    first_responses: dict[str, float] = {}
    for request in requests:
        if request.sent_at >= since and request.replica:
            first_responses.setdefault(request.replica, request.finished_at)
    if len(first_responses) < replicas:
        return None

    complete_at = sorted(first_responses.values())[replicas - 1]
    recovered_at = max([complete_at, *(request.sent_at for request in failures(requests, since))])
    return recovered_at if requests[-1].sent_at >= recovered_at + STABLE_SECONDS else None
