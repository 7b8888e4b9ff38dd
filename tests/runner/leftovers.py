"""Finds what the tests left on the host."""

import os
import re
import time
from pathlib import Path

# The names that Skiff and the tests give to links, mounts and cgroups. Other software creates its own meanwhile.
OURS = re.compile(r"skiff|skl-|bench-|machines-")
TIMEOUT_S = 60


def host_resources() -> set[str]:
    links = {f"link {name}" for name in os.listdir("/sys/class/net")}
    mounts = {f"mount {line.split()[4]}" for line in Path("/proc/self/mountinfo").read_text().splitlines()}
    cgroups = {f"cgroup {path}" for path, _, _ in os.walk("/sys/fs/cgroup")}

    return {resource for resource in links | mounts | cgroups if OURS.search(resource)}


def wait_for_removal(before: set[str]) -> set[str]:
    """The resources that are new and do not go away. The kernel removes namespaces in the background."""
    deadline = time.monotonic() + TIMEOUT_S
    while (left := host_resources() - before) and time.monotonic() < deadline:
        time.sleep(0.2)

    return left
