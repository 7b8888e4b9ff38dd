"""Three rented machines are safer than one: the shop outlives each of them, and the provider can read none of its data.

Run it with `-s` to see the recovery times.
"""

import contextlib
import http.client
import os
import random
import socket
import ssl
import struct
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

import pytest

from benchmarks.recording import recording
from harness.bench import GATEWAY, Bench, is_ready, network_of, wait_until
from harness.installed_storage import SystemdStorageMachine
from harness.providers import ZONE, Bind, Hetzner, Pebble, on
from harness.rented import FLOATING_IP, Capture, Provider, RentedHost, route_floating_ip
from harness.storage import CEPH_IMAGE, StorageCluster, ceph_archive
from harness.workstation import CreatedCluster
from journeys.test_shop import Shop

HOST = f"shop.{ZONE}"
TTL_SECONDS = 5
RECOVERY_SECONDS = 15
PAUSE_SECONDS = 0.25
PICTURE = "a private picture"
SECRETS = [PICTURE, "insert into orders", "swordfish", "blue-marlin", "/uploads/"]


class Host(SystemdStorageMachine, RentedHost):
    pass


class RentedCluster(CreatedCluster, StorageCluster):
    pass


class Resolver:
    """Keeps each answer for its whole TTL, and picks any of its addresses."""

    def __init__(self) -> None:
        self._addresses: list[str] = []
        self._expires = 0.0

    def __call__(self) -> str:
        if time.monotonic() >= self._expires:
            labels = b"".join(bytes([len(label)]) + label.encode() for label in HOST.split("."))
            query = bytes.fromhex("00010100 00010000 00000000") + labels + bytes.fromhex("00 0001 0001")
            with socket.socket(type=socket.SOCK_DGRAM) as client:
                client.settimeout(5)
                client.sendto(query, (GATEWAY, 53))
                answer = client.recv(512)

            records = list(struct.iter_unpack("!6xI2x4s", answer[len(query) :][: 16 * answer[7]]))
            self._addresses = [socket.inet_ntoa(address) for _, address in records]
            self._expires = time.monotonic() + records[0][0]
        return random.choice(self._addresses)


@dataclass
class Order:
    started: float
    finished: float
    name: str | None
    error: str | None


class Customers:
    """They order, or only view the page, over HTTPS at a fixed rate. None repeats a request or tries another address."""

    def __init__(self, provider: Provider, pebble: Pebble, find_address: Callable[[], str], buy: bool = True) -> None:
        self._buy = buy
        self.orders: list[Order] = []
        self._pid = provider.client.pid
        self._tls = ssl.create_default_context(cafile=pebble.root())
        self._find_address = find_address

    def _order(self) -> None:
        started = time.monotonic()
        name = error = None
        try:
            with contextlib.closing(http.client.HTTPConnection(HOST)) as connection:
                connection.sock = socket.create_connection((self._find_address(), 443), 30)
                connection.sock = self._tls.wrap_socket(connection.sock, server_hostname=HOST)
                picture = f"{PICTURE} {uuid.uuid4()}" if self._buy else None
                connection.request("POST" if picture else "GET", "/", picture)
                response = connection.getresponse()
                body = response.read().decode().strip()
            if response.status != 200:
                raise OSError(f"HTTP {response.status} {body[:100]}")
            name = body.removeprefix("/uploads/")
        except (OSError, IndexError, http.client.HTTPException) as failure:
            error = f"{time.strftime('%T', time.gmtime())} {failure!r}"
        self.orders.append(Order(started, time.monotonic(), name, error))

    def _generate(self, stop: threading.Event) -> None:
        with network_of(self._pid), ThreadPoolExecutor(256) as pool:
            while not stop.wait(PAUSE_SECONDS):
                pool.submit(self._order)

    @contextlib.contextmanager
    def shopping(self) -> Iterator[None]:
        stop = threading.Event()
        thread = threading.Thread(target=self._generate, args=(stop,), daemon=True)
        thread.start()
        try:
            self.wait_for_orders(4)
            yield
            self.wait_for_orders(40)
        finally:
            stop.set()
            thread.join()

    def since(self, start: float) -> list[Order]:
        return [order for order in self.orders if order.started > start]

    def wait_for_orders(self, count: int) -> None:
        start = time.monotonic()

        def have_succeeded() -> bool:
            if sum(not order.error for order in self.since(start)) < count:
                raise OSError(self.errors(start)[-3:])
            return True

        wait_until(f"{count} orders succeed", have_succeeded, 120)

    def errors(self, start: float) -> list[str]:
        return [order.error for order in self.since(start) if order.error]

    def recovery(self, cut: float) -> float:
        """The time until the first commit of those orders that began after the last one that failed."""
        last_failure = max([cut, *(order.started for order in self.since(cut) if order.error)])
        return min(order.finished for order in self.since(last_failure)) - cut


def ready_pod(cluster: RentedCluster, service: str) -> Any:
    def find() -> list[Any]:
        pods = cluster.get(f"/api/v1/namespaces/shop/pods?labelSelector=compose.skiff.dev/service%3D{service}")["items"]
        return [pod for pod in pods if is_ready(pod) and "deletionTimestamp" not in pod["metadata"]]

    return wait_until(f"{service} is Ready", find, 120)[0]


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
    confirmed = {order.name for order in by_address.orders + by_name.orders if order.name}

    with recording("rented") as table:
        for floating, named in recoveries.values():
            table.add("Recovery by the floating IP", "s", floating)
            table.add("Recovery by DNS", "s", named)
        table.add(f"Commits lost, of {len(confirmed):,}", "", len(confirmed - stored))
        for what, group in (("Page views", viewers), ("Orders", by_name)):
            title = f"{what} that failed in `skiff reboot --all`, of {len(group.since(start)):,}"
            table.add(title, "", len(group.errors(start)))

    assert confirmed <= stored
    assert viewers.errors(start) == []
    # Every order reaches the shop. It connects to its database only once, and gives no response while that restarts.
    assert [error for error in by_name.errors(start) if "HTTP 502" not in error] == []
    for floating, named in recoveries.values():
        assert floating <= RECOVERY_SECONDS and named <= RECOVERY_SECONDS + TTL_SECONDS
