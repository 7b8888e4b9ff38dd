"""Collects the cluster's state from monitors and OSDs. Ceph's manager would do that, at the cost of its memory."""

import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import images
from connection import POOL, cluster, command, decode, encode


def _group(name: str) -> dict[str, Any]:
    try:
        with cluster() as handle:
            found = decode(handle.pg_command(name, encode({"prefix": "query", "pgid": name}), b""))
    except OSError:
        # Its OSDs are down, or have not created it yet.
        return {}

    states = set(found["state"].split("+"))
    stats = found["info"]["stats"]
    complete = found["acting"]
    if not states & {"active", "peered"}:
        complete = []
    elif "degraded" in states:
        complete = [int(osd) for osd in stats["avail_no_missing"]]

    return {
        "isActive": "active" in states,
        "isClean": "clean" in states and "remapped" not in states,
        "isInconsistent": "inconsistent" in states,
        "assigned": found["up"],
        "complete": complete,
        "objects": max(0, stats["stat_sum"]["num_objects"]),
        "pending": max(0, stats["stat_sum"]["num_objects_degraded"] + stats["stat_sum"]["num_objects_misplaced"]),
    }


def _osd(osd: dict[str, Any], weight: float) -> dict[str, Any]:
    state = {"id": osd["osd"], "isUp": False, "hasWeight": weight > 0}
    if not osd["up"]:
        return state

    request = encode({"prefix": "perf dump", "logger": "osd", "counter": "stat_bytes_used"})
    try:
        with cluster() as handle:
            counters = decode(handle.osd_command(osd["osd"], request, b""))
    except OSError:
        # The monitors have not noticed yet.
        return state
    return {**state, "isUp": True, "usedBytes": counters["osd"]["stat_bytes_used"]}


def _new_release(required: str) -> str | None:
    # Each key is like "ceph version 18.2.7 (COMMIT) reef (stable)".
    releases = {str(version).split()[4] for version in command({"prefix": "osd versions"})}
    return releases.pop() if len(releases) == 1 and required not in releases else None


def _observe_once() -> dict[str, Any]:
    quorum = command({"prefix": "quorum_status"})
    osd_map = command({"prefix": "osd dump"})
    weights = {node["id"]: node.get("crush_weight", 0) for node in command({"prefix": "osd tree"})["nodes"]}
    checks = command({"prefix": "health"})["checks"]
    pools = [pool for pool in osd_map["pools"] if pool["pool_name"] == POOL]
    names = [f"{pool['pool']}.{number:x}" for pool in pools for number in range(pool["pg_num"])]

    # All at once, so that the timeouts of a lost OSD do not add up.
    with ThreadPoolExecutor(max_workers=256) as threads:
        osds = {osd["uuid"]: threads.submit(_osd, osd, weights.get(osd["osd"], 0)) for osd in osd_map["osds"]}
        groups = list(threads.map(_group, names))

    sizes = None
    if groups and all(group.get("isActive") for group in groups):
        sizes = {name: one["bytes"] + sum(one["snapshots"].values()) for name, one in images.describe_all().items()}

    return {
        "monitors": [monitor["name"] for monitor in quorum["monmap"]["mons"]],
        "quorum": quorum["quorum_names"],
        "osds": {uuid: state.result() for uuid, state in osds.items()},
        "groups": groups,
        "images": sizes,
        "checks": {code: check["summary"]["message"] for code, check in checks.items()},
        "newRelease": _new_release(osd_map["require_osd_release"]),
    }


def observe() -> dict[str, Any]:
    """A query fails if its group changes OSDs meanwhile, which must not look like an outage."""
    state = _observe_once()
    if state["groups"] and state["images"] is None:
        time.sleep(0.5)
        return _observe_once()
    return state
