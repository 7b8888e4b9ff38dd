"""A minimal PostgreSQL client, so that the example builds without PyPI. A real application would use psycopg."""

import io
import socket
import struct

from settings import DB_PASSWORD

PROTOCOL_3 = struct.pack("!HH", 3, 0)
PASSWORD_REQUEST = struct.pack("!I", 3)


def _message(kind: bytes, body: bytes) -> bytes:
    return kind + struct.pack("!I", len(body) + 4) + body


def _row(body: bytes) -> list[str]:
    fields = io.BytesIO(body)
    row = []
    for _ in range(struct.unpack("!H", fields.read(2))[0]):
        (length,) = struct.unpack("!i", fields.read(4))
        row.append(fields.read(max(length, 0)).decode())
    return row


def query(sql: str) -> list[list[str]]:
    """Runs statements in one transaction, and returns their rows. Never put a visitor's text into them."""
    rows = []
    is_sent = False

    with socket.create_connection(("db", 5432)) as server, server.makefile("rb") as responses:
        server.sendall(_message(b"", PROTOCOL_3 + b"user\0postgres\0\0"))
        while True:
            kind, length = struct.unpack("!cI", responses.read(5))
            body = responses.read(length - 4)

            if kind == b"E":
                raise RuntimeError(body.replace(b"\0", b" ").decode())
            elif kind == b"R" and body == PASSWORD_REQUEST:
                server.sendall(_message(b"p", DB_PASSWORD.encode() + b"\0"))
            elif kind == b"D":
                rows.append(_row(body))
            elif kind == b"Z" and not is_sent:
                server.sendall(_message(b"Q", sql.encode() + b"\0"))
                is_sent = True
            elif kind == b"Z":
                server.sendall(_message(b"X", b""))
                return rows
