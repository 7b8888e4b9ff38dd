"""Joins machines with `skiff install`, and inspects the files, processes and status of an installation."""

import json
import re

from harness.bench import is_ready, service, wait_until, web_pod, workload

CONFIG = "/etc/skiff/config.yaml"
# All that Skiff could leave behind. systemd keeps its own files in /run and its own cgroups.
STATE = r"""
find /etc /usr/local /usr/bin/.skiff* /var/lib /var/log /run /srv /root -path /run/systemd -prune -o -path /run/log -prune \
    -o -path /run/mount -prune -o -name xtables.lock -o -print 2>/dev/null | sort
find /run/systemd/system /sys/fs/cgroup -path '*skiff*' -type d | sort
ls /sys/class/net; ip -4 -o address | cut -d" " -f2-7; ip -4 route show table all; ip rule; nft list ruleset
if grep -q filter /proc/net/ip_tables_names; then iptables-legacy -S; fi
findmnt -rno TARGET; systemctl list-units --all --no-legend 'skiff*'; ps -eo comm= | grep -e skiff -e httpd | sort
"""


def state(machine):
    return machine.sh(STATE).stdout.splitlines()


def status(machine, *flags):
    return json.loads(machine.skiff("status", "-o", "json", *flags, check=False).stdout)


def fails(machine, *arguments, **options):
    done = machine.skiff(*arguments, check=False, **options)
    assert done.returncode != 0, done.stdout
    return done.stderr


def main_pid(machine, role):
    return int(machine.sh(f"systemctl show -P MainPID skiff-{role}").stdout)


def join_flags(server, *flags):
    """The arguments after `skiff install` in the command that `token create` prints."""
    return re.search(r"skiff install (.*)", server.skiff("token", "create", *flags).stderr)[1].split()


def run_pods(server, count):
    """Starts a pod with a volume on the server's node, and one without on each node."""
    server.skiff("image", "import", server.bench.image())
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    pod = web_pod(nodeSelector={"kubernetes.io/hostname": server.name})
    pod["volumes"] = [{"name": "scratch", "persistentVolumeClaim": {"claimName": "data"}}]
    items = [
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": claim},
        {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "db"}, "spec": pod},
        workload("DaemonSet", "web", web_pod()),
        service("web", "10.43.0.100"),
    ]
    server.skiff("apply", "-f", "-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))

    def ready():
        return sum(map(is_ready, json.loads(server.skiff("get", "pods", "-o", "json").stdout)["items"]))

    wait_until("the pods are Ready", lambda: ready() == count + 1)
    server.skiff("exec", "db", "--", "sh", "-c", "echo precious >/scratch/file")
