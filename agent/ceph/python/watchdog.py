"""Breaks a deadlock of memory reclaim, for a process that cannot have PR_SET_IO_FLUSHER.

Below a cgroup v1 memory limit, an allocation waits for pages under writeback. If those belong to a volume, a thread of
its client or of an OSD waits for itself. This process must not allocate then, so its memory is locked, and a second
thread opens all files in advance. A failover starts one for each volume, so it avoids modules that are slow to import.
"""

import contextlib
import ctypes
import os
import signal
import threading
import time

MCL_CURRENT = 1
POLL_SECONDS = 0.5
SCAN_SECONDS = 2
# Stopping a daemon loses nothing, and may release the client, so it comes first.
DAEMON_STUCK_SECONDS = 2
# The deadlock can stop the agent too, so this is shorter than the fencing lease of the pods.
CLIENT_STUCK_SECONDS = 4
CONNECTIONS = "/dev/shm/connections"


class Watchdog:
    def __init__(self, command: list[str]) -> None:
        self.pid = os.posix_spawnp(command[0], command, os.environ, setsigdef=[signal.SIGPIPE, signal.SIGXFSZ])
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
        threads = set(os.listdir(f"/proc/{self.pid}/task"))
        for thread in self.stacks.keys() - threads:
            os.close(self.stacks.pop(thread))

        for thread in threads - self.stacks.keys():
            stack = os.open(f"/proc/{self.pid}/task/{thread}/stack", os.O_RDONLY)
            # The first read allocates the kernel's buffer.
            waits_in_reclaim(stack)
            self.stacks[thread] = stack

    def open_abort(self) -> None:
        with open("/proc/self/mountinfo") as file:
            mounts = file.readlines()

        for fields in map(str.split, mounts):
            if fields[4] == self.export:
                os.mkdir(CONNECTIONS)
                libc = ctypes.CDLL(None, use_errno=True)
                if libc.mount(b"none", CONNECTIONS.encode(), b"fusectl", ctypes.c_ulong(0), None) != 0:
                    raise OSError(ctypes.get_errno(), "cannot mount fusectl")
                self.abort = os.open(f"{CONNECTIONS}/{fields[2].split(':')[1]}/abort", os.O_WRONLY)
                return

    def is_stuck(self) -> bool:
        return any(map(waits_in_reclaim, list(self.stacks.values())))

    def release(self) -> None:
        if self.abort is not None:
            # The volume's writes fail, as in a power cut, and the agent restarts its pods.
            os.write(self.abort, b"1")
            os.kill(self.pid, signal.SIGKILL)
        else:
            # Ceph then marks the daemon down, and completes the writes without it.
            os.kill(self.pid, signal.SIGSTOP)
            while self.is_stuck():
                time.sleep(POLL_SECONDS)
            os.kill(self.pid, signal.SIGCONT)
        print("interrupted the process, which was waiting for memory that only its own I/O could free", flush=True)

    def run(self) -> int:
        """Returns the exit code of the process."""
        signal.signal(signal.SIGTERM, lambda *_: os.kill(self.pid, signal.SIGTERM))
        threading.stack_size(256 << 10)
        threading.Thread(target=self.open_files, daemon=True).start()
        if ctypes.CDLL(None).mlockall(MCL_CURRENT) != 0:
            print("cannot lock the watchdog's memory, so memory pressure may stall volumes", flush=True)

        limit = CLIENT_STUCK_SECONDS if self.export else DAEMON_STUCK_SECONDS
        stuck_seconds = 0.0
        while (waited := os.waitpid(self.pid, os.WNOHANG))[0] == 0:
            time.sleep(POLL_SECONDS)
            stuck_seconds = stuck_seconds + POLL_SECONDS if self.is_stuck() else 0
            if stuck_seconds >= limit:
                self.release()
                stuck_seconds = 0

        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        code = os.waitstatus_to_exitcode(waited[1])
        return code if code >= 0 else 128 - code


def waits_in_reclaim(stack: int) -> bool:
    try:
        frames = os.pread(stack, 400, 0)
    except OSError:
        # The thread has exited.
        return False
    # A page fault may wait for another process that is reading the same page, and is itself in reclaim.
    return (b"_writeback" in frames and b"shrink_" in frames) or b"filemap_fault" in frames
