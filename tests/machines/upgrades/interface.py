"""Observes what scripts can rely on in a binary: commands, flags, variables, config keys, JSON fields and metrics.

To record a release in interfaces/VERSION.txt, run as root:
PYTHONPATH=tests/machines python3 -B -m upgrades.interface BINARY
"""

import json
import re
import sys
import tempfile
from pathlib import Path

from harness.bench import IMAGE, Bench, Cluster, run, service, wait_until, web_pod, workload

SNAPSHOTS = Path(__file__).with_name("interfaces")
# No help text shows these. Like the entries of earlier snapshots, they are recorded if the binary accepts them.
HIDDEN = """command sealing
command release-cgroup
command check-objects
command man-pages
flag server --seal
flag run --net
flag run --dns-opt
flag stop --timeout""".splitlines()
PROJECT = "/var/lib/shop"
BACKUP_FILE = "/var/lib/manual.tar"
# Each command with `-o json`, and its arguments. `get` prints Kubernetes objects, which have their own tests.
JSON_COMMANDS = {
    "status": [],
    "backup list": [],
    "backup verify": [BACKUP_FILE],
    "compose ps": [],
    "container ps": ["--all"],
    "ps": ["--all"],
    "store members": [],
    "timeline": [],
    "image ls": [],
    "member ls": [],
    "token list": [],
    "token-key status": [],
    "secrets-encrypt status": [],
    "ca status": [],
}
METRICS = {
    "server": "/metrics",
    "server/slis": "/metrics/slis",
    **{f"node{path}": f"/api/v1/nodes/s1/proxy/metrics{path}" for path in ("", "/cadvisor", "/probes", "/resource")},
}


def recorded(*kinds):
    """The entries of all releases that start with one of these words."""
    lines = (line for path in SNAPSHOTS.glob("*.txt") for line in path.read_text().splitlines())
    return {line for line in lines if line.split()[0] in kinds}


def documented(binary, *command):
    """The entries in the help of a command and of its subcommands."""
    text = run(binary, "help", *command).stdout
    for flags in re.findall(r"^ {2,6}(-\w, --[\w-]+|--?\w[\w-]*)", text, re.MULTILINE):
        yield from (" ".join(["flag", *command, flag]) for flag in flags.split(", "))
    for variable in re.findall(r"\[env: (\w+)", text):
        yield " ".join(["variable", *command, variable])

    if command:
        listing = text.partition("\nCommands:\n")[2].partition("\n\n")[0]
    else:
        # The top level has several headings.
        listing = text.partition("\nOptions:\n")[0]
    for name, summary in re.findall(r"^  (?!help )(\S+)(.*)", listing, re.MULTILINE):
        for word in [name, *re.findall(r"\[alias(?:es)?: ([\w-]+)", summary)]:
            yield " ".join(["command", *command, word])
        yield from documented(binary, *command, name)


def is_accepted(binary, entry):
    """Whether the parser knows a command or a flag. The command does not run."""
    kind, *words = entry.split()
    if kind == "command":
        return run(binary, "help", *words, check=False).returncode == 0
    error = run(binary, *words, "--help", "--help", check=False).stderr
    return not re.search("unexpected argument|unrecognized subcommand", error)


def is_config_key(binary, role, key):
    """A key without a value is an error, whose text shows whether the key is known."""
    return "the value is missing" in run(binary, role, "--config=/dev/stdin", input=f"{key}:", check=False).stderr


def command_line(binary):
    found = set(documented(binary))
    found |= {entry for entry in {*HIDDEN, *recorded("command", "flag")} - found if is_accepted(binary, entry)}

    flags = re.findall(r"^flag (server|agent) --(\S+)$", "\n".join(found), re.MULTILINE)
    return found | {f"config {role} {key}" for role, key in flags if is_config_key(binary, role, key)}


def start_cluster(bench, binary):
    """A server on which every listing has an item."""
    cluster = Cluster(bench, agents=0, binary=binary)
    server = cluster["s1"]
    server.spawn(binary, "store", "serve", "--name=one", "--data-dir=/var/lib/store", "--listen-peer=127.0.0.1:2381")
    cluster.apply(workload("Deployment", "web", web_pod()), service("web", "10.43.0.101"))

    project = {"services": {"idle": {"image": IMAGE, "command": ["sleep", "1000"], "ports": ["8081:80"]}}}
    server.sh(f"mkdir {PROJECT}; cat >{PROJECT}/compose.yaml", input=json.dumps(project))
    server.skiff("compose", "--file", f"{PROJECT}/compose.yaml", "up", "--detach")
    server.skiff("run", "--network=none", IMAGE, "true")
    cluster.wait_for_pods(1)
    cluster.kubectl("rollout", "restart", "deployment/web")
    cluster.kubectl("rollout", "status", "deployment/web")
    server.skiff("backup", "create", BACKUP_FILE)
    cluster.kubectl("create", "--raw", "/skiff/admin/backup/now", "-f", "/dev/null")
    return cluster


def fields(value, path=""):
    """The path of each field, and the path and type of each scalar."""
    if isinstance(value, dict):
        for key, item in value.items():
            yield from fields(item, f"{path}.{key}")
    elif isinstance(value, list):
        for item in value:
            yield from fields(item, f"{path}[]")
    elif value is not None:
        yield f"{path} " + {str: "string", bool: "boolean"}.get(type(value), "number")
    if path and not path.endswith("[]"):
        yield path


def outputs(cluster):
    server = cluster["s1"]
    found = set()
    for command, arguments in JSON_COMMANDS.items():
        done = server.run("env", "-C", PROJECT, server.binary, *command.split(), *arguments, "-o", "json")
        found |= {f"json {command} {field}" for field in fields(json.loads(done.stdout))}
    for source, path in METRICS.items():
        text = cluster.kubectl("get", "--raw", path).stdout
        found |= {f"metric {source} {name}" for name in re.findall(r"^[a-z_][\w:]*", text, re.MULTILINE)}
    return found


def observe_outputs(binary):
    bench = Bench(Path(tempfile.mkdtemp(prefix="machines-")))
    try:
        cluster = start_cluster(bench, binary)
        return wait_until("all commands succeed", lambda: outputs(cluster))
    finally:
        bench.close()


def record(binary):
    version = run(binary, "--version").stdout.split()[1]
    path = SNAPSHOTS / f"{version.split('+')[0]}.txt"
    if path.exists():
        sys.exit(f"{path} exists; raise the version, or remove the file if that version is not released")

    # Some metrics appear only after an event that need not happen, such as a retry.
    entries = command_line(binary) | set.intersection(*(observe_outputs(binary) for _ in range(3)))
    path.write_text("\n".join([f"# Recorded by interface.py from skiff {version}.", *sorted(entries), ""]))
    print(f"recorded {len(entries)} entries in {path}")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    record(str(Path(sys.argv[1]).resolve()))
