"""The result of a part, read from its runner's closing line, and the summary of a run."""

import re
from collections.abc import Sequence
from dataclasses import dataclass

# The closing lines of nextest and pytest.
CLOSING_LINE = re.compile(r"^ +Summary \[.*|^=+ .* in [\d.]+s.*", re.MULTILINE)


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


def count_tests(log: str, exit_code: int) -> tuple[int, int, int]:
    """The numbers of passed, failed and skipped tests. A command without a closing line is one test."""
    lines = CLOSING_LINE.findall(log)
    if not lines:
        return int(exit_code == 0), int(exit_code != 0), 0

    def count(words: str, within: Sequence[str]) -> int:
        return sum(int(number) for line in within for number in re.findall(rf"(\d+) (?:{words})\b", line))

    failed = count("failed|errors?|timed out", lines)
    # What nextest calls skipped belongs to another part.
    skipped = count("skipped", [line for line in lines if "Summary" not in line])

    return count("passed", lines), max(failed, int(exit_code != 0)), skipped


def totals(results: Sequence[Result]) -> str:
    passed = sum(result.passed for result in results)
    failed = sum(result.failed for result in results)
    skipped = sum(result.skipped for result in results)

    return f"{passed} passed, {failed} failed, {skipped} skipped"
