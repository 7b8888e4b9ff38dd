"""Measures builds and deploys from a laptop, beside Docker with BuildKit and Compose."""

import argparse
import contextlib
import io
import itertools
import json
import os
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks.recording import recording
from benchmarks.remote_hosts import COMPOSE, Client, Remote, RemoteDocker, RemoteSkiff
from benchmarks.results import SKIFF, Table
from harness.bench import IMAGE, Bench, http_get, network_of, wait_until
from harness.compose_hosts import NEEDS_DOCKER, has_docker
from harness.lossy_link import LossyLinks
from harness.visitors import Visitors

ROWS = ["edit", "files", "copy-all", "build", "deploys"]
HOST = "app.example"
DOCKERFILE = f"""FROM {IMAGE}
COPY vendor.tar /
RUN mkdir /vendor /uploads && tar -xf /vendor.tar -C /vendor
WORKDIR /srv
{{copies}}
CMD ["sh", "app/start"]
"""
# It exits at once on SIGTERM, so that Docker waits for no grace period.
START = "trap exit TERM\n{boot}\nhttpd -f -p 8080 -h /srv/app &\nwait\n"
UPLOAD = '#!/bin/sh\ntouch "/uploads/$QUERY_STRING" && printf "Content-Length: 0\\r\\n\\r\\n"\n'
LISTEN_AND_CRASH = "httpd -f -p 8080 -h /srv/app & sleep 0.01; kill -STOP $!; sleep 1; exit 1"
BROKEN_BOOTS = ["exit 1", LISTEN_AND_CRASH, "sleep 9999 & wait", "exit 0", "sleep 1; exit 1"]


class Sample(NamedTuple):
    seconds: float
    command_seconds: float
    cpu_seconds: float


class App:
    """A project with an image of 75 MB, no layer of which any builder has cached."""

    def __init__(self, folder: Path, port: int, copies: str) -> None:
        self.folder = folder
        self.port = port
        self.versions = itertools.count(1)
        self.write("Dockerfile", DOCKERFILE.format(copies=copies))
        self.write("app/cgi-bin/write", UPLOAD).chmod(0o755)
        self.describe({"ports": [f"{port}:8080"]})
        self.write("app/start", START.format(boot=""))
        self.edit()

        # Hexadecimal digits compress to about half, much as programs do.
        with tarfile.open(folder / "vendor.tar", "w") as archive:
            for number in range(600):
                entry = tarfile.TarInfo(f"package{number // 20}/module{number}")
                entry.size = 60_000
                archive.addfile(entry, io.BytesIO(os.urandom(entry.size // 2).hex().encode()))

    def write(self, name: str, text: str) -> Path:
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def describe(self, keys: dict[str, object]) -> None:
        deploy = {"update_config": {"order": "start-first"}}
        web = {"build": ".", "restart": "unless-stopped", "volumes": ["uploads:/uploads"], "deploy": deploy, **keys}
        self.write("compose.yaml", json.dumps({"services": {"web": web}, "volumes": {"uploads": {}}}))

    def edit(self) -> None:
        self.page = f"version {next(self.versions)}"
        self.write("app/index.html", self.page)

    def served_at(self, remote: Remote) -> float:
        def is_served() -> bool:
            return http_get(remote.machine.address, self.port, HOST, timeout=0.1) == self.page

        with network_of(remote.machine.bench.pid):
            wait_until(f"{remote.name} serves {self.page}", is_served, timeout=180, pause=0.02)
        return time.monotonic()


def measure(remote: Remote, app: App, *command: str, done_at: Callable[[], float] | None = None) -> Sample:
    cpu = remote.cpu_seconds()
    start = time.monotonic()

    with ThreadPoolExecutor(1) as pool:
        observed = pool.submit(done_at) if done_at else None
        remote.compose(app.folder, *command)
        returned = time.monotonic()
        end = observed.result() if observed else returned

    # Work that continues in the background counts as this operation's CPU.
    time.sleep(1)
    return Sample(end - start, returned - start, remote.cpu_seconds() - cpu)


class Comparison:
    def __init__(self, bench: Bench, options: argparse.Namespace, table: Table) -> None:
        self.table = table
        self.bench = bench
        self.options = options
        self.client = Client(bench)
        self.docker = RemoteDocker(bench, self.client)
        self.remotes = [RemoteSkiff(bench, self.client), self.docker]
        self.ports = itertools.count(8100)

    def new_app(self, copies: str = "COPY app app") -> App:
        port = next(self.ports)
        app = App(self.client.home / f"app{port}", port, copies)
        # Granting the credential is not part of a measurement.
        for remote in self.remotes:
            remote.variables(app.folder.name)
        return app

    @contextlib.contextmanager
    def link(self, round_trip_ms: int) -> Iterator[str]:
        if not round_trip_ms:
            yield ""
            return

        with LossyLinks(self.bench, [self.client.machine], round_trip_ms / 2000, jitter_s=0, loss=0):
            for remote in self.remotes:
                ping = partial(self.client.machine.run, "busybox", "ping", "-c1", "-W1", remote.machine.address)
                wait_until("the link is up", ping)
            yield f", {round_trip_ms} ms"

    def compare(self, title: str, operation: Callable[[Remote], Sample], has_wait: bool = False) -> None:
        for delay in self.options.delays:
            with self.link(delay) as link:
                for number in range(self.options.rounds):
                    for remote in reversed(self.remotes) if number % 2 else self.remotes:
                        sample = operation(remote)
                        self.table.add(title + link, "s", sample.seconds, remote.name, sample.cpu_seconds)
                        if has_wait:
                            until_return = f"{title}{link}, until the command returns"
                            self.table.add(until_return, "s", sample.command_seconds, remote.name)

    def edits(self, title: str, app: App, files: int = 0) -> None:
        def edit(remote: Remote) -> Sample:
            # Skiff keeps the previous version for a few seconds.
            remote.compose(app.folder, "up", "--wait", "--no-build")
            app.edit()
            return measure(remote, app, "up", "-d", "--build", done_at=partial(app.served_at, remote))

        for number in range(files):
            app.write(f"assets/{number // 100}/{number}.js", f"export const id = '{app.port}-{number}';\n" * 8)
        for remote in self.remotes:
            remote.compose(app.folder, "up", "-d", "--build")
            app.served_at(remote)

        os.sync()
        self.compare(title, edit, has_wait=not files)

    def first_builds(self) -> None:
        self.compare("First build", lambda remote: measure(remote, self.new_app(), "build"))

    def deploys(self, remote: Remote) -> None:
        """Every fourth deploy is broken, and the next one repairs it."""
        app = self.new_app()
        app.port = 80
        app.describe({"ports": ["80:8080"]} if remote is self.docker else {"x-skiff": {"host": HOST, "port": 8080}})
        remote.compose(app.folder, "up", "-d", "--build")
        app.served_at(remote)

        count = self.options.deploys
        broken = dict(zip(range(1, count - 1, 4), itertools.cycle(BROKEN_BOOTS)))
        with Visitors(self.bench, remote.machine.address, HOST) as visitors:
            for number in range(count):
                app.edit()
                app.write("app/start", START.format(boot=broken.get(number, "sleep 0.3")))
                if number in broken:
                    remote.compose(app.folder, "up", "--build", "--wait", "--wait-timeout=8", check=False)
                else:
                    remote.compose(app.folder, "up", "--build", "--wait")
                    app.served_at(remote)
            visitors.wait_for_successes()

        stored = remote.compose(app.folder, "exec", "-T", "web", "ls", "/uploads").stdout.split()
        lost = visitors.acknowledged_writes() - set(map(int, stored))
        failed = 100 * len(visitors.failures()) / len(visitors.visits)
        self.table.add(f"Failed requests in {count} deploys, {len(broken)} of them broken", "%", failed, remote.name)
        self.table.add("Uploads lost in them", "", len(lost), remote.name)

    def run(self, rows: list[str]) -> None:
        files = self.options.files
        self.table.note(f"{self.docker.version}.")

        if "edit" in rows:
            self.edits("One-line edit", self.new_app())
        if "build" in rows:
            self.first_builds()
        if "files" in rows:
            self.edits(
                f"Edit, {files:,} files in an earlier `COPY`", self.new_app("COPY assets assets\nCOPY app app"), files
            )
        if "copy-all" in rows:
            self.edits(f"Edit, {files:,} files in `COPY . .`", self.new_app("COPY . ."), files)
        if "deploys" in rows:
            for remote in self.remotes:
                self.deploys(remote)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "rows", nargs="*", metavar="ROW", default=ROWS, help=f"any of {', '.join(ROWS)}; all by default"
    )
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--delays", type=int, nargs="+", default=[0, 40], metavar="MS", help="round-trip times")
    parser.add_argument("--files", type=int, default=50_000)
    parser.add_argument("--deploys", type=int, default=20)

    options = parser.parse_args()
    if unknown := set(options.rows) - set(ROWS):
        parser.error(f"there is no row {min(unknown)}; choose from {', '.join(ROWS)}")
    if not has_docker() or not COMPOSE.exists():
        parser.error(NEEDS_DOCKER)

    with (
        recording("ship", SKIFF, RemoteDocker.name) as table,
        contextlib.closing(Bench(Path(tempfile.mkdtemp(prefix="machines-")))) as bench,
    ):
        Comparison(bench, options, table).run(options.rows)


if __name__ == "__main__":
    main()
