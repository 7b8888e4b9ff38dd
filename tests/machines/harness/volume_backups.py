"""Fills local volumes, backs them up, and restores them into another data directory."""

import os
import re

from harness.bench import wait_until, workload
from harness.volumes import FINGERPRINT, claim, directory, in_volume, pod_with, running_on

FLAGS = ["--backup-incremental", "--backup-interval=0"]
EVERY_KIND = r"""head -c 3M /dev/urandom >table; ln table link; ln -s //etc/passwd outside; mkfifo pipe
mknod null c 1 3; truncate -s 40M sparse; mkdir -m 3750 'a dir'; echo 1 >"a dir/$(printf 'odd\n\377')"; : >empty
chown 70:71 table; chmod 4711 table; touch -d 2001-02-03 ."""
# user::rwx, user:70:r-x, group::r-x, mask::r-x, other::---
ACL = bytes.fromhex("02000000 01000700ffffffff 0200050046000000 04000500ffffffff 10000500ffffffff 20000000ffffffff")
CAP_NET_RAW = bytes.fromhex("01000002 00200000" + "00" * 12)

# At any moment, the number at the start of the file is at least the one at its end.
WRITER = """n=1000000; while let n++; do for at in 0 $0; do
echo $n | dd of=/db/table bs=1M seek=$at conv=notrunc 2>/dev/null || touch /tmp/failed; done; sleep 0.01; done"""


def fill(cluster, name):
    """Gives a volume every kind of file and attribute, and returns its fingerprint."""
    in_volume(cluster, name, EVERY_KIND)
    path = directory(cluster, name)
    os.setxattr(path / "table", "security.capability", CAP_NET_RAW)
    os.setxattr(path / "empty", "user.note", b"\0\xff")
    os.setxattr(path / "a dir", "system.posix_acl_default", ACL)
    return in_volume(cluster, name, FINGERPRINT)


def take(server, *arguments):
    return re.search(r"wrote (\S+)", server.skiff("backup", "create", "--quiet", *arguments).stdout)[1]


def start(cluster, annotations=None):
    cluster.apply(claim("db"), workload("StatefulSet", "db", pod_with("db"), annotations))
    running_on(cluster, "db", "s1")
    return cluster["s1"]


def annotate(cluster, name, value):
    cluster.kubectl("annotate", "--overwrite", "pod", "db-0", f"{name}={value}")

    def seen():
        return cluster.get("/api/v1/nodes/s1/proxy/pods")["items"][0]["metadata"]["annotations"].get(name) == value

    wait_until("the node has the annotation", seen)


def restore(server, file):
    """Restores the volume into another data directory, and returns its path and the warnings."""
    result = server.skiff("backup", "restore", file, "--volumes-only", "--data-dir", "/var/lib/restored")
    return next(server.var_lib.glob("restored/agent/volumes/pvc-*")), result.stderr
