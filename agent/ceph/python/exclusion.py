"""Keeps the OSD of a faulty machine down, and lets it boot again. It keeps running, so that its disk can be tested."""

from typing import Any

from connection import command


def _find(uuid: str) -> tuple[dict[str, Any], list[int]]:
    """An OSD, and the other ones that are down and whose data has not been rebuilt elsewhere."""
    osds = command({"prefix": "osd dump"})["osds"]
    (found,) = (osd for osd in osds if osd["uuid"] == uuid)
    return found, [osd["osd"] for osd in osds if osd is not found and osd["in"] and not osd["up"]]


def take_out(uuid: str) -> None:
    osd, missing = _find(uuid)
    if missing:
        raise RuntimeError(f"osd.{missing[0]} is down, so osd.{osd['osd']} must stay")

    if "noup" not in osd["state"]:
        command({"prefix": "osd set-group", "flags": "noup", "who": [f"osd.{osd['osd']}"]})
    if osd["up"]:
        command({"prefix": "osd down", "ids": [str(osd["osd"])]})


def let_in(uuid: str, only_if_needed: bool) -> None:
    osd, missing = _find(uuid)
    if "noup" in osd["state"] and (missing or not only_if_needed):
        command({"prefix": "osd unset-group", "flags": "noup", "who": [f"osd.{osd['osd']}"]})
