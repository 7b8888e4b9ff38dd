"""PostgreSQL clients that stay connected to a server while another replaces it, and log the time of every commit."""

import contextlib
import itertools
import socket
import struct
import threading
import time
from typing import NamedTuple

from harness.bench import network_of, wait_until

_PROTOCOL_3 = 3 << 16


class Connection:
    """The simple query protocol, from the network namespace of a process. Every failure is an OSError."""

    def __init__(self, pid, address, port, timeout=20, connect_timeout=5):
        with network_of(pid):
            self._socket = socket.create_connection((address, port), connect_timeout)
        self._input = self._socket.makefile("rb")

        try:
            self._socket.settimeout(10 * connect_timeout)
            self._exchange(b"", struct.pack("!i", _PROTOCOL_3) + b"user\0postgres\0\0")
            # Identifies one run of the server.
            self.server = self.query("select inet_server_addr() || ' ' || pg_postmaster_start_time()")[0]
            self._socket.settimeout(timeout)
        except OSError:
            self.close()
            raise

    def query(self, sql):
        """The first column of each row, as text."""
        return self._exchange(b"Q", sql.encode() + b"\0")

    def _exchange(self, kind, body):
        self._socket.sendall(kind + struct.pack("!i", len(body) + 4) + body)
        rows = []
        while True:
            kind, length = struct.unpack("!ci", self._read(5))
            body = self._read(length - 4)
            if kind == b"E":
                raise OSError(body.replace(b"\0", b" ").decode())
            if kind == b"D":
                rows.append(body[6 : 6 + struct.unpack("!i", body[2:6])[0]].decode())
            if kind == b"Z":
                return rows

    def _read(self, length):
        data = self._input.read(length)
        if len(data) < length:
            raise ConnectionError("PostgreSQL closed the connection")
        return data

    def interrupt(self):
        """Fails the query that another thread waits for."""
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def close(self):
        self._input.close()
        self._socket.close()


class Commit(NamedTuple):
    number: int
    server: str
    sent: float
    acknowledged: float


def stale_commits(commits):
    """The commits that a server acknowledged although they were sent after its successor's first commit."""
    first = {}
    for commit in sorted(commits, key=lambda commit: commit.acknowledged):
        first.setdefault(commit.server, commit.acknowledged)

    replaced = {old: first[new] for old, new in itertools.pairwise(first)}
    return [commit for commit in commits if commit.sent > replaced.get(commit.server, float("inf"))]


class CommitLog:
    """Inserts numbered rows through a node port of every server, for the length of a `with` block.

    With `addresses`, it connects to those instead. Times are those of `time.monotonic`.
    """

    def __init__(self, database, pause=0.2, addresses=()):
        self.commits = []
        self._database = database
        self._addresses = addresses or [server.address for server in database.cluster.servers]
        self._pause = pause
        self._last_active = {}
        self._stop = threading.Event()
        self._threads = []

    def _spawn(self, target, *arguments):
        thread = threading.Thread(target=target, args=arguments, daemon=True)
        thread.start()
        self._threads.append(thread)

    def insert(self, connection):
        number = next(self._numbers)
        sent = time.monotonic()
        connection.query(f"insert into commits values ({number})")
        self.commits.append(Commit(number, connection.server, sent, time.monotonic()))

    def write_through(self, connection):
        """Keeps inserting through a connection until it fails, then closes it."""
        self._last_active[connection] = time.monotonic()
        self._spawn(self._write, connection)

    @contextlib.contextmanager
    def writing_through(self, connection):
        self.write_through(connection)
        try:
            yield
        finally:
            connection.interrupt()

    def wait_for_failure(self, connection):
        """Waits until the connection to a replaced server fails. It must not get a commit through first."""
        wait_until(
            "the old server's client fails",
            lambda: connection not in self._last_active or stale_commits(self.commits),
            120,
        )
        self.check()

    def _write(self, connection):
        with contextlib.suppress(OSError), contextlib.closing(connection):
            while not self._stop.is_set():
                self.insert(connection)
                self._last_active[connection] = time.monotonic()
                self._stop.wait(self._pause)
        del self._last_active[connection]

    def _dial(self, address):
        """Looks for a new server whenever the current connection is silent, without abandoning that connection."""
        current = None
        while not self._stop.wait(0.2):
            if time.monotonic() - self._last_active.get(current, 0) < self._pause + 1:
                continue

            with contextlib.suppress(OSError):
                found = Connection(self._database.cluster.bench.pid, address, self._database.port, connect_timeout=0.2)
                if current in self._last_active and found.server == current.server:
                    found.close()
                else:
                    current = found
                    self.write_through(found)

    def wait_for_commit(self, other_than=None, since=None, timeout=120):
        """The first commit sent after `since` (by default now), optionally to another server than a given one."""
        since = since or time.monotonic()

        def first():
            recent = itertools.takewhile(lambda commit: commit.acknowledged > since, reversed(self.commits))
            found = [commit for commit in recent if commit.sent > since and commit.server != other_than]
            return found and found[-1]

        return wait_until(f"{self._database.name} commits{' elsewhere' if other_than else ''}", first, timeout)

    def longest_stall(self, since):
        """The longest time without a commit from `since` until now, in seconds."""
        times = sorted(commit.acknowledged for commit in self.commits if commit.acknowledged > since)
        return max(later - earlier for earlier, later in itertools.pairwise([since, *times, time.monotonic()]))

    def check(self):
        """Asserts that the database has every acknowledged commit, and that no replaced server acknowledged one."""
        commits = list(self.commits)
        stored = set(map(int, self._database.query("select n from commits")))
        lost = [commit for commit in commits if commit.number not in stored]
        assert not lost, f"{self._database.name} lost {len(lost)} acknowledged commits: {lost[:5]}"

        stale = stale_commits(commits)
        assert not stale, f"a replaced server of {self._database.name} acknowledged {stale[:5]}"

    def __enter__(self):
        self._database.query("create table if not exists commits (n bigint primary key)")
        self._numbers = itertools.count(time.time_ns())
        for address in self._addresses:
            self._spawn(self._dial, address)
        self.wait_for_commit()
        return self

    def __exit__(self, *_):
        self._stop.set()
        for connection in list(self._last_active):
            connection.interrupt()
        for thread in self._threads:
            thread.join()
