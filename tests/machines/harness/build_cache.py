"""A build cache with the images that cannot be built without a Debian mirror."""

from harness.bench import BINARY, ROOT, locked, run
from harness.manual import TIMEOUT_SECONDS
from harness.tools import require_variable


def wordpress_build_cache():
    """Returns commands that mount a build cache, in place of Debian's image and package mirror.

    The cache is shared with the WordPress scenario. Filling it needs the Debian mirror, so that happens outside the
    machine, and only after a Dockerfile has changed.
    """
    debian = require_variable("SKIFF_DEBIAN")
    build = (BINARY, "build", "--quiet", f"--data-dir={debian}/builds", "--tag")
    with locked(debian):
        run(*build, "debian:bookworm-slim", f"{debian}/base", timeout=TIMEOUT_SECONDS)
        for name in ("mariadb", "wordpress"):
            run(*build, f"skiff.local/{name}:1", ROOT / "manifests/wordpress" / name, timeout=TIMEOUT_SECONDS)

        run(ROOT / "tests/tools/debian-base", f"{debian}/trixie", "trixie", timeout=TIMEOUT_SECONDS)
        run(*build, "debian:trixie-slim", f"{debian}/trixie", timeout=TIMEOUT_SECONDS)
        run(*build, "ceph:cache", "-", input=run(BINARY, "storage", "dockerfile").stdout, timeout=TIMEOUT_SECONDS)

    return f"mkdir -p /var/lib/skiff/build; mount --bind '{debian}/builds' /var/lib/skiff/build\n"
