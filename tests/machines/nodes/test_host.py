"""What a node's containers get from their host, and what they leave on it. test_systemd.py covers cgroup v2."""

import resource
from pathlib import Path

import pytest

from harness.bench import IMAGE, Cluster, wait_until


@pytest.fixture(scope="module")
def cluster(module_bench):
    return Cluster(module_bench, agents=0)


def start_pod(cluster, name, volumes=(), **container):
    container = {"name": "c", "image": IMAGE, "command": ["sleep", "1000"], **container}
    metadata = {"name": name, "labels": {"app": name}}
    cluster.apply(
        {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": metadata,
            "spec": {"containers": [container], "volumes": volumes},
        }
    )
    cluster.wait_for_pods(1, name)
    return lambda script: cluster.kubectl("exec", name, "--", "sh", "-ec", script).stdout.split()


def test_privileged_pod_has_the_hosts_devices_and_leaves_no_mount_points(cluster):
    before = set(Path("/dev").iterdir())
    sh = start_pod(
        cluster,
        "privileged",
        volumes=[{"name": "v", "emptyDir": {}}],
        volumeMounts=[{"name": "v", "mountPath": "/dev/skiff-test-volume"}],
        securityContext={"privileged": True},
    )
    sh("[ -f /dev/termination-log ]; [ -c /dev/kmsg ]; true </dev/kmsg")
    assert not {path.name for path in set(Path("/dev").iterdir()) - before} & {"termination-log", "skiff-test-volume"}


def test_memory_limit_covers_swap(cluster):
    sh = start_pod(cluster, "limited", resources={"limits": {"memory": "32Mi"}})
    limits = sh("cd /sys/fs/cgroup; cat memory.swap.max memory/memory.memsw.limit_in_bytes 2>/dev/null || true")
    if not limits:
        pytest.skip("the kernel does not account swap")
    assert limits in (["0"], [str(32 << 20)])


def test_open_files_limit_does_not_depend_on_the_agents(cluster):
    (agent,) = (pid for pid, words in cluster["s1"].processes().items() if words[1:2] == ["agent"])
    hard = resource.prlimit(agent, resource.RLIMIT_NOFILE)[1]
    resource.prlimit(agent, resource.RLIMIT_NOFILE, (1024, hard))
    limits = start_pod(cluster, "files")("ulimit -Sn; ulimit -Hn")
    # Without CAP_SYS_RESOURCE the hard limit cannot be raised.
    assert limits in (["1048576"] * 2, [str(hard)] * 2)


def test_only_pod_logs_are_swept_from_the_logs_folder(cluster):
    server = cluster["s1"]
    server.stop()
    mine, stale = server.data_dir / "logs/2024_01_31/web/access.log", server.data_dir / "logs/default_p_gone/c/0.log"
    for file in (mine, stale):
        file.parent.mkdir(parents=True)
        file.write_text("line")
    server.start()
    wait_until("the log of the unknown pod is removed", lambda: not stale.parents[1].exists())
    assert mine.exists()
    cluster.wait_for_agent(server)


def test_image_commands_reject_a_folder_with_other_files_under_their_names(cluster):
    server = cluster["s1"]
    server.sh("mkdir -p /var/lib/project/run/results; cd /var/lib/project; echo FROM scratch >Dockerfile")
    for command in (["build", "/var/lib/project"], ["container", "ps"]):
        done = server.skiff(*command, "--data-dir", "/var/lib/project", check=False)
        assert "Skiff did not create" in done.stderr
    assert (server.var_lib / "project/run/results").exists()
