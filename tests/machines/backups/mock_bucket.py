"""A bucket in memory that can reject requests, or acknowledge uploads and store something else."""

import contextlib
import http.server
import threading
import urllib.parse

from harness.bench import GATEWAY, network_of

PORT = 9000
FLAGS = [f"--s3-endpoint=http://{GATEWAY}:{PORT}", "--s3-access-key=id", "--s3-secret-key=secret"]


class Bucket(http.server.ThreadingHTTPServer):
    def __init__(self):
        super().__init__((GATEWAY, PORT), Handler)
        self.objects = {}
        self.is_rejecting = False
        # The uploads whose key ends with this lose their last byte.
        self.truncated_suffix = None


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Bucket

    def respond(self, status, body=b""):
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", "1")
        self.end_headers()
        self.wfile.write(body)

    def list_objects(self, query):
        prefix = query.get("prefix", [""])[0]
        entries = [
            f"<Contents><Key>{key}</Key><Size>{len(content)}</Size>"
            "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
            for key, content in sorted(self.server.objects.items())
            if key.startswith(prefix) and not ("delimiter" in query and "/" in key.removeprefix(prefix))
        ]
        self.respond(200, f"<ListBucketResult>{''.join(entries)}</ListBucketResult>".encode())

    def do_GET(self):
        bucket = self.server
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        url = urllib.parse.urlsplit(self.path)
        key = urllib.parse.unquote(url.path).removeprefix("/backups").removeprefix("/")

        if bucket.is_rejecting:
            self.respond(403, b"<Error><Code>InvalidAccessKeyId</Code></Error>")
        elif not key:
            self.list_objects(urllib.parse.parse_qs(url.query))
        elif self.command == "PUT":
            is_truncated = bucket.truncated_suffix and key.endswith(bucket.truncated_suffix)
            bucket.objects[key] = body[:-1] if is_truncated else body
            self.respond(200)
        elif self.command == "DELETE":
            bucket.objects.pop(key, None)
            self.respond(204)
        elif key in bucket.objects:
            self.respond(200, bucket.objects[key])
        else:
            self.respond(404, b"<Error><Code>NoSuchKey</Code></Error>")

    do_PUT = do_DELETE = do_GET

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def serving(bench):
    with network_of(bench.pid):
        bucket = Bucket()

    threading.Thread(target=bucket.serve_forever, daemon=True).start()
    try:
        yield bucket
    finally:
        bucket.shutdown()
        bucket.server_close()
