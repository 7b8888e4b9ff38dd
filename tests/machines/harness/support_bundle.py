"""Creates a support bundle and reads its files."""

import tarfile
import uuid

from harness.bench import BINARY


def bundle(machine, *flags):
    """Creates a bundle on a machine, and returns the text of each file by its path."""
    name = f"{uuid.uuid4()}.tar.gz"
    machine.run("env", "HOME=/run", BINARY, "doctor", "--bundle", f"/var/lib/{name}", *flags)

    path = machine.var_lib / name
    assert path.stat().st_mode & 0o777 == 0o600
    with tarfile.open(path, "r:gz") as tar:
        return {entry.name.removeprefix("skiff-bundle/"): tar.extractfile(entry).read().decode() for entry in tar}
