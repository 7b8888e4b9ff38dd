"""The check that follows every test notices a process that spins."""

import contextlib
import subprocess
from collections.abc import Iterator

import pytest

from harness import rest


@contextlib.contextmanager
def running(script: str) -> Iterator[dict[int, str]]:
    with subprocess.Popen(["sh", "-c", script], stdin=subprocess.PIPE) as process:
        try:
            yield {process.pid: "the shell"}
        finally:
            process.kill()


def test_a_spinning_process_is_named_and_a_waiting_one_passes(monkeypatch: pytest.MonkeyPatch) -> None:
    with running("read -r _") as waiting:
        rest.wait_until_quiet(waiting)

    monkeypatch.setattr(rest, "SPINS", [(0.2, 0)])
    with running("while :; do :; done") as spinning, pytest.raises(AssertionError, match=r"shell spins.* thread sh "):
        rest.wait_until_quiet(spinning)
