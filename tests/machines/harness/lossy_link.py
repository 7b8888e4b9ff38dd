"""Delay, jitter and loss on a machine's link to the bench, for kernels with or without netem.

Every frame passes through two TAP devices and a thread. As with netem, jitter reorders frames.
"""

import contextlib
import fcntl
import heapq
import os
import random
import select
import struct
import threading
import time

from harness.bench import network_of

_TUNSETIFF = 0x400454CA
_IFF_TAP_NO_PI = 0x0002 | 0x1000


class LossyLinks:
    """In the `with` block, each direction of each machine's link has this delay, jitter and loss."""

    def __init__(self, bench, machines, delay_s, jitter_s, loss):
        self.bench, self.machines = bench, machines
        self.delay_s, self.jitter_s, self.loss = delay_s, jitter_s, loss
        self.passed = self.dropped = 0
        self._other_end = {}
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._carry, daemon=True)

    def __enter__(self):
        for machine in self.machines:
            near, far = self._tap(f"n-{machine.name}"), self._tap(f"f-{machine.name}")
            self._other_end |= {near: far, far: near}
        self._thread.start()

        for name in (machine.name for machine in self.machines):
            self.bench.sh(
                f"ip link add b-{name} up type bridge; ip link set n-{name} master b-{name} up; "
                f"ip link set f-{name} master bridge0 up; ip link set {name} master b-{name}"
            )
        return self

    def __exit__(self, *_):
        for name in (machine.name for machine in self.machines):
            self.bench.sh(f"ip link set {name} master bridge0; ip link delete b-{name}", check=False)
        self._stop.set()
        self._thread.join()
        for descriptor in self._other_end:
            os.close(descriptor)

    def _tap(self, name):
        with network_of(self.bench.pid):
            descriptor = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
            fcntl.ioctl(descriptor, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _IFF_TAP_NO_PI))
        return descriptor

    def _carry(self):
        chance, in_flight = random.Random(), []
        while not self._stop.is_set():
            pause = max(0, in_flight[0][0] - time.monotonic()) if in_flight else 0.1
            for source in select.select(list(self._other_end), [], [], pause)[0]:
                frame = os.read(source, 1 << 16)
                if chance.random() < self.loss:
                    self.dropped += 1
                    continue
                due = time.monotonic() + self.delay_s + chance.uniform(-self.jitter_s, self.jitter_s)
                heapq.heappush(in_flight, (due, self._other_end[source], frame))

            while in_flight and in_flight[0][0] <= time.monotonic():
                _, destination, frame = heapq.heappop(in_flight)
                # A device that is not up yet rejects frames.
                with contextlib.suppress(OSError):
                    os.write(destination, frame)
                    self.passed += 1
