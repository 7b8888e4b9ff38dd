"""A mock receiver of alerts on the operator's machine. It records the requests that it accepts, in any format.

with Receiver(bench) as receiver:
    receiver.add_to(cluster)
    ...
    assert [message["status"] for message in receiver.messages()] == ["firing", "resolved"]
"""

import contextlib
import json
import threading
import time
from dataclasses import dataclass
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from harness.bench import BINARY, GATEWAY, network_of, wait_until

# Part of every URL. No output or file of Skiff may contain it.
SECRET = "s3cret-of-the-webhook"
JSON_PATH = f"/json/{SECRET}"


@dataclass
class Request:
    method: str
    # With the query.
    path: str
    headers: Message
    body: str
    sender: str
    # By time.monotonic().
    time: float

    def json(self):
        return json.loads(self.body)


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        receiver = self.server.receiver
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        request = Request(self.command, self.path, self.headers, body, self.client_address[0], time.monotonic())

        status, headers, text = receiver.response
        (receiver.requests if status < 300 else receiver.rejected).append(request)
        if status == Receiver.HANG:
            # Returns when the client gives up.
            self.rfile.read(1)
            return

        self.send_response(status)
        for name, value in {**headers, "Content-Length": len(text)}.items():
            self.send_header(name, str(value))
        self.end_headers()
        self.wfile.write(text.encode())

    do_GET = do_POST

    def log_message(self, *_):
        pass


class _Server(ThreadingHTTPServer):
    def server_bind(self):
        # The base class would look up the address's name, and the bench has no DNS.
        self.socket.bind(self.server_address)


class Receiver:
    # As a status: the request gets no response.
    HANG = 999

    def __init__(self, bench):
        self.bench = bench
        self.requests = []
        self.rejected = []
        self.response = (200, {}, "ok")

        with network_of(bench.pid):
            self._server = _Server((GATEWAY, 0), _Handler)
        self._server.receiver = self
        self.port = self._server.socket.getsockname()[1]
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        self._server.shutdown()
        self._server.server_close()

    def url(self, path=JSON_PATH):
        return f"http://{GATEWAY}:{self.port}{path}"

    def add_to(self, cluster, *flags, path=JSON_PATH, **options):
        """Runs `skiff alerts add`. The default path gets the plain JSON format."""
        command = [BINARY, "alerts", "add", "--kubeconfig", cluster.kubeconfig, self.url(path), *flags]
        return self.bench.run(*command, **options)

    def at(self, path):
        """The accepted requests for a path, in order."""
        return [request for request in self.requests if request.path.split("?")[0] == path]

    def messages(self):
        """The plain JSON messages, without test messages. Each has `status`, `subject`, `problems` and `server`, and
        also `received`, by time.monotonic()."""
        messages = [{**request.json(), "received": request.time} for request in self.at(JSON_PATH)]
        return [message for message in messages if message["status"] != "test"]

    def wait_for(self, what, condition, timeout=120):
        """The first plain JSON message that meets the condition."""
        return wait_until(what, lambda: next(filter(condition, self.messages()), None), timeout, pause=0.5)

    @contextlib.contextmanager
    def responding(self, status, text="", headers=None):
        """Every request gets this response."""
        former = self.response
        self.response = (status, headers or {}, text)
        try:
            yield
        finally:
            self.response = former
