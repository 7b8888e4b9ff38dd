"""Runs the binary under test with a preloaded library, to fake a slow disk or a wrong clock."""

import shlex

from harness.bench import BINARY


def wrapper(bench, library, **variables):
    """A script that stands in for the binary."""
    settings = [f"{name}={value}" for name, value in {"LD_PRELOAD": library, **variables}.items()]
    path = bench.dir / "skiff-preloaded"
    path.write_text(f'#!/bin/sh\nexec env {shlex.join([*settings, BINARY])} "$@"\n')
    path.chmod(0o755)
    return path


def set_clock(machine, offset):
    (machine.var_lib / "clock.new").write_text(offset)
    (machine.var_lib / "clock.new").rename(machine.var_lib / "clock")
