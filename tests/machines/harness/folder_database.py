"""A Compose service that stores its rows in a folder of the host, and shows whether a restore brought them back."""

from harness.bench import wait_until
from harness.compose import IDLE, Project, service

DATA = "/var/lib/shop/data"
CACHE = "/var/lib/shop/cache"
SETTINGS = "/var/lib/shop/settings.ini"
FOLDER = f"shop:{DATA}"


def deploy_database(cluster, node):
    """A service that writes `fresh` if it starts without its rows. Its cache needs no backup."""
    script = f"[ -e /d/rows ] || echo fresh >/d/rows; {IDLE}"
    mounts = [f"{DATA}:/d", f"{CACHE}:/cache", f"{SETTINGS}:/settings.ini"]
    keys = {"volumes": mounts, "annotations": {"skiff.dev/no-backup": "/cache"}}
    reader = service(IDLE, restart="always", volumes=[f"{DATA}:/d:ro"])
    project = Project(cluster, "shop", {"db": service(script, restart="always", **keys), "reader": reader})

    cluster[node].sh(f"install -D -m 640 -o 33 /dev/null {SETTINGS}; echo tuned >{SETTINGS}")
    project("up", "--node", node)
    project.sh("db", "echo precious >/d/rows")
    return project


def wait_for_rows(project, rows):
    wait_until(f"the database reads {rows}", lambda: project.sh("db", "cat /d/rows") == rows)
    assert project.sh("db", "cat /settings.ini; stat -c %a:%u /settings.ini") == "tuned\n640:33"
