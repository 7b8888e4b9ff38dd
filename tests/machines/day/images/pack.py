"""Cuts the day's images out of a Debian root. tests/tools/day-images runs it as root: pack.py ROOT ARCHIVE

Every server stores and unpacks the images in each run, so each has only its programs, their libraries and their data.
The files that several images need are in shared layers. The archive has the format of `docker save`.
"""

import collections
import hashlib
import io
import json
import os
import re
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from dataclasses import dataclass, field
from fnmatch import fnmatch
from pathlib import Path, PurePosixPath
from typing import Any

_UTILITIES = "sh cat chmod chown dirname env expr find grep id install ls mkdir rm sed setpriv sleep tar tr uname"
_COMMON = (*(f"bin/{name}" for name in _UTILITIES.split()), "etc/passwd", "etc/group", "etc/nsswitch.conf", "tmp")
_PYTHON = ("usr/bin/python3", "usr/lib/python3.*")
# No visitor needs these.
_EXCLUDED = (
    "*/wp-includes/js/dist/*[!n].js",
    "*/wp-includes/js/tinymce",
    "*/wp-includes/js/codemirror",
    "*/twentytwentyfive/assets/images",
    "*/wp-admin/js",
    "*/wp-admin/css",
    "*/plugins/akismet",
    "*/php/*[/-]gd.*",
    "*/llvmjit*",
    "*/python3.*/test",
    "*/python3.*/pydoc_data",
    "app/*.map",
    "app/*.md",
    "app/*.ts",
    "app/*/esm",
)


@dataclass(frozen=True)
class Image:
    name: str
    # Glob patterns. A folder includes its content, a link its target, and a program its libraries.
    paths: tuple[str, ...]
    settings: dict[str, Any] = field(default_factory=dict)


def _server(name: str, port: int, *command: str, **settings: Any) -> dict[str, Any]:
    entry_point = [f"/usr/local/bin/{name}.sh"]
    return {"Entrypoint": entry_point, "Cmd": command, "ExposedPorts": {f"{port}/tcp": {}}, **settings}


IMAGES = (
    Image("python:3.13-slim", _PYTHON),
    Image("gunicorn:23", (*_PYTHON, "usr/bin/gunicorn", "usr/lib/python3/dist-packages")),
    Image("notes-dependencies:1", ("usr/bin/node", "usr/share/nodejs", "app")),
    Image(
        "redis:8",
        ("usr/local/bin/redis.sh", "usr/bin/redis-server", "usr/bin/redis-cli"),
        _server("redis", 6379, "redis-server", WorkingDir="/data"),
    ),
    Image(
        "postgres:17",
        (
            "usr/local/bin/postgres.sh",
            *(f"usr/lib/postgresql/17/bin/{name}" for name in ("postgres", "initdb", "psql", "pg_isready")),
            *(f"usr/lib/postgresql/17/lib/{name}.so" for name in ("plpgsql", "dict_snowball")),
            "usr/share/postgresql/17",
            "usr/share/zoneinfo/UTC",
            "usr/lib/locale/C.utf8",
            "var/run",
        ),
        _server(
            "postgres",
            5432,
            "postgres",
            Env=["PATH=/usr/lib/postgresql/17/bin:/usr/bin", "PGDATA=/var/lib/postgresql/data"],
            Volumes={"/var/lib/postgresql/data": {}},
            StopSignal="SIGINT",
        ),
    ),
    Image(
        "mariadb:11",
        (
            "usr/local/bin/mariadb.sh",
            "usr/sbin/mariadbd",
            *(f"usr/bin/{name}" for name in ("mariadb", "mariadb-install-db", "my_print_defaults", "resolveip")),
            "usr/share/mariadb/*.sql",
            "usr/share/mariadb/english",
            "usr/share/mariadb/charsets",
        ),
        _server("mariadb", 3306, "mariadbd", Volumes={"/var/lib/mysql": {}}),
    ),
    Image(
        "wordpress:6",
        (
            "usr/local/bin/wordpress.sh",
            "usr/sbin/apache2",
            "usr/lib/apache2/modules/mod_remoteip.so",
            "usr/lib/*/libgcc_s.so.1",
            "usr/lib/php/2*",
            "usr/share/wordpress",
            "usr/share/zoneinfo",
            "var/lib/wordpress",
            "etc/apache2",
            "etc/mime.types",
            "etc/php/*/apache2",
        ),
        _server("wordpress", 80, "apache2", "-DFOREGROUND", StopSignal="SIGWINCH"),
    ),
)


def _with_links(root: Path, path: PurePosixPath) -> Iterator[PurePosixPath]:
    """The entries that the kernel passes when it resolves a path inside the root."""
    parent = PurePosixPath()
    for position, name in enumerate(path.parts):
        entry = parent / name
        if not os.path.lexists(root / entry):
            return

        yield entry
        if (root / entry).is_symlink():
            target = os.path.normpath(
                PurePosixPath("/", parent, os.readlink(root / entry), *path.parts[position + 1 :])
            )
            yield from _with_links(root, PurePosixPath(target.lstrip("/")))
            return
        parent = entry


def _with_content(root: Path, path: Path) -> Iterator[PurePosixPath]:
    relative = PurePosixPath(path.relative_to(root))
    if any(fnmatch(str(relative), pattern) for pattern in _EXCLUDED):
        return

    yield from _with_links(root, relative)
    if not path.is_symlink() and path.is_dir():
        for child in path.iterdir():
            yield from _with_content(root, child)


def _is_elf(path: Path) -> bool:
    if path.is_symlink() or not path.is_file():
        return False
    with open(path, "rb") as file:
        return file.read(4) == b"\x7fELF"


def _entries(root: Path, image: Image) -> set[PurePosixPath]:
    # Apache's configuration names its modules.
    loaded = re.findall(
        r" /(\S+\.so)$", "".join(map(Path.read_text, root.glob("etc/apache2/mods-enabled/*.load"))), re.M
    )
    entries: set[PurePosixPath] = set()
    for pattern in (*_COMMON, *image.paths, *(loaded if "etc/apache2" in image.paths else ())):
        paths = list(root.glob(pattern)) if "*" in pattern else [root / pattern]
        if not paths or not os.path.lexists(paths[0]):
            sys.exit(f"the Debian root has no {pattern}: update {image.name} in {__file__}")
        entries.update(entry for path in paths for entry in _with_content(root, path))

    programs = [f"/{entry}" for entry in entries if _is_elf(root / entry)]
    linked = subprocess.run(["chroot", root, "ldd", *programs], capture_output=True, text=True, check=True).stdout
    for library in set(re.findall(r"\s/(\S+) \(0x", linked)):
        entries.update(_with_links(root, PurePosixPath(library)))
    return entries


def _layer(root: Path, entries: set[PurePosixPath]) -> bytes:
    parents = {parent for entry in entries for parent in entry.parents if parent.name}
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w", format=tarfile.GNU_FORMAT) as layer:
        for entry in sorted(entries | parents):
            layer.add(root / entry, str(entry), recursive=False)
    return content.getvalue()


def _add(archive: tarfile.TarFile, name: str, content: bytes) -> None:
    entry = tarfile.TarInfo(name)
    entry.size = len(content)
    archive.addfile(entry, io.BytesIO(content))


def pack(root: Path, archive: tarfile.TarFile) -> None:
    users: dict[PurePosixPath, list[str]] = collections.defaultdict(list)
    for image in IMAGES:
        for entry in _entries(root, image):
            users[entry].append(image.name)

    groups: dict[tuple[str, ...], set[PurePosixPath]] = collections.defaultdict(set)
    for entry, names in users.items():
        groups[tuple(names)].add(entry)

    digests: dict[str, list[str]] = collections.defaultdict(list)
    for group in sorted(groups, key=lambda names: (-len(names), names)):
        layer = _layer(root, groups[group])
        digest = hashlib.sha256(layer).hexdigest()
        _add(archive, f"{digest}.tar", layer)
        for name in group:
            digests[name].append(digest)

    manifest = []
    for number, image in enumerate(IMAGES):
        config = {
            "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine],
            "os": "linux",
            "config": {"Env": ["PATH=/usr/sbin:/usr/bin"], **image.settings},
            "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}" for digest in digests[image.name]]},
        }
        _add(archive, f"{number}.json", json.dumps(config).encode())
        layers = [f"{digest}.tar" for digest in digests[image.name]]
        manifest.append({"Config": f"{number}.json", "RepoTags": [image.name], "Layers": layers})
    _add(archive, "manifest.json", json.dumps(manifest).encode())


if __name__ == "__main__":
    with tarfile.open(sys.argv[2], "w") as output:
        pack(Path(sys.argv[1]), output)
