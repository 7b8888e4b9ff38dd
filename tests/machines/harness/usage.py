"""Adds up the CPU time of a test process, its children and its machines, and prints it with the wall time by file."""

import collections
import contextlib
import resource
import time

# Files below both limits share a row.
_NOTABLE_WALL_SECONDS = 5
_NOTABLE_CPU_SECONDS = 2

_correction_seconds = 0.0


def _children_seconds():
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def add_halted_machine(cpu_seconds):
    global _correction_seconds
    _correction_seconds += cpu_seconds


@contextlib.contextmanager
def children_on_a_machine():
    """Children that are reaped in the block ran in a machine's cgroup, which has counted them already."""
    global _correction_seconds
    before = _children_seconds()
    try:
        yield
    finally:
        _correction_seconds -= _children_seconds() - before


def cpu_seconds():
    """The total of this process so far, without the machines that still run."""
    return time.process_time() + _children_seconds() + _correction_seconds


class Summary:
    """A pytest plugin that sums the `duration` and `cpu_seconds` of the reports."""

    def __init__(self):
        self.wall = collections.Counter()
        self.cpu = collections.Counter()

    def pytest_runtest_logreport(self, report):
        file = report.nodeid.partition("::")[0]
        self.wall[file] += report.duration
        self.cpu[file] += getattr(report, "cpu_seconds", 0)

    def pytest_terminal_summary(self, terminalreporter):
        if not self.wall:
            return

        def row(files, label):
            wall, cpu = (sum(seconds[file] for file in files) for seconds in (self.wall, self.cpu))
            terminalreporter.line(f"{wall:6.0f} s {cpu:6.0f} s  {label}")

        terminalreporter.section("wall and CPU time by file")
        minor = []
        for file, cpu in self.cpu.most_common():
            if self.wall[file] < _NOTABLE_WALL_SECONDS and cpu < _NOTABLE_CPU_SECONDS:
                minor.append(file)
            else:
                row([file], file)

        if minor:
            row(minor, f"other files: {len(minor)}")
        row(self.wall, "sum")
