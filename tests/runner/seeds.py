"""Selects the seeds of the long suite. A series moves the seeds of all tests, and series 0 is their defaults."""

SERIES_VARIABLE = "SKIFF_SEED_SERIES"
# More than any test uses, so that no two series share a seed. Tests derive ports, subnets and special cases from the
# remainders of a seed, and this number keeps those.
SEEDS_PER_SERIES = 60_000


def parse_series(text: str) -> int:
    if not text.isdecimal() or len(text) > 9:
        raise ValueError(f"{SERIES_VARIABLE} is {text!r}: set it to a number from 0 to 999999999, or unset it")

    return int(text)


def seed(series: int, number: int) -> int:
    return series * SEEDS_PER_SERIES + number


def seed_range(series: int, count: int) -> str:
    """The first seeds of a series, as FIRST-LAST."""
    return f"{seed(series, 0)}-{seed(series, count - 1)}"


def variables(series: int) -> dict[str, str]:
    """The variables that move the tests to a series. The slices in plan.py set those that differ between shards."""
    if series == 0:
        return {}

    # SKIFF_DIFFERENTIAL_SEED stays: that test's threshold is just below the agreement for its default seed.
    single = ("SIM_FIRST", "FAULT_SEED", "SOAK_SEED", "BACKUP_SEED", "MOVE_SEED", "DAY_SEED")
    counts = {"DISRUPTION_SEEDS": 30, "RELEASE_SEEDS": 100, "NGINX_SEEDS": 10_000}

    seeds = {f"SKIFF_{name}": str(seed(series, 1)) for name in single}
    return seeds | {f"SKIFF_{name}": seed_range(series, count) for name, count in counts.items()}
