"""The copy of the binary that pod helpers and the data plane run."""

import os
import shutil

import pytest

from harness.bench import BINARY, ENVIRONMENT, Cluster, web_pod, workload

NOEXEC = "/proc/sys/vm/memfd_noexec"


def helper_programs(machine):
    pids = [pid for pid, words in machine.processes().items() if words and words[0].startswith("skiff-pod")]
    return sorted(os.readlink(f"/proc/{pid}/exe").split()[0] for pid in pids)


def start_pod(cluster, name):
    cluster.apply(workload("Deployment", name, web_pod()))
    cluster.wait_for_pods(1, name)


@pytest.mark.long
def test_pods_survive_an_overwritten_binary(bench, monkeypatch):
    monkeypatch.delitem(ENVIRONMENT, "SKIFF_BINARY_CACHE", raising=False)
    installed = shutil.copy(BINARY, bench.dir / "skiff")
    cluster = Cluster(bench, agents=0, binary=installed)
    node = cluster["s1"]
    start_pod(cluster, "old")
    before = cluster.web_servers()

    node.stop()
    installed.write_bytes(b"half of a download")
    node.start(binary=BINARY)
    cluster.wait_for_agent(node)

    assert cluster.kubectl("exec", "deployment/old", "--", "echo", "alive").stdout == "alive\n"
    assert cluster.web_servers() == before
    assert helper_programs(node) == ["/skiff"]
    assert os.listdir(node.data_dir / "agent/run/binary/current") == ["skiff"]


@pytest.mark.skipif(not os.path.exists(NOEXEC), reason="needs Linux 6.3")
def test_pods_start_where_memfds_are_not_executable(bench, monkeypatch):
    cluster = Cluster(bench, agents=0)
    node = cluster["s1"]

    # The setting belongs to the machine's PID namespace.
    node.sh(f"echo 1 >{NOEXEC}; mkdir /run/small; mount -t tmpfs -o size=1m small /run/small")
    with monkeypatch.context() as patch:
        patch.setitem(ENVIRONMENT, "SKIFF_BINARY_CACHE", "/run/small")
        node.restart()
    cluster.wait_for_agent(node)
    start_pod(cluster, "in-memory")
    assert "the disk has too little free space" in node.log()

    node.sh(f"echo 2 >{NOEXEC}")
    node.restart()
    cluster.wait_for_agent(node)
    start_pod(cluster, "on-disk")
    assert helper_programs(node) == ["/memfd:skiff", "/skiff"]
