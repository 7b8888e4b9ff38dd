"""The faults of a storage machine that keeps running. Each is a context manager of the victim and another machine.

It yields the machines of which Skiff must take out one, and the words in which it must name the cause.
"""

import contextlib
import os
import signal

from harness.bench import wait_until

OSD_PORTS = "6800-6815"


@contextlib.contextmanager
def hung_disk(victim, _other, _random):
    with victim.disk_hung():
        yield [victim], "disk"


@contextlib.contextmanager
def stopped(machine, word):
    """Stops the process whose command has this as its first or second word."""
    (pid,) = (pid for pid, words in machine.processes().items() if word in words[:2])
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


@contextlib.contextmanager
def hung_disk_and_agent(victim, _other, _random):
    with stopped(victim, "agent"), victim.paused(), victim.disk_hung():
        yield [victim], "does not respond"


@contextlib.contextmanager
def slow_disk(victim, _other, random):
    with victim.disk_slow(random.uniform(1.5, 3)):
        yield [victim], "disk"


@contextlib.contextmanager
def broken_path(victim, other, random):
    """Loses all packets, those of one direction, those of Ceph, or the large ones."""
    match = random.choice(["", "", f"tcp dport {OSD_PORTS}", "meta length > 1200"])
    print(f"({match or 'all packets'}) ", end="")
    with victim.deaf_to(other, match=match), contextlib.ExitStack() as reverse:
        if random.random() < 0.7:
            reverse.enter_context(other.deaf_to(victim, match=match))
        yield [victim, other], "network"


@contextlib.contextmanager
def wrong_clock(victim, _other, random):
    seconds = random.choice([-2, 2, -40, 300])
    print(f"({seconds:+} s) ", end="")
    with victim.monitor_clock_off(seconds):
        yield [victim], "clock"


FAULTS = [hung_disk, hung_disk_and_agent, slow_disk, broken_path, wrong_clock]


def excluded(cluster, server=None):
    """The names of the machines that Skiff has taken out."""
    nodes = [node["metadata"] for node in cluster.get("/api/v1/nodes", server)["items"]]
    return [node["name"] for node in nodes if "skiff.dev/storage-fault" in node.get("annotations", {})]


def looks_lost(cluster, machine, witness):
    """Whether its OSD is down although Skiff has not taken it out. A hung disk stops an OSD whose code is not cached."""
    problems = cluster.get("/skiff/health", witness)["problems"]
    is_named = any(problem["subject"]["name"] == machine.name for problem in problems)
    is_down = any("2 of 3 copies" in problem["summary"] for problem in problems)
    return is_named and is_down and not excluded(cluster, witness)


def wait_for_exclusion(cluster, suspects, cause):
    """Waits until a server that has no fault shows which machine is out and why. Returns its name."""
    witness = next(server for server in cluster.servers if server not in suspects)
    (name,) = wait_until("a machine is taken out", lambda: excluded(cluster, witness), 60)
    assert name in [machine.name for machine in suspects]

    def is_explained():
        problems = cluster.get("/skiff/health", witness)["problems"]
        summaries = [problem["summary"] for problem in problems if problem["subject"]["kind"] == "Storage"]
        if not any(f"node {name}, because" in summary and cause in summary for summary in summaries):
            raise OSError(summaries)
        return True

    wait_until(f"a problem names {name} and its fault", is_explained, 60)
    return name
