"""Format versions of data directories, and rollbacks.

$SKIFF_PREVIOUS is a release of format 2 (commit 41769933), $SKIFF_FORMAT_1 one of format 1 (commit e895655).
$SKIFF_RELEASE_0_2 is the last build of 0.2.0 (commit 73cae4fe).
"""

import pytest

from harness.bench import BINARY, IMAGE, Cluster, wait_until, web_pod, workload
from harness.tools import require_variable


def snapshot(folder):
    # Every start of the store discards its tmp- files; older releases do so before they check the format.
    files = (path for path in folder.rglob("*") if path.is_file() and not path.name.startswith("tmp-"))
    return {path: (path.stat().st_mode, path.stat().st_size, path.stat().st_mtime_ns) for path in files}


def assert_keeps_secret_and_image(cluster):
    secret = wait_until("the API serves", lambda: cluster.get("/api/v1/namespaces/default/secrets/s"))
    assert secret["data"] == {"p": "eA=="}
    cluster.apply(workload("Deployment", "web", web_pod()))
    cluster.wait_for_pods(1)
    assert IMAGE in cluster["s1"].skiff("image", "ls").stdout


@pytest.mark.parametrize(
    ("part", "command"),
    [
        ("server", "server --data-dir"),
        ("agent", "server --data-dir"),
        ("agent", "agent --server 127.0.0.1:6443 --data-dir"),
        (".", "store serve --data-dir"),
        (".", "store recover --yes"),
        (".", "container ps --data-dir"),
        (".", "up --dir"),
        (".", "down --dir"),
    ],
)
def test_newer_format_is_rejected_before_anything_changes(module_bench, part, command):
    machine = module_bench.machines.get("s1") or module_bench.boot("s1")
    machine.sh(f"rm -rf /var/lib/d; mkdir -p /var/lib/d/{part}; cd /var/lib/d; echo 3 >{part}/format")
    machine.sh("echo {} >/var/lib/d/skiff-cluster.json")
    before = snapshot(machine.var_lib), sorted(machine.var_lib.rglob("*"))
    done = machine.skiff(*command.split(), "/var/lib/d", check=False)
    assert done.returncode == 1 and "has format 3" in done.stderr
    assert (snapshot(machine.var_lib), sorted(machine.var_lib.rglob("*"))) == before


@pytest.mark.parametrize("variable", ["SKIFF_PREVIOUS", "SKIFF_RELEASE_0_2", "SKIFF_RELEASE_0_4", "SKIFF_RELEASE_0_5"])
@pytest.mark.long
def test_rollback_to_the_previous_release_loses_nothing(bench, variable):
    previous = require_variable(variable)
    cluster = Cluster(bench, agents=0, binary=previous)
    server = cluster["s1"]
    server.restart(binary=BINARY)
    for part in ("server", "agent"):
        assert wait_until(f"{part} has a version", (server.data_dir / part / "format").read_text) == "2\n"
    wait_until("a Secret is written", lambda: cluster.kubectl("create", "secret", "generic", "s", "--from-literal=p=x"))
    server.restart(binary=previous)
    assert_keeps_secret_and_image(cluster)


@pytest.mark.parametrize("crashed", [False, True], ids=["clean", "after-crash"])
@pytest.mark.long
def test_format_1_release_cannot_open_an_upgraded_directory(bench, crashed):
    old = require_variable("SKIFF_FORMAT_1")
    cluster = Cluster(bench, agents=0, binary=old)
    server = cluster["s1"]
    cluster.kubectl("create", "secret", "generic", "s", "--from-literal=p=x")
    server.stop()
    if crashed:
        # The upgrade stops between its two steps, and leaves the unfinished files of both.
        server.sh("mkdir /var/lib/skiff/server/.format.tmp")
        assert "format version" in server.run(BINARY, "server", check=False).stderr
        server.sh("cd /var/lib/skiff/server; rmdir .format.tmp; touch .format.tmp store/tmp-identity")
    server.start(binary=BINARY)
    assert_keeps_secret_and_image(cluster)
    server.stop()

    before = snapshot(server.data_dir / "server")
    assert "newer version of Skiff" in server.run(old, "server", check=False).stderr
    assert snapshot(server.data_dir / "server") == before
    pods = server.web_servers()
    assert "images.json" in server.run(old, "agent", "--server", "127.0.0.1:6443", check=False).stderr
    assert server.web_servers() == pods


@pytest.mark.long
def test_format_1_release_cannot_run_on_a_new_directory(bench):
    old = require_variable("SKIFF_FORMAT_1")
    cluster = Cluster(bench, agents=0)
    server = cluster["s1"]
    cluster.kubectl("create", "secret", "generic", "s", "--from-literal=p=x")
    server.stop()
    assert "images.json" in server.run(old, "server", check=False).stderr
    server.start()
    assert_keeps_secret_and_image(cluster)
