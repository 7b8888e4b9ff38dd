"""The site. A POST uploads a file as an order, and returns the path at which its sender can download it."""

import hmac
import os
import re
import signal
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from database import query
from settings import SECRET_KEY, TITLE, UPLOADS

UPLOAD_BYTES_MAX = 10 << 20


def store(name: str, content: bytes) -> None:
    """Syncs the file and its folder. Otherwise a power cut could leave a committed order without its file."""
    partial = UPLOADS / f".{os.urandom(16).hex()}"
    with open(partial, "wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())

    partial.replace(UPLOADS / name)

    folder = os.open(UPLOADS, os.O_RDONLY)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)


class Handler(BaseHTTPRequestHandler):
    timeout = 5

    def do_GET(self) -> None:
        name = self.path.removeprefix("/uploads/")
        if self.path == "/":
            self.respond(f"{TITLE}\n".encode())
        elif re.fullmatch("[0-9a-f]{64}", name) and (UPLOADS / name).exists():
            self.respond((UPLOADS / name).read_bytes())
        else:
            self.send_error(404)

    def do_POST(self) -> None:
        length = self.headers.get("Content-Length", "")
        if not length.isdecimal() or int(length) > UPLOAD_BYTES_MAX:
            self.send_error(400, "Send a Content-Length of at most 10 MiB")
            return

        content = self.rfile.read(int(length))
        name = hmac.new(SECRET_KEY, content, "sha256").hexdigest()
        store(name, content)
        query(f"insert into orders (name) values ('{name}') on conflict do nothing")
        self.respond(f"/uploads/{name}\n".encode())

    def respond(self, body: bytes) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "text/plain")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


with ThreadingHTTPServer(("", 8000), Handler) as server:
    # The requests in flight finish before the program exits.
    server.daemon_threads = False
    signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=server.shutdown).start())
    server.serve_forever()
