"""Fixtures for tests on namespace machines. Tests marked `long` run only with --long."""

import os
import shutil
import tempfile
from pathlib import Path

import pytest

from harness import bench as machines

_benches = []


def pytest_addoption(parser):
    parser.addoption("--long", action="store_true", help="also run the slow tests")


def pytest_configure(config):
    config.addinivalue_line("markers", "long: a slow test, which runs only with --long")


def pytest_collection_modifyitems(config, items):
    for item in items:
        if "long" in item.keywords and not config.getoption("--long"):
            item.add_marker(pytest.mark.skip(reason="slow: needs --long"))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport():
    """Adds the end of each machine's log to the report of a failed test."""
    report = yield
    if report.failed:
        for machine in (machine for bench in _benches for machine in bench.machines.values()):
            report.sections.append((f"log of {machine.name}", "\n".join(machine.log().splitlines()[-40:])))
    return report


def _open_bench():
    needs = {
        "root": os.geteuid() == 0,
        f"the binary {machines.BINARY}": os.path.exists(machines.BINARY),
        "kubectl": machines.KUBECTL,
        "busybox-static": os.path.exists(machines.BUSYBOX),
        "iproute2": shutil.which("ip"),
    }
    if missing := [name for name, present in needs.items() if not present]:
        (pytest.fail if os.environ.get("CI") == "true" else pytest.skip)(f"needs {', '.join(missing)}")
    bench = machines.Bench(Path(tempfile.mkdtemp(prefix="machines-")))
    _benches.append(bench)
    yield bench
    _benches.remove(bench)
    bench.close()


@pytest.fixture
def bench():
    """An empty bench for one test."""
    yield from _open_bench()


@pytest.fixture(scope="module")
def module_bench():
    """An empty bench for all tests of a file."""
    yield from _open_bench()
