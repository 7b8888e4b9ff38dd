"""Three rented machines are safer than one: the shop outlives each of them, and the provider can read none of its data.

Run it with `-s` to see the recovery times.
"""

import os
import socket
import time

import pytest

from benchmarks.recording import recording
from harness.bench import GATEWAY, Bench, network_of, wait_until
from harness.providers import Bind, Hetzner, Pebble, on
from harness.rented import FLOATING_IP, Capture, Provider, route_floating_ip
from harness.rented_shop import HOST, PICTURE, Customers, Host, RentedCluster, Resolver, ready_pod
from harness.shop import Shop
from harness.storage import CEPH_IMAGE, ceph_archive

TTL_SECONDS = 5
RECOVERY_SECONDS = 15
SECRETS = [PICTURE, "insert into orders", "swordfish", "blue-marlin", "/uploads/"]


def move_database(cluster: RentedCluster, host: Host) -> None:
    pod = ready_pod(cluster, "db")
    if pod["spec"]["nodeName"] != host.name:
        others = [other.name for other in cluster.machines if other is not host]
        cluster.kubectl("cordon", *others)
        cluster.kubectl("-n", "shop", "delete", "pod", pod["metadata"]["name"])
        ready_pod(cluster, "db")
        cluster.kubectl("uncordon", *others)


def check_storage_ports(provider: Provider, shop: Shop) -> None:
    for host in provider.hosts:
        for port in (3300, 6800):
            with network_of(provider.hosts[0].pid):
                socket.create_connection((host.address, port), 5).close()
            with network_of(provider.client.pid), pytest.raises(TimeoutError):
                socket.create_connection((host.address, port), 0.5)

        connect = f"import socket; socket.create_connection((b'{host.address}', 3300), 0.5)"
        assert "timed out" in shop.compose("exec", "-T", "web", "python3", "-c", connect, check=False).stderr


def open_shop(provider: Provider, bind: Bind, pebble: Pebble, hetzner: Hetzner) -> tuple[RentedCluster, Shop]:
    program = "/usr/local/bin/move-ip"
    for host in provider.hosts:
        host.sh(f"cat >{program}; chmod 755 {program}", input=hetzner.program())
    flags = (f"--virtual-ip={FLOATING_IP}", f"--virtual-ip-program={program}", *pebble.flags)
    created = provider.laptop.skiff("cluster", "create", *flags, "s1", "s2", "s3")
    assert "work on 3 nodes, encrypted" in created.stdout

    cluster = RentedCluster(provider.laptop, provider.hosts)
    cluster.skiff("image", "import", ceph_archive())
    provider.laptop.skiff("storage", "enable", f"--image={CEPH_IMAGE}", "--size=3Gi", "--timeout=5m")
    cluster.skiff("dns", "enable", *bind.flags, f"--ttl={TTL_SECONDS}", "--machines")

    shop = Shop(provider.bench, cluster, provider.laptop)
    (shop.dir / ".env").write_text(f"SECRET_KEY=swordfish\nSHOP_HOST={HOST}\n")
    (shop.dir / "db_password").write_text("blue-marlin\n")
    return cluster, shop


@pytest.mark.long
@pytest.mark.alone
@pytest.mark.timeout(1800)
def test_the_shop_outlives_each_rented_machine(bench: Bench) -> None:
    provider = Provider(bench, kind=Host)
    hosts = {host.name: host for host in provider.hosts}
    enter = bench.after_halt.enter_context
    bind = enter(Bind(*on(bench)))
    pebble = enter(Pebble(*on(bench), f"{GATEWAY}:53"))
    hetzner = enter(Hetzner(*on(bench), FLOATING_IP, list(hosts), lambda name: route_floating_ip(hosts[name])))

    cluster, shop = open_shop(provider, bind, pebble, hetzner)
    by_address = Customers(provider, pebble, lambda: FLOATING_IP)
    by_name = Customers(provider, pebble, Resolver())

    def wait_until_whole() -> None:
        cluster.wait_for_nodes()
        cluster.wait_for_health(timeout=300)
        wait_until("DNS lists all machines", lambda: len(bind.lookup(HOST)) == 3, pause=1)

    # The host name of a TLS connection is in clear text, which shows that the capture works.
    with Capture(bench, *(text.encode() for text in [HOST, *SECRETS])) as capture:
        deployed = shop.compose("up", "--build", "--storage-class=replicated", "--volume-size=512Mi")
        assert f"https://{HOST}" in deployed.stdout and "cannot lose" not in deployed.stderr
        # Docker Hub's image syncs a new database, which its stand-in omits.
        shop.compose("exec", "-T", "db", "busybox", "sync", "-f", "/var/lib/postgresql/data")
        wait_until_whole()
        with by_address.shopping(), by_name.shopping():
            check_storage_ports(provider, shop)
    assert capture.found == {HOST.encode()}
    print(f"captured {capture.bytes >> 20} MiB")

    # Each machine has the database when it loses power, and if possible the floating IP.
    recoveries = {}
    while uncut := [name for name in hosts if name not in recoveries]:
        victim = hosts[hetzner.holder if hetzner.holder in uncut else uncut[0]]
        move_database(cluster, victim)
        wait_until_whole()
        roles = f"floating IP on {hetzner.holder}, web on {ready_pod(cluster, 'web')['spec']['nodeName']}"

        with by_address.shopping(), by_name.shopping():
            cut = time.monotonic()
            victim.power_off()
            by_name.wait_for_orders(20)

        recoveries[victim.name] = times = (by_address.recovery(cut), by_name.recovery(cut))
        load = os.getloadavg()[0]
        print(f"{victim.name} ({roles}): {times[0]:.1f} s by the floating IP, {times[1]:.1f} s by DNS, load {load:.0f}")
        victim.boot()
        wait_until_whole()

    start = time.monotonic()
    viewers = Customers(provider, pebble, Resolver(), buy=False)
    with by_name.shopping(), viewers.shopping():
        assert "rebooted 3 machines" in cluster.skiff("reboot", "--all", timeout=900).stdout

    select = "from database import query; print(*(row[0] for row in query('select name from orders')))"
    stored = set(shop.compose("exec", "-T", "web", "python3", "-c", select).stdout.split())
    list_uploads = (
        "from settings import UPLOADS; print(*(file.name for file in UPLOADS.iterdir() if file.stat().st_size))"
    )
    uploads = set(shop.compose("exec", "-T", "web", "python3", "-c", list_uploads).stdout.split())
    confirmed = {order.name for order in by_address.orders + by_name.orders if order.name}

    with recording("rented") as table:
        for floating, named in recoveries.values():
            table.add("Recovery by the floating IP", "s", floating)
            table.add("Recovery by DNS", "s", named)
        table.add(f"Commits lost, of {len(confirmed):,}", "", len(confirmed - stored))
        for what, group in (("Page views", viewers), ("Orders", by_name)):
            title = f"{what} that failed in `skiff reboot --all`, of {len(group.since(start)):,}"
            table.add(title, "", len(group.errors(start)))

    assert confirmed <= stored <= uploads
    assert viewers.errors(start) == []
    # Every order reaches the shop. It connects to its database only once, and gives no response while that restarts.
    assert [error for error in by_name.errors(start) if "HTTP 502" not in error] == []
    for floating, named in recoveries.values():
        assert floating <= RECOVERY_SECONDS and named <= RECOVERY_SECONDS + TTL_SECONDS
