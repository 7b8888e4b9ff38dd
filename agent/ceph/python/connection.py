"""The shared connection to Ceph, on which every operation has a timeout."""

import contextlib
import json
import os
import threading
import time
from collections.abc import Iterator
from typing import Any

import rados

POOL = "volumes"
TIMEOUT_SECONDS = 6
# A connection on which nothing has succeeded for this long is replaced, in case the fault is its own.
REPLACE_SECONDS = 20


class Shared:
    lock = threading.Lock()
    handle: Any = None
    worked_at = 0.0


def _connect() -> Any:
    if not Shared.lock.acquire(timeout=TIMEOUT_SECONDS):
        raise TimeoutError("Ceph's monitors do not respond")

    try:
        if Shared.handle is None:
            timeouts = ("client_mount_timeout", "rados_mon_op_timeout", "rados_osd_op_timeout")
            settings = dict.fromkeys(timeouts, str(TIMEOUT_SECONDS))
            handle = rados.Rados(rados_id=os.environ["CEPH_USER"], conffile="/etc/ceph/ceph.conf", conf=settings)
            handle.connect()
            Shared.handle = handle
            Shared.worked_at = time.monotonic()
        return Shared.handle
    finally:
        Shared.lock.release()


@contextlib.contextmanager
def cluster() -> Iterator[Any]:
    handle = _connect()
    try:
        yield handle
    except (rados.TimedOut, rados.ConnectionShutdown, TimeoutError) as error:
        is_stuck = time.monotonic() > Shared.worked_at + REPLACE_SECONDS
        if Shared.handle is handle and (is_stuck or isinstance(error, rados.ConnectionShutdown)):
            Shared.handle = None
        raise
    Shared.worked_at = time.monotonic()


@contextlib.contextmanager
def ioctx() -> Iterator[Any]:
    with cluster() as handle, handle.open_ioctx(POOL) as opened:
        yield opened


def ping() -> None:
    """Shows that the bridge responds, whether or not Ceph does."""


def encode(request: dict[str, Any]) -> str:
    return json.dumps({**request, "format": "json"})


def decode(response: tuple[int, bytes, str]) -> Any:
    code, output, message = response
    if code < 0:
        raise OSError(-code, message or os.strerror(-code))
    return json.loads(output) if output.strip() else None


def command(request: dict[str, Any], data: str = "") -> Any:
    """Runs a monitor command."""
    with cluster() as handle:
        return decode(handle.mon_command(encode(request), data.encode()))
