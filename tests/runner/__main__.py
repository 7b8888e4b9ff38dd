"""Runs the suite or the shards that the arguments name, and prints one summary. tests/run documents the arguments."""

import argparse
import json
import os
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

from runner import leftovers, resume, seeds
from runner.plan import ROOT, Planner, Stage, is_slow_cpu, with_arguments
from runner.results import Result, repeat_command, totals
from runner.stages import interrupt, interrupted, invoking_user, run_stages

# Recordings of a reference API server are not part of the repository.
RECORDINGS = ROOT.parent / "shared/kubernetes"
LOG_TAIL_LINES = 400
# These would let a failing test pass, or leave tests out.
WEAKENING_VARIABLES = (
    "PYTEST_ADDOPTS",
    "NEXTEST_RETRIES",
    "NEXTEST_NO_TESTS",
    "SKIFF_BLESS",
    "SKIFF_GOLDEN_ONLY",
    "PYTHONOPTIMIZE",
)
# These replay one seed or shorten a test, and are easily left set in a shell.
NARROWING_VARIABLE = re.compile(
    r"SKIFF_(SIM_.*|.*(SEEDS?|SECONDS|STEPS|OPERATIONS|COUNT|ONLY|KINDS|EVENTS|HOGS)"
    r"|SEED_SERIES|SEQUENCES|KILLS|CUTS|ROUNDS|FAULTS|YEAR)"
)


def parse_arguments() -> tuple[argparse.Namespace, list[str]]:
    """The runner's own arguments, and those after `--`."""
    words = sys.argv[1:]
    end = words.index("--") if "--" in words else len(words)

    parser = argparse.ArgumentParser(prog="tests/run")
    parser.add_argument("--target", type=Path, default=ROOT / "target")
    parser.add_argument("--digest", help="of the source that was built")
    parser.add_argument("--long", action="store_true")
    parser.add_argument("--list-shards", action="store_true")
    parser.add_argument("names", nargs="*")

    return parser.parse_intermixed_args(words[:end]), words[end + 1 :]


def read_seed_series(is_long: bool) -> int:
    """The series that the environment selects. The default suite ignores it."""
    if not is_long:
        os.environ.pop(seeds.SERIES_VARIABLE, None)

    try:
        return seeds.parse_series(os.environ.get(seeds.SERIES_VARIABLE, "0"))
    except ValueError as error:
        sys.exit(str(error))


def prepare_environment(target: Path) -> None:
    """Sets the variables that the tests read, and builds Ceph's image unless it is cached."""
    binary = target / "debug/skiff"
    if json.loads((target / "nextest/binaries.json").read_text())["rust-build-meta"]["base-output-directories"] != [
        "debug"
    ]:
        sys.exit(f"Cargo did not build {binary}: remove build.target from its configuration")

    os.environ["SKIFF_BINARY"] = str(binary)
    # The nodes of all tests share one copy of the large binary.
    os.environ["SKIFF_BINARY_CACHE"] = str(target / "tmp")
    for name in ("PYTHONPATH", *WEAKENING_VARIABLES):
        os.environ.pop(name, None)

    if RECORDINGS.is_dir():
        os.environ.setdefault("SKIFF_GOLDEN", str(RECORDINGS / "golden"))
        os.environ.setdefault("SKIFF_MANIFESTS", str(RECORDINGS / "manifests"))

    if "SKIFF_CEPH_IMAGE" not in os.environ:
        command = [ROOT / "tests/tools/ceph-image", binary, target / "tools/ceph"]
        build = subprocess.run(command, stdout=subprocess.PIPE, text=True)
        if build.returncode != 0:
            sys.exit("Ceph's image could not be built: fix the error above, or name an archive in SKIFF_CEPH_IMAGE")
        os.environ["SKIFF_CEPH_IMAGE"] = build.stdout.strip()


def run_suite(stages: list[Stage], logs: Path) -> list[Result]:
    """Runs the stages, and then checks that they left nothing on the host."""
    before = leftovers.host_resources()
    results = run_stages(stages, logs)

    if left := leftovers.wait_for_removal(before):
        (logs / "leftovers.log").write_text("".join(f"left on the host: {resource}\n" for resource in sorted(left)))
        results.append(Result("leftovers", 0, 1, 0, 0, 0))

    for result in results:
        lines = (logs / f"{result.name}.log").read_text(errors="replace").splitlines()
        if result.failed:
            print(f"== The end of {logs}/{result.name}.log", *lines[-LOG_TAIL_LINES:], sep="\n")
        elif result.skipped:
            print(*(line for line in lines if line.startswith("SKIPPED")), sep="\n")

    return results


def run_shards(
    shards: dict[str, list[Stage]], target: Path, digest: str | None, may_resume: bool
) -> dict[str, list[Result]]:
    """`digest` is that of the built source. Without one, the shards are incomplete and no pass is remembered."""
    os.environ["SKIFF_LONG"] = "1"
    os.environ.setdefault("SKIFF_FUZZ_SECONDS", "60")
    inputs = f"{digest} {resume.settings_digest()}"
    built = resume.build_times(target)
    logs = target / "test-logs"

    results = {}
    for name, stages in shards.items():
        record = logs / f"{name}.json"
        if may_resume and (earlier := resume.load_passed(record, inputs)):
            print(f"== Shard {name} has already passed on this source")
            results[name] = earlier
            continue

        print(f"== Shard {name}", flush=True)
        record.unlink(missing_ok=True)
        results[name] = run_suite(stages, logs)
        if interrupted.is_set():
            break

        # Tests and programs are read as they run, so an edit or a build meanwhile changes what passed.
        if digest == resume.source_digest() and built == resume.build_times(target):
            resume.save(record, inputs, results[name])

    return results


def main() -> int:
    options, extra = parse_arguments()
    has_recordings = "SKIFF_GOLDEN" in os.environ or RECORDINGS.is_dir()
    has_slow_cpus = is_slow_cpu(Path("/proc/cpuinfo").read_text())
    cpus = len(os.sched_getaffinity(0))
    seed_series = read_seed_series(options.long)
    planner = Planner(options.target, sys.executable, cpus, has_recordings, has_slow_cpus, seed_series)
    if options.list_shards:
        print(*planner.shards(), sep="\n")
        return 0

    prepare_environment(options.target)
    narrowing = {name: value for name, value in sorted(os.environ.items()) if NARROWING_VARIABLE.fullmatch(name)}
    for name, value in seeds.variables(seed_series).items():
        os.environ.setdefault(name, value)

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, interrupt)

    logs = options.target / "test-logs"
    print(f"The logs are in {logs}.", flush=True)

    begun = time.monotonic()
    if options.long:
        chosen = {name: with_arguments(stages, extra) for name, stages in planner.select_long(options.names).items()}
        shards = run_shards(chosen, options.target, None if extra else options.digest, may_resume=not options.names)
        results = [result for shard in shards.values() for result in shard]
        repeats = [["--long", name] for name, shard in shards.items() if any(result.failed for result in shard)]
    else:
        results = run_suite(with_arguments(planner.select(options.names), extra), logs)
        failed = [result.name for result in results if result.failed]
        # Any part may have caused the leftovers.
        repeats = [options.names if name == "leftovers" else [name] for name in failed]

    user = invoking_user()
    for path in logs.iterdir():
        os.chown(path, user.pw_uid, user.pw_gid, follow_symlinks=False)

    print(f"== {'Interrupted' if interrupted.is_set() else 'Finished'} after {time.monotonic() - begun:.0f} s")
    print(*(result.row() for result in results), sep="\n")
    if not has_recordings:
        print("Skipped: the comparisons with recordings, because SKIFF_GOLDEN is not set (see CONTRIBUTING.md).")
    if narrowing:
        print(f"Warning: some tests ran other cases than usual. To run the usual ones, unset {' '.join(narrowing)}.")
    if not any(result.passed or result.failed for result in results):
        print("No test ran: check the names and the filter.")
    for arguments in repeats:
        print(f"To repeat a failure: {repeat_command(narrowing, arguments, extra)}")
    print(totals(results))

    is_failed = any(result.failed for result in results) or not any(result.passed for result in results)
    return int(is_failed or interrupted.is_set())


sys.exit(main())
