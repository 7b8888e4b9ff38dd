"""Restores a backup into a running cluster, in place or as a copy of a project."""

from harness.bench import wait_until

FILE = "/var/lib/backup.tar.gz"

COPY = (FILE, "--namespace=shop", "--name=staging")


def restore(cluster, *arguments):
    return cluster["s1"].skiff("backup", "restore", *arguments).stdout


def reads(cluster, pod, path, namespace="default"):
    return wait_until(
        f"{pod} reads {path}", lambda: cluster.kubectl("exec", "-n", namespace, pod, "--", "cat", path)
    ).stdout


def back_up(cluster):
    cluster["s1"].sh(f"rm -f {FILE}")
    cluster["s1"].skiff("backup", "create", FILE, "--volumes")


def in_copy(project, name, script):
    return project("-p", "staging", "exec", name, "sh", "-c", script).stdout.strip()
