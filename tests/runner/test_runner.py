"""The runner never reports a failed or unfinished run as passed, and its shards leave out no test file."""

import pytest

from runner import resume
from runner.plan import MACHINES, Part, Planner, is_slow_cpu, machine_shards, rust_shards
from runner.results import Result, count_tests, repeat_command


@pytest.mark.parametrize(
    ("log", "exit_code", "counts"),
    [
        ("     Summary [ 1.2s] 9 tests run: 9 passed (1 slow), 70 skipped", 0, (9, 0, 0)),
        ("     Summary [ 1.2s] 9 tests run: 6 passed, 2 failed, 1 timed out, 70 skipped", 100, (6, 3, 0)),
        ("=== 3 passed, 1 skipped, 400 deselected in 61.00s (0:01:01) ===", 0, (3, 0, 1)),
        ("=== 1 failed, 3 passed, 2 errors in 5.00s ===", 1, (3, 3, 0)),
        # Interrupted, or nothing was selected.
        ("=== 3 passed in 5.00s ===", 2, (3, 1, 0)),
        ("     Summary [ 0.0s] 0 tests run: 0 passed, 70 skipped", 4, (0, 1, 0)),
        ("3 passed in 5.00s", 0, (3, 0, 0)),
        ("3 passed, 1 skipped in 5.00s", 0, (3, 0, 1)),
        ("=== 3 skipped in 5.00s ===", 0, (0, 1, 3)),
        # A test ended the framework's process.
        ("test_one.py::test_exit ", 0, (0, 1, 0)),
        ("", -9, (0, 1, 0)),
    ],
)
def test_closing_lines_are_counted(log, exit_code, counts):
    framework = "nextest" if "Summary" in log else "pytest"

    assert count_tests(Part("part", (), framework), log, exit_code) == counts


@pytest.mark.parametrize(
    ("framework", "exit_code", "counts"),
    [
        ("nextest", 4, (0, 0, 0)),
        ("pytest", 5, (0, 0, 0)),
        # An unknown option, or a conftest.py that cannot be imported.
        ("pytest", 4, (0, 1, 0)),
        ("pytest", 0, (0, 1, 0)),
        (None, 0, (1, 0, 0)),
        (None, 4, (0, 1, 0)),
    ],
)
def test_a_filter_excuses_only_an_empty_selection(framework, exit_code, counts):
    assert count_tests(Part("part", (), framework, may_be_empty=True), "", exit_code) == counts


@pytest.mark.parametrize(
    ("cpuinfo", "workers"),
    [
        ("flags\t\t: avx2 sha_ni xsaveopt\n", 4),
        ("flags\t\t: avx2 xsaveopt\n", 2),
        ("Features\t: fp asimd sha1 sha2\n", 4),
        ("Features\t: fp asimd evtstrm crc32\n", 2),
    ],
)
def test_slow_processors_run_fewer_clusters_at_a_time(tmp_path, cpuinfo, workers):
    assert Planner(tmp_path, "python", 2, has_recordings=False, has_slow_cpus=is_slow_cpu(cpuinfo)).workers == workers


@pytest.mark.parametrize(
    ("settings", "arguments", "extra", "command"),
    [
        ({}, ["unit"], [], "tests/run unit"),
        ({"SKIFF_SEED_SERIES": "7"}, ["--long", "soak"], [], "SKIFF_SEED_SERIES=7 tests/run --long soak"),
        ({"SKIFF_DAY_HOGS": "a b"}, ["--long", "day"], [], "SKIFF_DAY_HOGS='a b' tests/run --long day"),
        ({}, ["machines"], ["-k", "not compose"], "tests/run machines -- -k 'not compose'"),
    ],
)
def test_the_repeat_command_has_the_variables_and_the_filter(settings, arguments, extra, command):
    assert repeat_command(settings, arguments, extra) == command


def test_long_system_includes_the_long_rust_tests(tmp_path):
    chosen = Planner(tmp_path, "python", 2, has_recordings=False).select_long(["system"])

    assert chosen.keys() == {"system", *rust_shards()}


def test_only_a_shard_that_passed_on_this_source_is_resumed(tmp_path):
    record = tmp_path / "shard.json"
    passed = Result("one", 3, 0, 0, 1.0, None)
    assert resume.load_passed(record, "source") is None

    resume.save(record, "source", [passed])
    assert resume.load_passed(record, "source") == [passed]
    assert resume.load_passed(record, "edited source") is None

    resume.save(record, "source", [passed, Result("other", 3, 1, 0, 1.0, 1.0)])
    assert resume.load_passed(record, "source") is None


def test_every_file_with_long_tests_is_in_a_shard():
    files = [*MACHINES.rglob("test_*.py"), *MACHINES.rglob("*_test.py")]
    with_long_tests = {path for path in files if "mark.long" in path.read_text()}

    assert {path for shard in machine_shards().values() for path in shard.paths} == with_long_tests
