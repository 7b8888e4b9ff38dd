"""Runs pgbench and PostgreSQL's other clients against a database behind a node port."""

import contextlib
import os
import signal
import subprocess
import threading

from harness import postgres

PORT = 30432


def run_tool(cluster, name, *arguments, **options):
    target = ["-h", cluster["s1"].address, "-p", PORT, "-U", "postgres"]
    return cluster.bench.run(
        "env", "PGDATABASE=postgres", postgres.INSTALLATION / "bin" / name, *target, *arguments, **options
    )


@contextlib.contextmanager
def pgbench(cluster):
    """Runs transactions, and logs each committed one. A run ends whenever the database goes away."""
    stop = threading.Event()

    def repeat():
        while not stop.wait(0.3):
            flags = ["--no-vacuum", "--time=3", "--rate=100", "--log", f"--log-prefix={cluster.bench.dir}/commits"]
            with contextlib.suppress(subprocess.TimeoutExpired):
                run_tool(cluster, "pgbench", *flags, check=False, timeout=8)

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def kill_client(client):
    with contextlib.suppress(OSError, ValueError), open(f"/proc/{client.pid}/task/{client.pid}/children") as child:
        os.kill(int(child.read()), signal.SIGKILL)
