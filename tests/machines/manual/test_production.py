"""Follows docs/tutorials/one-machine.md and then production.md on rented machines, as a user without root.

It runs once on machines with public addresses, and once on a cloud that translates them.

The commands and files come from the pages. The test only points them at stand-ins for the services on the internet,
and makes the storage smaller.
"""

import shutil
from dataclasses import dataclass
from pathlib import Path

import pytest

from backups import mock_bucket
from harness import host_images, postgres
from harness.bench import GATEWAY, ROOT, wait_until
from harness.manual import blocks
from harness.providers import ZONE, Bind, Cloudflare, Pebble, on
from harness.receiver import Receiver
from harness.rented import Provider
from harness.rented_shop import HOST, Customers, Host, HostBehindNat, RentedCluster, Resolver, ready_pod
from harness.shop import PYTHON_MODULES
from harness.storage import CEPH_IMAGE, ceph_archive

FIRST_PAGE = "tutorials/one-machine"
SECOND_PAGE = "tutorials/production"
COMMANDS_MAX = 10
TIMEOUT_SECONDS = 900
# A rented machine has this file, and a test machine does not.
SYSTEM_CAS = Path("/etc/ssl/certs/ca-certificates.crt")


def commands(page):
    return [line for block in blocks(page, "console") for line in block.replace("\\\n", "").splitlines()]


class Developer:
    """Types the `remaining` commands in order, in a copy of the shop. `values` replaces text in commands and files."""

    def __init__(self, laptop, values):
        self.laptop = laptop
        self.values = values
        self.remaining = []
        self.dir = shutil.copytree(ROOT / "manifests/shop", laptop.home / "shop")

    def fill_in(self, text):
        for placeholder, value in self.values.items():
            text = text.replace(placeholder, value)
        return text

    def save(self, path, language, extra=""):
        (block,) = blocks(FIRST_PAGE, language)
        path.write_text(self.fill_in(block) + extra)

    def edit_title(self, old, new):
        settings = self.dir / "app/settings.py"
        assert old in settings.read_text()
        settings.write_text(settings.read_text().replace(old, new))

    def type_next(self, expected):
        command = self.remaining.pop(0)
        assert expected in command, f"the page's next command is `{command}`"
        return self.type(self.fill_in(command))

    def type(self, command):
        print(f"$ {command}")
        script = f"PATH={self.laptop.bin}:$PATH; cd {self.dir}; {command}"
        done = self.laptop.run("bash", "-ec", script, timeout=TIMEOUT_SECONDS)
        print(done.stdout + done.stderr)
        return done.stdout


@dataclass
class Internet:
    """The stand-ins for the providers and services that the tutorials use."""

    provider: Provider
    bind: Bind
    cloudflare: Cloudflare
    pebble: Pebble
    bucket: mock_bucket.Bucket
    receiver: Receiver

    @classmethod
    def start(cls, bench, kind):
        provider = Provider(bench, kind=kind)
        for host in provider.hosts:
            host.sh(f"mkdir -p {SYSTEM_CAS.parent}; cat >{SYSTEM_CAS}", input=SYSTEM_CAS.read_text())

        enter = bench.after_halt.enter_context
        bind = enter(Bind(*on(bench)))
        cloudflare = enter(Cloudflare(*on(bench), bind))
        pebble = enter(Pebble(*on(bench), f"{GATEWAY}:53"))
        return cls(provider, bind, cloudflare, pebble, enter(mock_bucket.serving(bench)), enter(Receiver(bench)))

    def developer(self):
        """A developer who has prepared the shop's folder, as the first tutorial describes."""
        values = {
            "--https": " ".join(self.pebble.flags),
            "storage enable": f"storage enable --image={CEPH_IMAGE} --size=4Gi --timeout=5m",
            "--volume-size 2Gi": "--volume-size 512Mi",
            "enable cloudflare": f"enable cloudflare --endpoint={self.cloudflare.url}/client/v4 --propagation=1",
            "https://s3.example.com": f"http://{GATEWAY}:{mock_bucket.PORT}",
            "https://ntfy.sh/TOPIC": self.receiver.url(),
            "example.com": ZONE,
        }
        developer = Developer(self.provider.laptop, values)
        developer.save(developer.dir / ".env", "ini")
        (developer.dir / "db_password").write_text("blue-marlin\n")
        return developer


def prepare_names(provider, cloudflare, site_hosts):
    """Creates the reader's SSH aliases and the A records of `site_hosts`, and lets the laptop resolve the API's name."""
    for number, host in enumerate(provider.hosts, 1):
        provider.laptop.alias(f"host{number}", host)

    records = [{"name": HOST, "type": "A", "content": host.outer_address(), "ttl": 60} for host in site_hosts]
    cloudflare.batch({"posts": [{**record, "proxied": False} for record in records]})

    # The laptop mounts each of its programs at that name, and an absolute name is outside its folder.
    hosts_file = provider.bench.dir / "laptop-hosts"
    entries = [f"{host.outer_address()} cluster.{ZONE}\n" for host in provider.hosts]
    hosts_file.write_text("".join(["127.0.0.1 localhost\n", *entries]))
    hosts_file.chmod(0o644)
    provider.laptop.programs["/etc/hosts"] = str(hosts_file)


def import_shop_images(bench, cluster):
    cluster.skiff("image", "import", host_images.python(bench.dir, "python:3.13-slim", PYTHON_MODULES))
    cluster.skiff("image", "import", postgres.build_hub_image(bench.dir, "postgres:17"))


def wait_for_title(provider, pebble, title):
    address = provider.hosts[0].outer_address()
    request = ("curl", "-fsS", "--cacert", pebble.root(), "--resolve", f"{HOST}:443:{address}", f"https://{HOST}/")
    wait_until(f"the site shows {title}", lambda: provider.bench.run(*request).stdout.strip() == title)


def back_up(developer, bucket):
    developer.values["age1..."] = developer.type_next("backup keygen").strip()
    # The mock bucket is in memory, and Ceph's image is large.
    developer.save(developer.laptop.home / "backups.yaml", "yaml", extra="backup-no-images: true\n")
    developer.type_next("--config")
    developer.type_next("backup create")

    flags = " ".join(mock_bucket.FLAGS)
    newest = max(key for key in list(bucket.objects) if key.endswith(".age"))
    verified = developer.type(f"skiff backup verify s3://backups/{newest} --identity ~/backup.key {flags} 2>&1")
    assert "database" in verified and "uploads" in verified


def deploy_from_ci(developer):
    developer.type_next("env import")
    developer.type_next("access grant")

    for secret in (".env", "db_password"):
        (developer.dir / secret).unlink()
    developer.edit_title("Print shop", "Frame shop")
    developer.type_next("--kubeconfig ci.kubeconfig")


def pull_the_plug(developer, internet, cluster, first_orders):
    provider, pebble, receiver = internet.provider, internet.pebble, internet.receiver

    # Docker Hub's image syncs a new database, which its stand-in omits.
    developer.type("skiff compose exec -T db busybox sync -f /var/lib/postgresql/data")
    cluster.wait_for_health(timeout=300)
    before = Customers(provider, pebble, Resolver())
    with before.shopping():
        victim = cluster[ready_pod(cluster, "db")["spec"]["nodeName"]]

    victim.power_off()
    survivors = {host.outer_address() for host in provider.hosts if host is not victim}
    wait_until("DNS lists only the survivors", lambda: internet.bind.lookup(HOST) == survivors, pause=1)

    def is_about_victim(status):
        return lambda message: message["status"] == status and victim.name in message["text"]

    after = Customers(provider, pebble, Resolver())
    with after.shopping():
        receiver.wait_for("an alert names the machine", is_about_victim("firing"))

    victim.boot()
    cluster.wait_for_nodes()
    cluster.wait_for_health(timeout=300)
    receiver.wait_for("the incident is closed", is_about_victim("resolved"), timeout=300)

    select = "from database import query; print(*(row[0] for row in query('select name from orders')))"
    stored = set(developer.type(f'skiff compose exec -T web python3 -c "{select}"').split())
    assert {order.name for order in first_orders + before.orders + after.orders if order.name} <= stored


def put_the_shop_online(developer, internet):
    """Follows the first tutorial, and returns the orders that customers placed on its one machine."""
    provider, pebble = internet.provider, internet.pebble
    developer.remaining = commands(FIRST_PAGE)
    developer.type_next("cluster create")
    import_shop_images(provider.bench, RentedCluster(provider.laptop, provider.hosts[:1]))

    assert f"https://{HOST}" in developer.type_next("compose up")
    assert "worker" in developer.type_next("compose ps")
    wait_for_title(provider, pebble, "Print shop")

    developer.edit_title("Print shop", "Poster shop")
    developer.type_next("compose up")
    wait_for_title(provider, pebble, "Poster shop")
    developer.type_next("rollback")
    wait_for_title(provider, pebble, "Print shop")
    developer.edit_title("Poster shop", "Print shop")

    back_up(developer, internet.bucket)
    developer.type_next("alerts add")
    assert developer.remaining == []

    customers = Customers(provider, pebble, Resolver())
    with customers.shopping():
        customers.wait_for_orders(1)
    return customers.orders


def grow_to_three_machines(developer, internet):
    """Follows the commands of the second tutorial, and returns the cluster."""
    provider, bind = internet.provider, internet.bind
    developer.remaining = commands(SECOND_PAGE)
    assert "has 3 servers" in developer.type_next("cluster add")
    cluster = RentedCluster(provider.laptop, provider.hosts)

    cluster.skiff("image", "import", ceph_archive())
    developer.type_next("storage enable")
    developer.type_next("volume move shop/database")
    developer.type_next("volume move shop/uploads")
    developer.type_next("--storage-class replicated")
    claims = cluster.get("/api/v1/namespaces/shop/persistentvolumeclaims")["items"]
    assert {claim["spec"]["storageClassName"] for claim in claims} == {"replicated"}
    wait_for_title(provider, internet.pebble, "Print shop")

    shutil.copy(internet.cloudflare.token_file, provider.laptop.home / "dns-token")
    developer.type_next("dns enable")
    public_addresses = {host.outer_address() for host in provider.hosts}
    assert bind.lookup(f"_skiff.{HOST}", "TXT")
    assert bind.lookup(HOST) == bind.lookup(f"cluster.{ZONE}") == public_addresses

    deploy_from_ci(developer)
    wait_for_title(provider, internet.pebble, "Frame shop")
    assert developer.remaining == []
    return cluster


@pytest.mark.parametrize("page", [FIRST_PAGE, SECOND_PAGE])
def test_the_tutorial_is_short(page):
    assert len(commands(page)) <= COMMANDS_MAX


@pytest.mark.long
@pytest.mark.alone
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("kind", [Host, HostBehindNat], ids=["public", "behind-nat"])
def test_the_tutorials_lead_from_one_machine_to_production(bench, kind):
    internet = Internet.start(bench, kind)
    prepare_names(internet.provider, internet.cloudflare, internet.provider.hosts[:1])
    developer = internet.developer()

    first_orders = put_the_shop_online(developer, internet)
    cluster = grow_to_three_machines(developer, internet)
    pull_the_plug(developer, internet, cluster, first_orders)


@pytest.mark.long
@pytest.mark.alone
@pytest.mark.timeout(1800)
def test_the_readme_starts_the_shop_on_three_machines(bench):
    internet = Internet.start(bench, Host)
    provider = internet.provider
    prepare_names(provider, internet.cloudflare, provider.hosts)
    developer = internet.developer()
    (recipe,) = (block for block in blocks("README", "console") if "cluster create" in block)
    developer.remaining = recipe.splitlines()

    developer.type_next("cluster create")
    cluster = RentedCluster(provider.laptop, provider.hosts)
    cluster.skiff("image", "import", ceph_archive())
    import_shop_images(bench, cluster)
    developer.type_next("storage enable")

    assert f"https://{HOST}" in developer.type_next("compose up")
    assert developer.remaining == []
    wait_for_title(provider, internet.pebble, "Print shop")
