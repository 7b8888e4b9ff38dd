"""Deploys `manifests/shop` from a laptop, and places orders in it."""

import http.client
import itertools
import shutil

from harness import host_images, postgres
from harness.bench import BINARY, PATIENT_SECONDS, ROOT, Cluster, kept_open, network_of
from harness.workstation import Laptop

PYTHON_MODULES = ["hmac", "http.server", "pathlib", "signal", "struct", "threading"]


class Shop:
    def __init__(self, bench, cluster=None, laptop=None):
        self.bench = bench
        self.cluster = cluster or Cluster(bench, agents=0)
        self.server = self.cluster["s1"]
        self.server.skiff("image", "import", host_images.python(bench.dir, "python:3.13-slim", PYTHON_MODULES))
        self.server.skiff("image", "import", postgres.build_hub_image(bench.dir, "postgres:17"))

        self.laptop = laptop or Laptop(bench)
        self.laptop.kubeconfig.parent.mkdir(exist_ok=True)
        grant = ("access", "grant", "dev", "--file", "/var/lib/dev.kubeconfig", "--server", self.server.address)
        self.server.skiff("compose", "-p", "shop", *grant)
        shutil.copy(self.server.var_lib / "dev.kubeconfig", self.laptop.kubeconfig)

        self.dir = shutil.copytree(ROOT / "manifests/shop", self.laptop.home / "shop")
        self.uploads = {}
        self._numbers = itertools.count()

    def compose(self, *arguments, **options):
        return self.laptop.run("env", "-C", self.dir, BINARY, "compose", *arguments, **options)

    def edit(self, name, old, new):
        path = self.dir / "app" / name
        assert old in path.read_text()
        path.write_text(path.read_text().replace(old, new))

    def request(self, path="/", body=None):
        connection = http.client.HTTPConnection(self.server.address, timeout=PATIENT_SECONDS)
        with network_of(self.bench.pid), kept_open(connection):
            connection.request("POST" if body else "GET", path, body, {"Host": "shop.example.com"})
            response = connection.getresponse()
            if response.status != 200:
                raise OSError(f"HTTP {response.status}")
            return response.read().decode().strip()

    def order(self):
        content = f"picture {next(self._numbers)}"
        self.uploads[self.request(body=content)] = content
