"""Images made of the programs of this host and of its unpacked packages."""

import io
import os
import re
import tarfile
from pathlib import Path

from harness.bench import BUSYBOX, run, write_image
from harness.systemd_machine import unpacked_trees

PYTHON = "/usr/bin/python3"
LIST_MODULES = """
import sys
for module in list(sys.modules.values()):
    print(getattr(module, "__file__", None) or "", getattr(module, "__cached__", None) or "")
"""


def copy(root, programs, files):
    """Creates a root with a shell, the programs with their libraries, and the files."""
    tree = unpacked_trees()[0]
    linked = run("env", f"LD_LIBRARY_PATH={tree}/usr/lib/{os.uname().machine}-linux-gnu", "ldd", *programs).stdout
    libraries = set(re.findall(r"(/\S+) \(0x", linked))

    for name in ("bin", "etc"):
        (root / name).mkdir(parents=True)
    for source in map(Path, [BUSYBOX, *programs, *libraries, *files]):
        target = root / source.relative_to(tree if source.is_relative_to(tree) else "/")
        target.parent.mkdir(parents=True, exist_ok=True)
        run("cp", "--recursive", "--dereference", "--preserve=timestamps", source, target)
    for applet in ("sh", "rm", "sleep", "hostname", "mkdir", "chown"):
        (root / "bin" / applet).symlink_to("busybox")


def pack(root, name, **settings):
    """Returns the path of the image's archive."""
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as tar:
        tar.add(root, ".")
    write_image(root.with_suffix(".tar"), name, layer.getvalue(), **settings)
    return root.with_suffix(".tar")


def python(directory, name, modules):
    """A stand-in for Docker Hub's Python. To stay small, it has only these modules and those that they import."""
    script = f"import encodings.idna, site, {', '.join(modules)}{LIST_MODULES}"
    files = {path for path in run(PYTHON, "-ISc", script).stdout.split() if os.path.exists(path)}
    extensions = {path for path in files if path.endswith(".so")}

    copy(directory / "python-root", [PYTHON, *extensions], files - extensions)
    return pack(directory / "python-root", name)
