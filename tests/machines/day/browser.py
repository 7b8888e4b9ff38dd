"""One visitor's browser, made of libcurl and `websockets`. It records each request.

It keeps its connections and cookies, opens up to six HTTP/1.1 connections to a site or multiplexes one of HTTP/2, and
stays with one server. libcurl repeats a request only where browsers do: when a reused connection closes before the first
byte of the response, or when an HTTP/2 server reports that it has not processed the stream.
"""

import asyncio
import contextlib
import io
import ssl
import time
from collections.abc import Awaitable, Iterable
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlencode, urlsplit

import pycurl
from websockets.asyncio.client import ClientConnection, connect
from websockets.exceptions import ConnectionClosed, WebSocketException

from day.observations import Disconnect, Observations, Period, Request

# A saturated host is slow, so only a request that hangs counts as failed.
TIMEOUT_SECONDS = 60
_PROTOCOLS = {pycurl.CURL_HTTP_VERSION_1_1: "HTTP/1.1", pycurl.CURL_HTTP_VERSION_2_0: "HTTP/2"}


class RequestFailed(Exception):
    """It ends the visit. The observations have the cause."""


async def together(steps: Iterable[Awaitable[object]]) -> None:
    """Runs the steps at once. All of them finish before the first error is raised."""
    for result in await asyncio.gather(*steps, return_exceptions=True):
        if isinstance(result, BaseException):
            raise result


@dataclass(frozen=True)
class Body:
    content_type: str
    content: bytes


def form(**fields: str) -> Body:
    return Body("application/x-www-form-urlencoded", urlencode(fields).encode())


def attachment(name: str, content: bytes) -> Body:
    """A form with a file in the field `file`."""
    head = f'--day-boundary\r\nContent-Disposition: form-data; name="file"; filename="{name}"\r\n\r\n'
    return Body("multipart/form-data; boundary=day-boundary", head.encode() + content + b"\r\n--day-boundary--\r\n")


@dataclass(frozen=True)
class Device:
    address: str
    server: str
    ca_file: Path
    has_http2: bool = True
    # Zero is unlimited.
    bytes_per_second: int = 0


class Browser:
    def __init__(self, visitor: str, device: Device, seen: Observations) -> None:
        self._visitor = visitor
        self._device = device
        self._seen = seen
        self._connections = pycurl.AsyncCurlMulti()
        self._connections.setopt(pycurl.M_MAX_HOST_CONNECTIONS, 6)
        self._connections.setopt(pycurl.M_MAXCONNECTS, 24)
        self._cookies = pycurl.CurlShare()
        self._cookies.setopt(pycurl.SH_SHARE, pycurl.LOCK_DATA_COOKIE)
        self._socket: ClientConnection | None = None
        self._last_echo = 0.0

    async def close(self) -> None:
        await self._connections.aclose()
        if self._socket:
            await self._socket.close()

    async def fetch(
        self, url: str, body: Body | None = None, status: int = 200, containing: bytes = b"", reuse: bool = True
    ) -> bytes:
        """Sends a GET, or a POST with the body. Any response but the expected one raises RequestFailed."""
        started = time.monotonic()
        response = io.BytesIO()
        error = None

        with contextlib.closing(self._prepare(url, body)) as transfer:
            transfer.setopt(pycurl.WRITEDATA, response)
            transfer.setopt(pycurl.FORBID_REUSE, not reuse)
            try:
                await self._connections.perform(transfer)
            except pycurl.error as failure:
                error = f"curl error {failure}"
            found_status = transfer.getinfo(pycurl.RESPONSE_CODE)
            protocol = _PROTOCOLS.get(transfer.getinfo(pycurl.INFO_HTTP_VERSION), "no response")

        content = response.getvalue()
        if not error and (found_status != status or containing not in content):
            error = f"HTTP {found_status} {content[:120]!r}"

        self._record(started, f"{'POST' if body else 'GET'} {url}", protocol, error)
        return content

    async def fetch_all(self, *urls: str) -> None:
        """Loads the assets of a page at once."""
        await together(map(self.fetch, urls))

    async def chat(self, url: str, service: str, text: str) -> None:
        """Sends a message on the page's WebSocket, and waits for its echo. Like a chat's script, it reconnects."""
        started = time.monotonic()
        try:
            echo = await asyncio.wait_for(self._exchange(url, service, text), TIMEOUT_SECONDS)
            error = None if echo == text else f"the echo is {echo!r}"
        except (OSError, WebSocketException) as failure:
            error = repr(failure)

        self._record(started, f"message to {url}", "WebSocket", error)

    async def _exchange(self, url: str, service: str, text: str) -> str | bytes:
        while True:
            if not self._socket:
                self._last_echo = time.monotonic()
                self._socket = await self._open_socket(url)

            try:
                sent = time.monotonic()
                await self._socket.send(text)
                echo = await self._socket.recv()
            except ConnectionClosed:
                self._seen.disconnects.append(Disconnect(Period(self._last_echo, time.monotonic()), service))
                self._socket = None
            else:
                self._last_echo = sent
                return echo

    async def _open_socket(self, url: str) -> ClientConnection:
        tls = ssl.create_default_context(cafile=self._device.ca_file)
        route = {"host": self._device.server, "port": 443, "local_addr": (self._device.address, 0), "proxy": None}
        return await connect(url, ssl=tls, open_timeout=None, ping_interval=None, **route)

    def _prepare(self, url: str, body: Body | None) -> pycurl.Curl:
        device = self._device
        options = {
            pycurl.URL: url,
            pycurl.CONNECT_TO: [f"::{device.server}:"],
            pycurl.INTERFACE: f"host!{device.address}",
            pycurl.PROXY: "",
            pycurl.CAINFO: str(device.ca_file),
            pycurl.HTTP_VERSION: pycurl.CURL_HTTP_VERSION_2TLS if device.has_http2 else pycurl.CURL_HTTP_VERSION_1_1,
            pycurl.PIPEWAIT: device.has_http2 and urlsplit(url).scheme == "https",
            pycurl.SHARE: self._cookies,
            pycurl.COOKIEFILE: "",
            pycurl.TIMEOUT: TIMEOUT_SECONDS,
            pycurl.MAX_SEND_SPEED_LARGE: device.bytes_per_second,
            pycurl.MAX_RECV_SPEED_LARGE: device.bytes_per_second,
        }
        if body:
            options[pycurl.POSTFIELDS] = body.content
            options[pycurl.HTTPHEADER] = [f"Content-Type: {body.content_type}", "Expect:"]

        transfer = pycurl.Curl()
        for option, value in options.items():
            transfer.setopt(option, value)
        return transfer

    def _record(self, started: float, description: str, protocol: str, error: str | None) -> None:
        description = f"{description} at {self._device.server}"
        self._seen.requests.append(
            Request(Period(started, time.monotonic()), self._visitor, description, protocol, error)
        )
        if error:
            raise RequestFailed(f"{description}: {error}")
