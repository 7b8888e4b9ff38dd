"""A load of people: many open TLS connections, each of which is used now and then.

It runs in the network of the clients, and prints its figures as one line of JSON.
"""

import argparse
import asyncio
import asyncio.sslproto
import collections
import gc
import json
import os
import random
import resource
import ssl
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

PAUSE_SECONDS = 4
PATIENCE_SECONDS = 10
DOWNLOAD_BYTES_PER_SECOND = 64 << 10
CONNECTIONS_PER_SECOND = 500
TLS_RECORD_BYTES = 16 << 10

_HEADERS = {
    "user-agent": "Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0",
    "accept": "text/html,application/xhtml+xml,*/*;q=0.8",
    "accept-encoding": "gzip, deflate, br, zstd",
    "accept-language": "en-GB,en;q=0.5",
    "cookie": "session=" + "0123456789abcdef" * 6,
}
# The frame types and flags of RFC 9113, section 6.
_DATA, _HEAD, _SETTINGS, _PING, _GO_AWAY, _WINDOW_UPDATE = 0, 1, 4, 6, 7, 8
_END_STREAM = _ACK = 1
_END_HEADERS = 4


class Visitor:
    """One connection. Each method does one step, and returns whether that succeeded."""

    def __init__(self, host: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.host = host
        self.reader = reader
        self.writer = writer
        self.steps = 0
        self.body_bytes = 0

    async def _head_of(self, path: str) -> bytes:
        lines = [f"GET {path} HTTP/1.1", f"host: {self.host}", *map(": ".join, _HEADERS.items()), "", ""]
        self.writer.write("\r\n".join(lines).encode())
        return (await self.reader.readuntil(b"\r\n\r\n")).lower()

    async def http1(self) -> bool:
        head = await self._head_of("/")
        if b"transfer-encoding: chunked" in head:
            await self._read_chunks()
        else:
            length = int(head.partition(b"content-length:")[2].split()[0])
            self.body_bytes = len(await self.reader.readexactly(length))
        return head.startswith(b"http/1.1 200")

    async def _read_chunks(self) -> None:
        self.body_bytes = 0
        while length := int(await self.reader.readline(), 16):
            await self.reader.readexactly(length + 2)
            self.body_bytes += length
        await self.reader.readexactly(2)

    async def download(self) -> bool:
        if self.steps == 0 and not (await self._head_of("/large")).startswith(b"http/1.1 200"):
            return False

        await self.reader.readexactly(DOWNLOAD_BYTES_PER_SECOND)
        return True

    async def http2(self) -> bool:
        preface = _preface() if self.steps == 0 else b""
        self.writer.write(preface + _frame(_HEAD, _END_STREAM | _END_HEADERS, 2 * self.steps + 1, self._fields()))

        is_ok = False
        while True:
            header = await self.reader.readexactly(9)
            payload = await self.reader.readexactly(int.from_bytes(header[:3], "big"))
            kind, flags = header[3:5]
            if kind in (_SETTINGS, _PING) and not flags & _ACK:
                self.writer.write(_frame(kind, _ACK, 0, payload if kind == _PING else b""))
            # This is `:status: 200` in HPACK's static table.
            is_ok |= kind == _HEAD and payload.startswith(b"\x88")
            if kind == _GO_AWAY or (kind in (_DATA, _HEAD) and flags & _END_STREAM):
                return is_ok

    def _fields(self) -> bytes:
        """As a browser does, the first request fills HPACK's dynamic table, and later ones refer to it (RFC 7541)."""
        get_https_root = b"\x82\x87\x84"
        fields = {":authority": self.host, **_HEADERS}
        if self.steps == 0:
            return get_https_root + b"".join(b"\x40" + _string(name) + _string(text) for name, text in fields.items())

        newest_entry = 62
        return get_https_root + bytes(0x80 | (newest_entry + age) for age in reversed(range(len(fields))))


def _frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + payload


def _preface() -> bytes:
    """As a browser does, it widens the connection's window, which a few pages would otherwise use up."""
    window = _frame(_WINDOW_UPDATE, 0, 0, (1 << 30).to_bytes(4, "big"))
    return b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + _frame(_SETTINGS, 0, 0) + window


def _string(text: str) -> bytes:
    return bytes([len(text)]) + text.encode()


STEPS: dict[str, Callable[[Visitor], Awaitable[bool]]] = {
    "http1": Visitor.http1,
    "http2": Visitor.http2,
    "download": Visitor.download,
}


async def visit(options: argparse.Namespace, number: int, tls: ssl.SSLContext, tally: collections.Counter[str]) -> None:
    pause = 1 if options.kind == "download" else PAUSE_SECONDS
    source = (options.sources[number % len(options.sources)], 0)
    visitor = None

    await asyncio.sleep(number / options.count * arrival_seconds(options.count))
    while True:
        try:
            if visitor is None:
                opening = asyncio.open_connection(
                    options.address, options.port, ssl=tls, server_hostname=options.host, local_addr=source
                )
                visitor = Visitor(options.host, *await asyncio.wait_for(opening, PATIENCE_SECONDS))
            is_served = await asyncio.wait_for(STEPS[options.kind](visitor), PATIENCE_SECONDS)
            visitor.steps += 1
            tally["body_bytes"] += visitor.body_bytes
        except (OSError, EOFError, asyncio.exceptions.TimeoutError):
            is_served = False

        tally["served" if is_served else "failed"] += 1
        if visitor and not is_served:
            visitor.writer.transport.abort()
            visitor = None
        await asyncio.sleep(pause * random.uniform(0.5, 1.5))


def arrival_seconds(count: int) -> float:
    return max(PAUSE_SECONDS, count / CONNECTIONS_PER_SECOND)


def cpu_seconds(pids: list[int]) -> float:
    files = [file for pid in pids for file in Path(f"/proc/{pid}/task").glob("*/schedstat")]
    return sum(int(file.read_text().split()[0]) for file in files) / 1e9


def memory_kib(pids: list[int]) -> int:
    lines = [line for pid in pids for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()]
    return sum(int(line.split()[1]) for line in lines if line.startswith(("Pss_Anon:", "Pss_Shmem:")))


async def measure(options: argparse.Namespace) -> None:
    tls = ssl.create_default_context(cafile=options.ca)
    tls.set_alpn_protocols(["h2" if options.kind == "http2" else "http/1.1"])
    tally: collections.Counter[str] = collections.Counter()

    memory_before = memory_kib(options.pids)
    visitors = [asyncio.create_task(visit(options, number, tls, tally)) for number in range(options.count)]
    await asyncio.sleep(arrival_seconds(options.count) + PAUSE_SECONDS)

    served_before = tally["served"]
    cpu_before = cpu_seconds(options.pids)
    started = time.monotonic()
    await asyncio.sleep(options.seconds)

    cpu = cpu_seconds(options.pids) - cpu_before
    served = tally["served"] - served_before
    for visitor in filter(asyncio.Task.done, visitors):
        visitor.result()
    figures = {
        "cpu_us": 1e6 * cpu / served,
        "rate": served / (time.monotonic() - started),
        "memory_kib": (memory_kib(options.pids) - memory_before) / options.count,
        "body_kib": tally["body_bytes"] / tally["served"] / 1024,
        "failed": tally["failed"],
    }
    print(json.dumps(figures), flush=True)
    # Closing thousands of TLS connections in order would take longer than the measurement.
    os._exit(0)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kind", choices=STEPS)
    parser.add_argument("count", type=int, help="the number of connections")
    for name, kind in [("--address", str), ("--port", int), ("--host", str), ("--ca", str), ("--seconds", int)]:
        parser.add_argument(name, type=kind, required=True)
    parser.add_argument("--sources", nargs="+", required=True, help="the addresses of the clients")
    parser.add_argument("--pids", nargs="+", type=int, required=True, help="the processes of the proxy")

    _, descriptors_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors_max, descriptors_max))

    # By default, each connection clears a buffer of 256 KiB, and each full collection visits every connection. With
    # 10,000 of them, this process would fall behind and time out by itself.
    asyncio.sslproto.SSLProtocol.max_size = TLS_RECORD_BYTES
    gc.disable()
    asyncio.run(measure(parser.parse_args()))


if __name__ == "__main__":
    main()
