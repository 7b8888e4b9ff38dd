"""A provider's floating IP follows the servers, by the manual's script and Hetzner's own `hcloud`."""

import time

import pytest

from harness.bench import GATEWAY, PATIENT_SECONDS, Bench, Cluster, Traffic, http_get, wait_until
from harness.compose import Project, site
from harness.providers import ZONE, Bind, Hetzner, Pebble, on
from harness.rented import FLOATING_IP, Provider, Rented, firewall, route_floating_ip
from harness.virtual_ip import deploy_site, get, settled, wait_for_site
from harness.workstation import CreatedCluster

pytestmark = pytest.mark.long


def test_a_program_must_be_roots_and_is_killed_if_it_hangs(bench: Bench) -> None:
    server = bench.boot("s1", Rented)
    program = bench.dir / "move"
    flags = ("server", "--no-agent", f"--virtual-ip={FLOATING_IP}", f"--virtual-ip-program={program}")
    assert "needs --virtual-ip-program" in server.skiff(*flags[:-1], check=False).stderr
    assert "install it on every server" in server.skiff(*flags, check=False).stderr

    program.write_text('#!/bin/sh\necho "$*" >>$0.log\n[ -e $0.ran ] || { touch $0.ran; sleep 4242; exit 1; }\n')
    for mode, error in [(0o600, "is not executable"), (0o777, "users other than root")]:
        program.chmod(mode)
        assert error in server.skiff(*flags, check=False).stderr

    program.chmod(0o700)
    server.start(*flags)
    wait_until("the retry succeeds", lambda: "holds the virtual IP" in server.log(), 90)
    assert "did not finish within 20 s" in server.log()
    assert ["sleep", "4242"] not in server.processes().values()
    assert set((bench.dir / "move.log").read_text().splitlines()) == {f"{FLOATING_IP} s1"}


@pytest.mark.alone
@pytest.mark.timeout(600)
def test_the_address_follows_the_quorum_and_outlives_its_provider(bench: Bench) -> None:
    names = ["s1", "s2", "s3"]
    with Hetzner(*on(bench), FLOATING_IP, names, lambda name: route_floating_ip(bench.machines[name])) as hetzner:
        program = bench.dir / "move"
        program.write_text(hetzner.program())
        program.chmod(0o700)
        flags = (f"--virtual-ip={FLOATING_IP}", f"--virtual-ip-program={program}")
        cluster = Cluster(bench, 3, 0, flags, kind=Rented)
        deploy_site(cluster)

        def page() -> str:
            return str(http_get(FLOATING_IP, timeout=PATIENT_SECONDS))

        for _ in range(3):
            former = settled(cluster, 3, FLOATING_IP)
            cut_at = time.monotonic()
            former.power_off()
            wait_until("the provider moves it", lambda f=former: hetzner.holder != f.name)
            print(f"moved {time.monotonic() - cut_at:.1f} s after the power cut of {former.name}")
            wait_for_site(bench, FLOATING_IP)
            former.boot().start()
            assert settled(cluster, 3, FLOATING_IP) is not former

        # The holder loses the other servers, but still reaches the provider. A start is a reason to run the program.
        former = settled(cluster, 3, FLOATING_IP)
        hetzner.assignments.clear()
        with firewall(bench, f"ip saddr {former.address}"):
            wait_until("the others take it", lambda: hetzner.assignments)
            former.restart()
            time.sleep(10)
        holder = settled(cluster, 3, FLOATING_IP)
        assert former.name not in hetzner.assignments and holder.name == hetzner.holder

        cluster.wait_for_pods(3, "web")
        wait_for_site(bench, FLOATING_IP)
        with Traffic(bench.pid, page) as visitors:
            holder.restart()
            assert settled(cluster, 3, FLOATING_IP) is not holder

            # The address cannot leave, so its machine keeps serving while the server is stopped.
            hetzner.status = 503
            holder = cluster[hetzner.holder]
            holder.stop()
            other = next(server for server in cluster.servers if server is not holder)
            wait_until(
                "status has the cause", lambda: "Service Unavailable" in other.skiff("status", check=False).stdout
            )
            visitors.wait_for_successes(100)

            hetzner.status = 429
            holder.start()
            wait_until(
                "the holder reports it",
                lambda: f"{holder.name}: " in str(get(cluster, "/skiff/addresses", FLOATING_IP)),
            )
            hetzner.status = None
            assert settled(cluster, 3, FLOATING_IP).name == hetzner.holder
        assert visitors.failures == []


@pytest.mark.alone
@pytest.mark.timeout(900)
def test_the_holder_reboots_only_while_the_address_can_leave(bench: Bench) -> None:
    provider = Provider(bench)
    hetzner = Hetzner(*on(bench), FLOATING_IP, ["s1", "s2", "s3"], lambda name: route_floating_ip(bench.machines[name]))
    with hetzner, Bind(*on(bench)) as bind, Pebble(*on(bench), f"{GATEWAY}:53") as pebble:
        program = bench.dir / "move"
        program.write_text(hetzner.program())
        program.chmod(0o700)
        flags = (f"--virtual-ip={FLOATING_IP}", f"--virtual-ip-program={program}", *pebble.flags)
        skiff = provider.laptop.skiff
        hetzner.status = 401
        assert "hcloud: Unauthorized" in skiff("cluster", "create", *flags, "s1", "s2", "s3").stdout
        cluster = CreatedCluster(provider.laptop, provider.hosts)

        skiff("dns", "enable", *bind.flags)
        assert f"https://{ZONE} (200 OK" in Project(cluster, "shop", {"web": site("shop", ZONE)}, bench)("up").stdout
        wait_until("DNS lists the machines", lambda: bind.lookup(ZONE) == {host.address for host in provider.hosts})
        hetzner.status = None
        wait_until("DNS lists the floating IP", lambda: bind.lookup(ZONE) == {FLOATING_IP})

        with firewall(bench, f"ip daddr {FLOATING_IP}"):
            wait_until("DNS leaves an address that nothing reaches", lambda: len(bind.lookup(ZONE)) == 3, 120, 1)
        wait_until("DNS returns to it", lambda: bind.lookup(ZONE) == {FLOATING_IP}, 120, 1)

        holder = settled(cluster, 3, FLOATING_IP)
        hetzner.status = 503
        wait_until("status has the cause", lambda: "Service Unavailable" in skiff("status", check=False).stdout, 120, 2)
        stopped = skiff("reboot", holder.name, "--timeout=30s", check=False)
        assert "may not be able to leave it" in stopped.stderr and holder.boots == 1, stopped
        skiff("reboot", "--cancel")

        hetzner.status = None
        skiff("reboot", holder.name)
        assert settled(cluster, 3, FLOATING_IP) is not holder
