"""Finds what tests/tools/install provides. A missing tool fails the test, so that a run never checks less unnoticed."""

import os
import shutil

import pytest


def fail_without(what):
    advice = "run `tests/tools/install DIR`, with --long for the long tests, and source DIR/env"
    pytest.fail(f"this test needs {what}: {advice}", pytrace=False)


def require_root():
    if os.geteuid() != 0:
        pytest.fail("this test needs root: use tests/run, or sudo after tests/tools/install", pytrace=False)


def require_programs(*programs):
    """Each is a name in PATH or a path."""
    if missing := [str(program) for program in programs if not shutil.which(program)]:
        fail_without(", ".join(missing))


def require_variable(name):
    """The value of a variable that names a tool or an earlier release."""
    return os.environ.get(name) or fail_without(f"${name}")


def require_virtual_machines():
    if os.uname().machine != "x86_64":
        pytest.skip("the virtual machines run the binary under test on x86-64")

    require_programs("qemu-system-x86_64", "mmdebstrap", "strip")
