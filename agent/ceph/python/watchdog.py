"""Breaks a deadlock of memory reclaim, for a process that cannot have PR_SET_IO_FLUSHER.

Below a cgroup v1 memory limit, an allocation waits for pages under writeback. If those belong to a volume, a thread of
its client or of an OSD waits for itself. This process must not allocate then, so its memory is locked, and a second
thread opens all files in advance.
"""

import contextlib
import ctypes
import os
import signal
import subprocess
import threading
import time
from pathlib import Path

MCL_CURRENT = 1
POLL_SECONDS = 0.5
SCAN_SECONDS = 2
# Stopping a daemon loses nothing, and may release the client, so it comes first.
DAEMON_STUCK_SECONDS = 2
CLIENT_STUCK_SECONDS = 10
CONNECTIONS = Path("/dev/shm/connections")


class Watchdog:
    def __init__(self, command: list[str]) -> None:
        self.child = subprocess.Popen(command)
        # Descriptors of each thread's kernel stack, and of the file that aborts a client's FUSE connection.
        self.stacks: dict[str, int] = {}
        self.abort: int | None = None
        self.export = os.environ.get("EXPORT")

    def open_files(self) -> None:
        while True:
            time.sleep(SCAN_SECONDS)
            # Threads come and go meanwhile.
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                self.open_stacks()
            if self.export and self.abort is None:
                self.open_abort()

    def open_stacks(self) -> None:
        threads = set(os.listdir(f"/proc/{self.child.pid}/task"))
        for thread in self.stacks.keys() - threads:
            os.close(self.stacks.pop(thread))

        for thread in threads - self.stacks.keys():
            stack = os.open(f"/proc/{self.child.pid}/task/{thread}/stack", os.O_RDONLY)
            # The first read allocates the kernel's buffer.
            waits_in_reclaim(stack)
            self.stacks[thread] = stack

    def open_abort(self) -> None:
        for fields in map(str.split, Path("/proc/self/mountinfo").read_text().splitlines()):
            if fields[4] == self.export:
                CONNECTIONS.mkdir()
                subprocess.run(["mount", "-t", "fusectl", "none", CONNECTIONS], check=True)
                self.abort = os.open(CONNECTIONS / fields[2].split(":")[1] / "abort", os.O_WRONLY)
                return

    def is_stuck(self) -> bool:
        return any(map(waits_in_reclaim, list(self.stacks.values())))

    def release(self) -> None:
        if self.abort is not None:
            # The volume's writes fail, as in a power cut, and the agent restarts its pods.
            os.write(self.abort, b"1")
            self.child.kill()
        else:
            # Ceph then marks the daemon down, and completes the writes without it.
            self.child.send_signal(signal.SIGSTOP)
            while self.is_stuck():
                time.sleep(POLL_SECONDS)
            self.child.send_signal(signal.SIGCONT)
        print("interrupted the process, which was waiting for memory that only its own I/O could free", flush=True)

    def run(self) -> int:
        """Returns the exit code of the process."""
        signal.signal(signal.SIGTERM, lambda *_: self.child.terminate())
        threading.stack_size(256 << 10)
        threading.Thread(target=self.open_files, daemon=True).start()
        if ctypes.CDLL(None).mlockall(MCL_CURRENT) != 0:
            print("cannot lock the watchdog's memory, so memory pressure may stall volumes", flush=True)

        limit = CLIENT_STUCK_SECONDS if self.export else DAEMON_STUCK_SECONDS
        stuck_seconds = 0.0
        while (code := self.child.poll()) is None:
            time.sleep(POLL_SECONDS)
            stuck_seconds = stuck_seconds + POLL_SECONDS if self.is_stuck() else 0
            if stuck_seconds >= limit:
                self.release()
                stuck_seconds = 0
        return code if code >= 0 else 128 - code


def waits_in_reclaim(stack: int) -> bool:
    try:
        frames = os.pread(stack, 400, 0)
    except OSError:
        # The thread has exited.
        return False
    # A page fault may wait for another process that is reading the same page, and is itself in reclaim.
    return (b"_writeback" in frames and b"shrink_" in frames) or b"filemap_fault" in frames
