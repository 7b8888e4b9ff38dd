"""Runs in a pod ceph-client, and makes the bridge's calls for many backups and attaches: SCRIPT BACKUPS ATTACHES.

They are the calls that change Ceph. Mounting and reading are left out, and the hour for which an exited client stays on
the blocklist is a second.
"""

import json
import random
import re
import socket
import sys
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import rados
import rbd

VOLUMES = 20
VOLUME_BYTES = 8 << 20
ATTEMPTS = 5
RETRY_SECONDS = 10
# A call that timed out leaves its image busy for 30 s.
TEMPORARY = re.compile("timed out|do not respond|is busy")


def send(operation, arguments):
    with socket.socket(socket.AF_UNIX) as bridge:
        bridge.connect("/run/storage/bridge.sock")
        bridge.sendall(json.dumps({"op": operation, "arguments": arguments}).encode() + b"\n")
        return json.load(bridge.makefile())


def call(operation, *arguments):
    """This load saturates Ceph, so a call may time out. The agent repeats such a call too."""
    for _ in range(ATTEMPTS):
        response = send(operation, arguments)
        if not TEMPORARY.search(str(response.get("error"))):
            break
        time.sleep(RETRY_SECONDS)

    assert "error" not in response, (operation, response)
    return response["result"]


def record_writer(image):
    """A write that timed out may have been applied, which makes the version outdated."""
    for _ in range(ATTEMPTS):
        version, _ = call("pool.read", f"skiff.writer.{image}") or (None, None)
        if call("pool.write", f"skiff.writer.{image}", version, "{}"):
            return

    raise AssertionError(f"the writer of {image} keeps changing")


def fence():
    address = f"192.0.2.1:0/{random.randrange(1, 1 << 32)}"
    call("pool.blocklist", address, 20 * 365 * 24 * 3600)
    call("pool.expire", "year", address, 1)


def attach(volume):
    fence()
    record_writer(volume)


def back_up(volume):
    name = f"year-clone-{uuid.uuid4().hex}"
    call("images.create_snapshot", volume, name)
    call("images.clone", volume, name, name)
    call("images.remove_snapshot", volume, name)
    record_writer(name)

    # A write while the snapshot exists gives Ceph something to trim.
    with rbd.Image(pool, volume) as image:
        image.write(random.randbytes(4096), 0)

    fence()
    call("pool.remove", f"skiff.writer.{name}")
    call("images.remove", name)


def use_volume(number):
    volume = f"year-{number}"
    if not call("images.describe", volume):
        call("images.create", volume, VOLUME_BYTES)

    steps = [back_up for _ in range(number, backups, VOLUMES)] + [attach for _ in range(number, attaches, VOLUMES)]
    random.shuffle(steps)
    for step in steps:
        step(volume)
        if number == 0:
            call("pool.remove_expired", "year")


backups, attaches = map(int, sys.argv[1:])
with (
    rados.Rados(conffile="/etc/ceph/ceph.conf") as ceph,
    ceph.open_ioctx("volumes") as pool,
    ThreadPoolExecutor(VOLUMES) as threads,
):
    list(threads.map(use_volume, range(VOLUMES)))

    while "192.0.2.1:" in str(call("connection.command", {"prefix": "osd dump"})["blocklist"]):
        time.sleep(1)
        call("pool.remove_expired", "year")
