"""Results are compared, stored and shown correctly, and the manual has those of the results file."""

import math
from xml.etree import ElementTree

import pytest

from benchmarks.chart import chart
from benchmarks.jobs import SYSTEMS, add_run
from benchmarks.markdown import markdown
from benchmarks.peers.runner import Run
from benchmarks.report import DOCS, ReportError, generated_files, page
from benchmarks.results import Row, Table, load, save


def table_of(*samples, version="1"):
    table = Table(["Skiff"], version, "2 cores")
    for sample in samples:
        table.add("Start", "s", sample, cpu=sample / 1000)
    return table


@pytest.mark.parametrize(
    ("unit", "samples", "expected"),
    [
        ("s", {"a": [1, 2, 90], "b": [6], "c": [20]}, 3),
        ("s", {"a": [2], "b": [20], "c": [1]}, 0.5),
        ("MiB/s", {"a": [2], "b": [20], "c": [1]}, 0.1),
        ("", {"a": [0], "b": [0], "c": [5]}, 1),
        ("", {"a": [0], "b": [1], "c": [5]}, math.inf),
        ("s", {"a": [1], "c": [5]}, None),
    ],
)
def test_the_ratio_is_to_the_better_peer(unit, samples, expected):
    assert Row(unit, samples).ratio(["a", "b", "c"]) == expected


def test_a_table_shows_medians_a_failed_peer_and_a_busy_host():
    table = Table(list(SYSTEMS.values()), "1", "2 cores")
    for system, seconds in ("skiff", 1), ("skiff", 2), ("skiff", 9), ("kubernetes", 8):
        add_run(table, Run(system, values={"start": seconds}))
    add_run(table, Run("swarm", other_work_cores=1.5, error="start: no VXLAN"))

    text = markdown(table)
    assert "| 2 s (1 to 9) | not measured | 8 s |  |" in text
    assert "1 to 3 runs. The host was busy with other work. Docker Swarm stopped at start: no VXLAN" in text

    svg = ElementTree.fromstring(chart(table))
    widths = {bar.get("class"): float(bar.get("width")) for bar in svg.findall(".//{*}rect")}
    assert widths["kubernetes"] == 4 * widths["skiff"] > widths["swarm"] == 0


def test_the_file_never_mixes_the_samples_of_two_builds(tmp_path):
    path = tmp_path / "results.json"
    save(path, "other", table_of(7))
    save(path, "jobs", table_of(1))
    save(path, "jobs", table_of(2, 3))
    assert load(path) == {"other": table_of(7), "jobs": table_of(1, 2, 3)}

    save(path, "jobs", table_of(4, version="2"))
    assert load(path)["jobs"] == table_of(4, version="2")
    with pytest.raises(ReportError, match="needs both results and a generated block"):
        page("", load(path))


def test_a_table_of_another_build_names_it():
    tables = {"a": table_of(1), "b": table_of(2), "c": table_of(3, version="2")}
    text = page("".join(f"<!-- generated: {name} -->\n<!-- end -->" for name in ["build", *tables]), tables)

    assert text.count("Skiff 1 on 2 cores") == 1
    assert text.endswith("One run. Skiff 2 on 2 cores.\n\n<!-- end -->")


def test_the_manual_has_the_results_of_the_file():
    for path, text in generated_files(DOCS).items():
        assert path.read_text() == text, "run tests/machines/benchmark report"
