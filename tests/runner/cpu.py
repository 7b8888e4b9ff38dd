"""Measures the CPU time of a tree of processes.

getrusage() misses daemons and the processes that die with a PID namespace, which are most of a test cluster. An
inherited performance counter includes them, and unlike a cgroup it changes nothing that the tests can see.
"""

import ctypes
import os
import struct

PERF_EVENT_OPEN = {"x86_64": 298, "aarch64": 241}
PERF_TYPE_SOFTWARE = 1
PERF_COUNT_SW_TASK_CLOCK = 1
PERF_FLAG_FD_CLOEXEC = 8
INHERIT = 1 << 1
ATTRIBUTES_BYTES = 64


class CpuClock:
    """Counts the CPU time of this thread and of all that it starts from now on."""

    def __init__(self) -> None:
        fields = (PERF_TYPE_SOFTWARE, ATTRIBUTES_BYTES, PERF_COUNT_SW_TASK_CLOCK, 0, 0, 0, INHERIT)
        attributes = struct.pack("IIQQQQQ", *fields).ljust(ATTRIBUTES_BYTES, b"\0")
        number = PERF_EVENT_OPEN.get(os.uname().machine, -1)
        self._counter: int = ctypes.CDLL(None).syscall(number, attributes, 0, -1, -1, PERF_FLAG_FD_CLOEXEC)

    def stop(self) -> float | None:
        """The seconds so far, or None if the kernel denies the counter."""
        if self._counter < 0:
            return None

        nanoseconds: int = struct.unpack("Q", os.read(self._counter, 8))[0]
        os.close(self._counter)

        return nanoseconds / 1e9
