"""Misbehaving HTTP backends and a raw client, which record what they receive through a proxy."""

import contextlib
import dataclasses
import socket
import socketserver
import ssl
import struct
import threading
import time

from harness.bench import GATEWAY, network_of
from network.http_cases import pieces

TIMEOUT = 60
# Each Service has two pods.
PORTS = {"web": [9001, 9002], "api": [9003, 9004]}


@dataclasses.dataclass
class Message:
    line: list
    # The values by name, in lower case.
    fields: dict
    # None if it is incomplete.
    body: bytes | None = dataclasses.field(default=None, repr=False)


def read_head(file):
    """None if the connection ends first."""
    message = Message(file.readline().decode("latin-1").rstrip("\r\n").split(" "), {})
    while (line := file.readline().decode("latin-1")) != "\r\n":
        if not line:
            return None
        name, _, value = line.partition(":")
        message.fields.setdefault(name.lower(), []).append(value.strip())
    return message


def read_body(file, fields, is_response):
    if "transfer-encoding" in fields:
        body = b""
        while (line := file.readline()).endswith(b"\n"):
            size = int(line, 16)
            if size == 0:
                return body if file.readline() == b"\r\n" else None
            body += file.read(size + 2)[:size]
        return None

    if "content-length" in fields:
        length = int(fields["content-length"][0])
        body = file.read(length)
        return body if len(body) == length else None
    return file.read() if is_response else b""


def send(connection, data, is_slow):
    for piece in pieces(data, 7 if is_slow else 1):
        time.sleep(0.002 if is_slow else 0)
        connection.sendall(piece)


class Exchange:
    """One case through one proxy."""

    def __init__(self, case):
        self.case = case
        # The port and the request of each attempt.
        self.attempts = []
        self.response = None
        self.has_closed = threading.Event()
        self.is_over = threading.Event()


class Pod(socketserver.StreamRequestHandler):
    disable_nagle_algorithm = True

    def handle(self):
        self.is_reused = False
        with contextlib.suppress(ConnectionError):
            while (request := read_head(self.rfile)) and self.respond(request):
                self.is_reused = True

    def respond(self, request):
        """Returns whether the connection stays open. "One" pod is the first that gets the request."""
        exchange = self.server.exchanges.get(request.fields.pop("x-exchange")[0])
        if exchange is None:
            return False
        behaviour = exchange.case.behaviour
        port = self.server.server_address[1]

        if not behaviour.startswith("early"):
            request.body = read_body(self.rfile, request.fields, is_response=False)
            if request.body is None:
                return False
        exchange.attempts.append((port, request))

        if behaviour.startswith("all") or (behaviour.startswith("one") and port == exchange.attempts[0][0]):
            self.fail(exchange)
            return False
        if behaviour == "stale" and self.is_reused and len(exchange.attempts) == 1:
            return False

        send(self.connection, exchange.case.response, behaviour == "slow")
        if behaviour == "early":
            self.rfile.read()
        elif behaviour == "early, then deaf":
            exchange.is_over.wait(TIMEOUT)
        elif behaviour in ("closes after", "truncates"):
            # The next exchange waits until the proxy has noticed.
            with contextlib.suppress(OSError):
                self.connection.shutdown(socket.SHUT_WR)
                self.rfile.read()
            exchange.has_closed.set()
        else:
            return True
        return False

    def fail(self, exchange):
        if "hang" in exchange.case.behaviour:
            exchange.is_over.wait(TIMEOUT)
        elif exchange.case.behaviour == "one breaks off":
            self.connection.sendall(b"HTTP/1.1 200 OK\r\nContent-")
        elif exchange.case.behaviour == "one resets":
            self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            self.connection.close()


@contextlib.contextmanager
def backends(bench):
    """Runs the pods on the bench's own address. Yields the exchanges that they serve, by tag."""
    exchanges = {}
    with contextlib.ExitStack() as stack:
        for port in PORTS["web"] + PORTS["api"]:
            with network_of(bench.pid):
                server = stack.enter_context(socketserver.ThreadingTCPServer((GATEWAY, port), Pod))
            server.daemon_threads = True
            server.exchanges = exchanges
            threading.Thread(target=server.serve_forever, args=[0.05]).start()
            stack.callback(server.shutdown)
        yield exchanges


class Client:
    """Sends a whole request before it reads, and reuses a connection whenever the proxy allows that."""

    def __init__(self, bench, address, exchanges):
        self.bench = bench
        self.address = address
        self.exchanges = exchanges
        self.idle = {}
        self.tls = ssl._create_unverified_context()

    def run(self, case):
        tag = f"{self.address}-{case.seed}"
        exchange = self.exchanges[tag] = Exchange(case)
        try:
            exchange.response = self.http2(case, tag) if case.transport == "h2" else self.http1(case, tag)
        except OSError as error:
            print(f"{tag}: {error!r}")

        exchange.is_over.set()
        if exchange.attempts and case.behaviour in ("closes after", "truncates"):
            assert exchange.has_closed.wait(TIMEOUT), f"{tag}: the proxy keeps a closed connection"
        return self.exchanges.pop(tag)

    def connect(self, transport):
        connection, since = self.idle.pop(transport, (None, 0))
        if connection and time.monotonic() < since + 5:
            return connection

        with network_of(self.bench.pid):
            connection = socket.create_connection((self.address, 80 if transport == "http" else 443), TIMEOUT)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return connection if transport == "http" else self.tls.wrap_socket(connection, server_hostname="plain.test")

    def http1(self, case, tag):
        connection = self.connect(case.transport)
        head, body = case.request(tag)
        expects = "Expect: 100-continue" in case.fields
        with connection.makefile("rb") as file:
            send(connection, head if expects else head + body, case.is_slow)
            response = read_head(file)
            if expects and response and response.line[1] == "100":
                send(connection, body, case.is_slow)
                response = read_head(file)
            if response is None:
                return None

            is_empty = case.method == "HEAD" or response.line[1] in ("204", "304")
            response.body = b"" if is_empty else read_body(file, response.fields, is_response=True)

        is_persistent = case.version == "1.1" and response.fields.get("connection") != ["close"]
        if is_persistent and response.body is not None and not case.odd_request:
            self.idle[case.transport] = connection, time.monotonic()
        else:
            connection.close()
        return response

    def http2(self, case, tag):
        upload = self.bench.dir / "upload"
        download = self.bench.dir / "download"
        download.write_bytes(b"")
        fields = [f"Host: {case.host}", f"X-Exchange: {tag}", *case.fields]
        if case.is_chunked:
            fields.append("Content-Length:")

        flags = ["-sSkgi", "--http2", "--path-as-is", "-m", TIMEOUT, "-X", case.method, "-o", download]
        flags += [f"-H{line}" for line in "|".join(fields).split("|")]
        if case.body is not None:
            upload.write_bytes(case.body)
            flags += ["--data-binary", f"@{upload}"]
        url = f"https://plain.test{case.target}"
        done = self.bench.run("curl", *flags, "--resolve", f"plain.test:443:{self.address}", url, check=False)
        if done.returncode != 0:
            raise OSError(done.stderr)

        with download.open("rb") as file:
            response = read_head(file)
            response.body = file.read()
        assert response.line[0] == "HTTP/2"
        return response
