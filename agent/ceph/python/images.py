"""RBD images and their snapshots."""

import contextlib
from typing import Any

import rbd
from connection import ioctx

# Without the exclusive lock, which does not fence, and whose dead holder would delay an attach.
FEATURES = rbd.RBD_FEATURE_LAYERING
# The metadata of an image that has had a file system. Clones inherit it.
FORMATTED = "skiff.formatted"


def names() -> list[str]:
    with ioctx() as pool:
        return list(rbd.RBD().list(pool))


def describe(name: str) -> dict[str, Any] | None:
    """The size of an image and of each snapshot, including deleted ones on which a clone depends."""
    with ioctx() as pool, contextlib.suppress(rbd.ImageNotFound), rbd.Image(pool, name, read_only=True) as image:
        snapshots = {one["name"]: one["size"] for one in image.list_snaps()}
        return {"bytes": image.size(), "snapshots": snapshots, "wasFormatted": FORMATTED in dict(image.metadata_list())}
    return None


def describe_all() -> dict[str, dict[str, Any]]:
    return {name: image for name in names() if (image := describe(name))}


def incomplete() -> list[str]:
    """The images whose creation or removal is running or was interrupted. They are listed, but cannot be opened."""
    return [name for name in names() if not describe(name)]


def is_blank(name: str) -> bool:
    """Whether nothing was ever written to an image or its parent."""
    extents: list[int] = []
    with ioctx() as pool, rbd.Image(pool, name, read_only=True) as image:
        image.diff_iterate(0, image.size(), None, lambda offset, *_: extents.append(offset), include_parent=True)
    return not extents


def mark_formatted(name: str) -> None:
    with ioctx() as pool, rbd.Image(pool, name) as image:
        image.metadata_set(FORMATTED, "true")


def watchers(name: str) -> list[str]:
    """The addresses of the clients that have an image open for writing."""
    with ioctx() as pool, rbd.Image(pool, name, read_only=True) as image:
        return [watcher["addr"] for watcher in image.watchers_list()]


def create(name: str, size: int) -> None:
    with ioctx() as pool:
        rbd.RBD().create(pool, name, size, old_format=False, features=FEATURES)


def clone(parent: str, snapshot: str, name: str) -> None:
    with ioctx() as pool:
        rbd.RBD().clone(pool, parent, snapshot, pool, name, features=FEATURES)


def grow(name: str, size: int) -> None:
    with ioctx() as pool, rbd.Image(pool, name) as image:
        if image.size() < size:
            image.resize(size, allow_shrink=False)


def rename(name: str, new_name: str) -> None:
    with ioctx() as pool, contextlib.suppress(rbd.ImageNotFound):
        rbd.RBD().rename(pool, name, new_name)


def remove(name: str) -> None:
    with ioctx() as pool, contextlib.suppress(rbd.ImageNotFound):
        rbd.RBD().remove(pool, name)


def create_snapshot(name: str, snapshot: str) -> None:
    with ioctx() as pool, rbd.Image(pool, name) as image, contextlib.suppress(rbd.ImageExists):
        image.create_snap(snapshot, rbd.RBD_SNAP_CREATE_SKIP_QUIESCE)


def remove_snapshot(name: str, snapshot: str) -> None:
    with ioctx() as pool, rbd.Image(pool, name) as image, contextlib.suppress(rbd.ImageNotFound):
        image.remove_snap(snapshot)
