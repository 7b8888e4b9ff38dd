"""The result of a part, read from its runner's closing line, and the summary of a run."""

import re
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from runner.plan import Part

# The closing lines of nextest, pytest and `pytest -q`.
CLOSING_LINE = re.compile(r"^ +Summary \[.*|^(?:=+|\d+ (?:passed|failed|skipped),?) .*\bin [\d.]+s.*", re.MULTILINE)
# The exit code when no test matches.
NO_TESTS = {"nextest": 4, "pytest": 5}


@dataclass(frozen=True)
class Result:
    name: str
    passed: int
    failed: int
    skipped: int
    wall_s: float
    cpu_s: float | None

    def row(self) -> str:
        verdict = "FAILED" if self.failed else "ok"
        cpu = "?" if self.cpu_s is None else f"{self.cpu_s:.0f}"
        return f"{verdict:<6} {self.name:<17} {self.passed + self.failed:>5} tests {self.wall_s:>5.0f} s wall {cpu:>5} s CPU"


def count_tests(part: Part, log: str, exit_code: int) -> tuple[int, int, int]:
    """The numbers of passed, failed and skipped tests."""
    if part.framework is None:
        return int(exit_code == 0), int(exit_code != 0), 0
    if part.may_be_empty and exit_code == NO_TESTS[part.framework]:
        return 0, 0, 0

    lines = CLOSING_LINE.findall(log)

    def count(words: str, within: Sequence[str]) -> int:
        return sum(int(number) for line in within for number in re.findall(rf"(\d+) (?:{words})\b", line))

    passed = count("passed", lines)
    failed = count("failed|errors?|timed out", lines)
    # What nextest calls skipped belongs to another part.
    skipped = count("skipped", [line for line in lines if "Summary" not in line])

    # The exit code is also 0 if a test ends the framework's process, or if every test is skipped.
    is_complete = exit_code == 0 and bool(lines) and (passed > 0 or part.may_be_empty)

    return passed, max(failed, int(not is_complete)), skipped


def repeat_command(settings: Mapping[str, str], arguments: Sequence[str], extra: Sequence[str]) -> str:
    """A shell command for tests/run with these variables, its own arguments, and those after `--`."""
    assignments = [f"{name}={shlex.quote(value)}" for name, value in sorted(settings.items())]
    words = ["tests/run", *arguments, *(["--", *extra] if extra else [])]

    return " ".join([*assignments, shlex.join(words)])


def totals(results: Sequence[Result]) -> str:
    passed = sum(result.passed for result in results)
    failed = sum(result.failed for result in results)
    skipped = sum(result.skipped for result in results)

    return f"{passed} passed, {failed} failed, {skipped} skipped"
