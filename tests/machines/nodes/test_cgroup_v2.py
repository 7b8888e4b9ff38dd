"""The tests of the runtime and of the pod lifecycle, and Docker inside a pod, on Debian 13 with cgroup v2."""

import contextlib
import json
import re
from pathlib import Path

import pytest

from harness.bench import BINARY, BUSYBOX, run
from harness.tools import require_virtual_machines
from harness.vm import TEST_TIMEOUT, VirtualMachine

pytestmark = [pytest.mark.long, pytest.mark.timeout(TEST_TIMEOUT)]

# Like the image docker:dind, it moves to a child cgroup and delegates every controller.
START_DOCKER = """cd /sys/fs/cgroup; mkdir init; echo 0 >init/cgroup.procs
for name in $(cat cgroup.controllers); do
    until echo +$name >cgroup.subtree_control; do sleep 1; done
done
mount --make-rshared /
exec dockerd --iptables=false --ip6tables=false --bridge=none
"""
# The pod mounts the machine's /usr, which saves importing Docker's programs under emulation.
DOCKER_IMAGE = """mkdir -p /tmp/image/root/{etc,tmp,run,var,context}; cd /tmp/image
for dir in bin sbin lib lib64; do ln -s usr/$dir root/$dir; done
ln -s /run root/var/run; cp /etc/{passwd,group} root/etc; cp /opt/busybox root/context
cat >root/context/Dockerfile <<END
FROM scratch
COPY busybox /bin/sh
RUN echo built >/result
END
tar -C root -cf layer.tar .
cat >config.json <<END
{"architecture": "amd64", "os": "linux", "config": {"Volumes": {"/var/lib/docker": {}}},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum layer.tar | cut -c-64)"]}}
END
echo '[{"Config": "config.json", "RepoTags": ["dind:1"], "Layers": ["layer.tar"]}]' >manifest.json
tar -cf /tmp/dind.tar manifest.json config.json layer.tar
"""


@contextlib.contextmanager
def boot(bench, name, program):
    """A machine with `program` in /opt. Its log is printed for the report of a failed test."""
    require_virtual_machines()

    # The runtime copies its binary into memory, which is slow under emulation.
    run("strip", "-o", bench.dir / name, program)
    vm = VirtualMachine(bench.dir, "trixie", {name: bench.dir / name, "busybox": BUSYBOX}, "norandmaps init_on_alloc=0")
    try:
        assert vm.sh("stat -fc %T /sys/fs/cgroup") == "cgroup2fs"
        yield vm
    finally:
        print(vm.log())
        vm.power_off()


def rust_test_program(name):
    """Cargo does not promise where it puts a test program, so this reads the list that tests/run saves."""
    listing = Path(BINARY).parents[1] / "nextest/binaries.json"
    if not listing.exists():
        pytest.fail(f"this test needs {listing}: start it with tests/run --long", pytrace=False)

    programs = json.loads(listing.read_text())["rust-binaries"].values()
    [path] = [program["binary-path"] for program in programs if program["binary-name"] == name]
    return path


@pytest.mark.parametrize("name", ["containers", "pods"])
def test_rust_tests(bench, name):
    with boot(bench, name, rust_test_program(name)) as vm:
        # /tmp is in memory on Debian 13.
        command = f"TMPDIR=/var/tmp /opt/{name} --include-ignored --test-threads 2"
        vm.sh(f"(set +e; {command}; touch /run/exited) >/run/output 2>&1 </dev/null &")

        # The timeout applies to each test, not to their sum.
        output = ""
        while "test result:" not in output:
            grown = f"[ $(wc -l </run/output) -gt {output.count(chr(10)) + 2} -o -e /run/exited ]; cat /run/output"
            previous, output = output, vm.until("another test finishes", grown)
            assert output != previous, "the test program has crashed"
            print(output.removeprefix(previous), end="", flush=True)
        assert re.search(r"test result: ok. [1-9]\d* passed; 0 failed; 0 ignored", output)


def test_dockerd_builds_an_image_with_overlay2_inside_a_pod(bench):
    container = {
        "name": "docker",
        "image": "dind:1",
        "command": ["sh", "-ec", START_DOCKER],
        "securityContext": {"privileged": True},
        "volumeMounts": [{"name": "usr", "mountPath": "/usr", "readOnly": True}],
        "readinessProbe": {"exec": {"command": ["test", "-S", "/run/docker.sock"]}, "timeoutSeconds": 30},
    }
    spec = {"containers": [container], "volumes": [{"name": "usr", "hostPath": {"path": "/usr"}}]}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "dind"}, "spec": spec}

    with boot(bench, "skiff", BINARY) as vm:
        vm.sh("""ip link add lan0 up type veth peer name lan1; ip link set lan1 up
            ip address add 192.0.2.11/24 dev lan0; ip route add default via 192.0.2.1
            ln -s /opt/skiff /usr/local/bin/skiff; systemctl enable --now /opt/systemd/skiff-server.service""")
        vm.sh(DOCKER_IMAGE)
        vm.until("the image is imported", "skiff image import /tmp/dind.tar")
        vm.sh("skiff apply -f -", input=json.dumps(pod))
        state = vm.until("the exec probe passes", "skiff get pod dind | grep -E '1/1|Error|BackOff'")
        assert "1/1" in state, vm.sh("skiff describe pod dind; skiff logs dind", check=False)

        docker = "skiff exec dind -- docker"
        assert vm.sh(docker + " info --format '{{.Driver}} {{.CgroupVersion}} {{.CPUSet}}'") == "overlay2 2 true"
        vm.sh(f"{docker} build --network none -t built /context")
        script = "for file in /result /sys/fs/cgroup/memory.max; do read line <$file; echo $line; done"
        assert vm.sh(f"{docker} run --network none -m 64m built sh -c '{script}'").split() == ["built", str(64 << 20)]

        vm.sh("skiff delete pod dind")
        left = "find /sys/fs/cgroup /var/lib/skiff -name 'docker-0' -o -name overlay2"
        vm.until("the nested cgroups and Docker's data are removed", f'[ -z "$({left})" ]')
