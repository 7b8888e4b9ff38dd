"""A web application for a pod. It reads and writes PostgreSQL, and reconnects for as long as a client would wait.

A POST stores its query once for each time that it arrives, so a request that a proxy repeats leaves two rows.
"""

import queue
import select
import signal
import socket
import socketserver
import struct
import threading
import time
import uuid

PATIENCE_SECONDS = 14
CONNECTIONS = 2
pool = queue.Queue()


def exchange(connection, kind, body):
    connection.sendall(kind + struct.pack("!i", len(body) + 4) + body)
    response = b""
    while not response.endswith(b"Z\0\0\0\5I"):
        data = connection.recv(65536)
        if not data:
            raise OSError("PostgreSQL closed the connection")
        response += data
    if b"SERROR\0" in response:
        raise OSError(response)


def connect():
    connection = socket.create_connection(("db", 5432), 1)
    connection.settimeout(5)
    exchange(connection, b"", struct.pack("!i", 3 << 16) + b"user\0postgres\0\0")
    return connection


def execute(sql):
    deadline = time.monotonic() + PATIENCE_SECONDS
    connection = pool.get()
    try:
        while time.monotonic() < deadline:
            try:
                connection = connection or connect()
                exchange(connection, b"Q", sql.encode() + b"\0")
                return True
            except OSError:
                connection = None
                time.sleep(0.2)
        return False
    finally:
        pool.put(connection)


class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        line = self.rfile.readline().decode().split()
        while self.rfile.readline().strip():
            pass
        if not line:
            return

        sql = "select count(*) from pg_database"
        if line[0] == "POST":
            number = int(line[1].partition("?")[2])
            sql = f"insert into orders values ('{uuid.uuid4()}', {number}) on conflict do nothing"
        status = "200 OK" if execute(sql) else "500 No database"
        self.wfile.write(f"HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n".encode())


def main():
    for _ in range(CONNECTIONS):
        pool.put(None)
    stopping = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())

    # Closing the server waits for the requests in flight, but resets those in its listen queue.
    socketserver.ThreadingTCPServer.request_queue_size = 1024
    with socketserver.ThreadingTCPServer(("", 8080), Handler) as server:
        while True:
            is_stopping = stopping.is_set()
            if select.select([server], [], [], 0.05)[0]:
                server.handle_request()
            elif is_stopping:
                return


if __name__ == "__main__":
    main()
