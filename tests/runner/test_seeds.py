"""A series moves the seeds of the long suite, and without one every test keeps its own."""

import re

import pytest

from runner import seeds
from runner.plan import MACHINES, Planner, machine_shards


@pytest.mark.parametrize(("text", "series"), [("0", 0), ("412", 412), ("999999999", 999_999_999)])
def test_a_series_is_a_number(text, series):
    assert seeds.parse_series(text) == series


@pytest.mark.parametrize("text", ["", "-1", "1.5", "new", "1000000000"])
def test_any_other_series_is_an_error(text):
    with pytest.raises(ValueError, match="SKIFF_SEED_SERIES"):
        seeds.parse_series(text)


@pytest.mark.parametrize(
    ("series", "name", "value"),
    [
        (0, "SKIFF_SIM_FIRST", None),
        (1, "SKIFF_SIM_FIRST", "60001"),
        (2, "SKIFF_SIM_FIRST", "120001"),
        (2, "SKIFF_DISRUPTION_SEEDS", "120000-120029"),
        (2, "SKIFF_DIFFERENTIAL_SEED", None),
    ],
)
def test_a_series_sets_the_variables_of_the_tests(series, name, value):
    assert seeds.variables(series).get(name) == value


@pytest.mark.parametrize(
    ("series", "shard", "expected"),
    [
        (0, "verdict-5", ["SKIFF_SOAK_SEED=5"]),
        (2, "verdict-5", ["SKIFF_SOAK_SEED=120005"]),
        (2, "soak-data-2", ["SKIFF_SOAK_SEED=120002"]),
        (2, "storage-faults-3", ["SKIFF_FAULT_SEED=120003"]),
        (0, "compose-docker", []),
        (2, "compose-docker", ["SKIFF_COMPOSE_SEEDS=120000-120099"]),
        (2, "upgrades", []),
    ],
)
def test_a_shard_keeps_its_name_and_moves_its_seeds(tmp_path, series, shard, expected):
    [[[part]]] = Planner(tmp_path, "python", 2, has_recordings=False, seed_series=series).shards()[shard]

    assert [word for word in part.command if re.match(r"SKIFF_\w+_SEED", word)] == expected


def test_a_series_sets_every_seed_variable_of_the_machine_tests():
    sources = "".join(path.read_text() for path in MACHINES.rglob("*.py"))
    of_shards = {word.partition("=")[0] for shard in machine_shards(1).values() for word in shard.variables}

    assert set(re.findall(r'"(SKIFF_\w+_SEEDS?)"', sources)) <= seeds.variables(1).keys() | of_shards
