"""The kernel's WireGuard across NAT, in a virtual machine: as a relay, and as one end of a relayed path."""

import pytest

from harness.bench import BINARY, GATEWAY, SUBNET, Machine, run, wait_until, web_pod, workload
from harness.places import Places, SpreadCluster
from harness.tools import require_virtual_machines
from harness.vm import TEST_TIMEOUT, VirtualMachine

pytestmark = [pytest.mark.long, pytest.mark.timeout(TEST_TIMEOUT)]

ADDRESS = f"{SUBNET}.40"
# The first by name, so that the homes choose it.
NAME = "a-kernel"
EMULATED_SECONDS = 600


def test_the_kernel_relays_roams_and_redials(bench):
    require_virtual_machines()
    places = Places(bench, Machine)
    public, cloud, home1, home2 = places.machines
    run("strip", "-o", bench.dir / "skiff", BINARY)
    vm = VirtualMachine(bench.dir, "trixie", {"skiff": bench.dir / "skiff"}, bench=bench)
    bench.after_halt.callback(vm.power_off)

    cluster = SpreadCluster(bench, places.machines)
    pod = web_pod()
    names = {"key": "kubernetes.io/hostname", "operator": "NotIn", "values": [NAME]}
    required = {"nodeSelectorTerms": [{"matchExpressions": [names]}]}
    pod["affinity"] = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}}
    cluster.apply(workload("DaemonSet", "web", pod))
    pods = {pod["spec"]["nodeName"]: pod["status"]["podIP"] for pod in cluster.wait_for_pods(4, "web").values()}

    vm.sh(f"""device=$(ls /sys/class/net | grep -m1 ^e); ip link set $device up
        ip address add {ADDRESS}/24 dev $device; ip route add default via {GATEWAY}
        systemd-run --unit skiff-agent --setenv SKIFF_TOKEN={cluster.token()} /opt/skiff agent \\
            --server {public.address} --node-name {NAME} --overlay wireguard""")

    def wait_for_tunnels(expected):
        def report():
            return cluster.get(f"/api/v1/nodes/{NAME}")["metadata"]["annotations"].get("skiff.dev/tunnels")

        wait_until(f"the kernel has the tunnels {expected}", lambda: report() == expected, EMULATED_SECONDS, pause=1)

    def assert_vm_relays():
        """The homes have no other relay."""
        to_homes = "udp sport 51830 ip daddr != " + ADDRESS
        with public.dropping(to_homes), cloud.dropping(to_homes):
            wait_until(
                "the homes have one tunnel", lambda: all([*cluster.tunnels(h)] == [NAME] for h in (home1, home2))
            )
            places.assert_all_pairs(cluster, "web")

    everyone = "cloud=nat,home1=nat,home2=nat,public=lan"
    wait_for_tunnels(everyone)
    assert "wireguard" in vm.sh("ip -d link show skiff.wg")
    assert_vm_relays()

    places.router(home1).renumber()
    assert_vm_relays()

    # The kernel relays while the agent is down, and the next agent keeps the addresses that it has learned.
    vm.sh("systemctl kill --kill-whom=main --signal=STOP skiff-agent")
    assert_vm_relays()
    vm.sh("systemctl kill --kill-whom=main --signal=CONT skiff-agent; systemctl restart skiff-agent")
    vm.until("the agent runs again", "[ $(journalctl -u skiff-agent | grep -c 'node is running') = 2 ]")
    assert_vm_relays()

    with cloud.dropping(f"udp sport 51830 ip daddr {ADDRESS}"):
        wait_for_tunnels(everyone.removeprefix("cloud=nat,"))
        vm.until("a relay carries its traffic", f"timeout 20 bash -c '</dev/tcp/{pods['cloud']}/8080'")
    wait_for_tunnels(everyone)
