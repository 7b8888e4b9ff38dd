"""PostgreSQL pods from the unpacked package, and clients that record which inserts were acknowledged."""

import io
import itertools
import os
import re
import subprocess
import tarfile
import threading
from pathlib import Path

from harness.bench import BUSYBOX, ROOT, CommandFailed, run, write_image
from harness.systemd_machine import unpacked_trees

IMAGE = "postgres:test"
# Its folder `bin` has the clients, such as psql and pgbench.
INSTALLATION = Path(os.environ.get("SKIFF_TOOLS", ROOT / "target/tools"))
USER_ID = 70

# All machines share one kernel, so the lock shows a second writer on any of them. Like the usual images, the script
# creates a new database if it finds none.
START = """
exec 9>>/data/lock
/usr/bin/flock -n 9 || { hostname >>/data/second-writer; exit 1; }
if [ ! -e /data/pg ]; then
    /usr/lib/postgresql/*/bin/initdb --no-sync --no-locale -A trust $INITDB_FLAGS /data/pg
    echo 'host all all all trust' >>/data/pg/pg_hba.conf
    $AFTER_INITDB
fi
rm -f /data/pg/postmaster.pid
/usr/lib/postgresql/*/bin/postgres -D /data/pg -h 0.0.0.0 -k '' -c jit=off -c shared_buffers=8MB &
trap 'sleep 1; kill -INT $!; wait' TERM
wait
"""


def build_image(directory):
    tree = unpacked_trees()[0]
    server = (tree / "postgresql").resolve()
    programs = [server / "bin/postgres", server / "bin/initdb", "/usr/bin/flock"]
    modules = [server / f"lib/{name}.so" for name in ("plpgsql", "dict_snowball", "amcheck")]
    linked = run("env", f"LD_LIBRARY_PATH={tree}/usr/lib/{os.uname().machine}-linux-gnu", "ldd", *programs).stdout
    libraries = set(re.findall(r"(/\S+) \(0x", linked))
    shared = [tree / f"usr/share/postgresql/{server.name}", "/usr/share/zoneinfo/UTC"]

    root = directory / "postgres-root"
    for name in ("bin", "etc"):
        (root / name).mkdir(parents=True)
    for source in map(Path, [BUSYBOX, *programs, *modules, *libraries, *shared]):
        target = root / source.relative_to(tree if source.is_relative_to(tree) else "/")
        target.parent.mkdir(parents=True, exist_ok=True)
        run("cp", "--recursive", "--dereference", source, target)
    for applet in ("sh", "rm", "sleep", "hostname"):
        (root / "bin" / applet).symlink_to("busybox")
    (root / "etc/passwd").write_text(f"postgres:x:{USER_ID}:{USER_ID}::/data:/bin/sh\n")

    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as tar:
        tar.add(root, ".")
    write_image(directory / "postgres.tar", IMAGE, layer.getvalue())
    return directory / "postgres.tar"


def pod(volume, durable=False, cpu=None, **spec):
    """A `durable` database has checksums, and is synced once it is created, so it survives the loss of the page cache."""
    variables = {"INITDB_FLAGS": "--data-checksums", "AFTER_INITDB": "busybox sync -f /data"} if durable else {}
    container = {
        "name": "postgres",
        "image": IMAGE,
        "command": ["sh", "-ec", START],
        "env": [{"name": name, "value": value} for name, value in variables.items()],
        "securityContext": {"runAsUser": USER_ID},
        "resources": {"requests": {"cpu": cpu}} if cpu else {},
        "readinessProbe": {"tcpSocket": {"port": 5432}, "periodSeconds": 1, "timeoutSeconds": 5},
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    }
    return {"containers": [container], "volumes": [{"name": "data", **volume}], **spec}


class Writer:
    """Inserts numbered rows through a node port of each machine in turn, for the length of a `with` block."""

    def __init__(self, machines, port):
        self.acknowledged = []
        self._machines = itertools.cycle(machines)
        self._port = port
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._write, daemon=True)

    def query(self, sql):
        machine = next(self._machines)
        target = f"host={machine.address} port={self._port} user=postgres connect_timeout=2 sslmode=disable"
        try:
            return machine.bench.run(INSTALLATION / "bin/psql", "-XAtc", sql, target, timeout=5).stdout
        except subprocess.TimeoutExpired as error:
            raise CommandFailed(error) from error

    def _write(self):
        for number in itertools.count():
            if self._stop.wait(0.5):
                return
            try:
                self.query(f"create table if not exists writes (n int); insert into writes values ({number})")
            except CommandFailed:
                continue
            self.acknowledged.append(number)

    def audit(self):
        """The acknowledged rows that the database lacks, and the pods that found its volume in use."""
        expected = set(self.acknowledged)
        stored = set(map(int, self.query("select n from writes").split()))
        second_writers = self.query("select pg_read_file('/data/second-writer', 0, 1000, true)").split()
        return {"lost": sorted(expected - stored), "second writers": second_writers}

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._stop.set()
        self._thread.join()
