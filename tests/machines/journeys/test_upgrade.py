"""`skiff upgrade` replaces the binary on every machine while pods keep running, and rolls a bad one back."""

import re
from pathlib import Path

import pytest

from harness import upgrades
from harness.bench import BINARY, CLIENT, run
from harness.release_server import HOST_BINARY, release_server
from harness.upgrades import assert_runs, failure, start_cluster, undisturbed, without_agent_flag
from harness.workstation import Laptop

# The fixture.
release = upgrades.release


def earlier_client(bench):
    """A copy of the client whose version has only zeros."""
    version = run(CLIENT, "--version").stdout.split()[1].encode()
    path = bench.dir / "earlier-client"
    path.write_bytes(Path(CLIENT).read_bytes().replace(version, re.sub(rb"\d", b"0", version)))
    path.chmod(0o755)
    return path


@pytest.mark.timeout(600)
def test_a_good_release_is_installed_and_a_bad_one_is_rolled_back(module_bench, release):
    cluster = start_cluster(module_bench, release, servers=1)
    laptop = Laptop(module_bench).log_in(cluster)

    downgrade = laptop.run(earlier_client(module_bench), "upgrade", check=False)
    assert downgrade.returncode == 1 and "pass --binary to downgrade" in downgrade.stderr, downgrade

    with undisturbed(cluster), release_server(module_bench) as server:
        # The client downloads its release, and ignores the other binary that is beside it.
        server.publish({HOST_BINARY: release("second").read_bytes()})
        laptop.run("env", f"SKIFF_RELEASE_URL={server.url}", BINARY, "upgrade", "--min-ready=1")
        assert_runs(cluster, "second")

        # This release works on the server, which therefore has it installed by the time the agent crashes.
        message = failure(cluster, release("broken", without_agent_flag))
        assert re.search(r"^server s1: upgraded$.*upgrading node a1: the new binary exited", message, re.M | re.S)
        assert_runs(cluster, "second")

    # Both machines still start pods.
    former = set(cluster.pods())
    cluster.kubectl("delete", "pods", "--all")
    assert not former & set(cluster.wait_for_pods(2))
