"""Serves Ceph's client libraries and the image's programs to the agent, which cannot link to them.

A connection carries one line with {"op": "MODULE.FUNCTION", "arguments": [...]}, and one response with "result" or
"error". The agent makes all decisions.
"""

import contextlib
import json
import os
import signal
import socketserver

import connection
import devices
import exclusion
import health
import images
import pool

SOCKET = "/run/storage/bridge.sock"
IMAGE_RECORD = "/run/storage/client-image.json"
MODULES = {module.__name__: module for module in (connection, devices, exclusion, health, images, pool)}


class Handler(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        try:
            request = json.loads(self.rfile.readline())
            module, function = request["op"].split(".")
            response = {"result": getattr(MODULES[module], function)(*request["arguments"])}
        except Exception as error:  # noqa: BLE001 (the agent reports it)
            response = {"error": str(error) or repr(error)}

        # The agent may have stopped waiting.
        with contextlib.suppress(BrokenPipeError):
            self.wfile.write(json.dumps(response).encode())


class Server(socketserver.ThreadingUnixStreamServer):
    daemon_threads = True
    request_queue_size = 512


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    with contextlib.suppress(FileNotFoundError):
        os.unlink(SOCKET)

    with open(f"{IMAGE_RECORD}.new", "w") as record:
        json.dump({"name": health.IMAGE, "hasManager": health.HAS_MANAGER}, record)
    os.replace(record.name, IMAGE_RECORD)

    Server(SOCKET, Handler).serve_forever(poll_interval=5)


if __name__ == "__main__":
    main()
