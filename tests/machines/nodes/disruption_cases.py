"""Generates the workloads and the operations of test_disruptions.py from a seed."""

import random
from dataclasses import dataclass

from harness import notes_app
from harness.bench import GATEWAY, ingress, service, workload

CASES_PER_CLUSTER = 6
# Nothing serves this registry, so only the node that ran the image has it once the cluster has dropped it.
RARE_IMAGE = f"{GATEWAY}:5000/rare:1"
# Only the node a1 has this resource.
SLOT = "example.com/slot"

# Where each kind of workload stores its rows. Those in /tmp and /var/log are not meant to last.
ROWS = {
    "stateless": "/tmp/rows",
    "recreate": "/tmp/rows",
    "emptydir": "/data/rows",
    "hostpath": "/data/rows",
    "volume": "/data/rows",
    "bare": "/data/rows",
    "logs": "/var/log/rows",
    "files": "/app/rows",
}


@dataclass
class App:
    name: str
    kind: str
    replicas: int
    has_probe: bool
    start_seconds: int
    trouble: str | None

    @property
    def host(self):
        return f"{self.name}.test"

    @property
    def is_compose(self):
        return self.kind in ("logs", "files")

    @property
    def has_data(self):
        return ROWS[self.kind].startswith(("/data", "/app"))

    def compose_service(self):
        found = notes_app.compose_service(self.host, ROWS[self.kind], before=f"sleep {self.start_seconds}")
        if self.has_probe:
            found["healthcheck"] = {"test": "wget -qO /dev/null 127.0.0.1:8080", "interval": "2s", "retries": 30}
        return found | {"scale": self.replicas}

    def objects(self):
        def named(api_version, kind, **fields):
            metadata = {"name": self.name, "labels": {"app": self.name}}
            return {"apiVersion": api_version, "kind": kind, "metadata": metadata, **fields}

        site = ingress(self.name)
        site["spec"]["rules"][0]["host"] = self.host
        yield site
        yield service(self.name, "")

        if self.trouble == "secret":
            yield named("v1", "Secret", stringData={"KEY": "value"})
        if self.trouble == "budget":
            selector = {"matchLabels": {"app": self.name}}
            yield named("policy/v1", "PodDisruptionBudget", spec={"selector": selector, "minAvailable": 1})
        if self.kind == "volume":
            claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
            yield named("v1", "PersistentVolumeClaim", spec=claim)

        if self.kind == "bare":
            yield named("v1", "Pod", spec=self._pod())
        else:
            strategy = {"type": "Recreate" if self.kind == "recreate" else "RollingUpdate"}
            yield workload("Deployment", self.name, self._pod(), replicas=self.replicas, strategy=strategy)

    def _pod(self):
        volumes = {
            "emptydir": {"emptyDir": {}},
            "bare": {"emptyDir": {}},
            "hostpath": notes_app.host_path(self.name),
            "volume": {"persistentVolumeClaim": {"claimName": self.name}},
        }
        troubles = {
            "image": {"image": RARE_IMAGE},
            "secret": {"envFrom": [{"secretRef": {"name": self.name}}]},
            "room": {"resources": {"limits": {SLOT: "1"}}},
        }

        pod = notes_app.pod(ROWS[self.kind], f"sleep {self.start_seconds}", volumes.get(self.kind))
        container = pod["containers"][0]
        container["resources"] = {"requests": {"cpu": "150m"}}
        container |= troubles.get(self.trouble, {})
        if self.has_probe:
            container["readinessProbe"] = {"tcpSocket": {"port": 8080}, "periodSeconds": 1, "timeoutSeconds": 10}
        return pod


@dataclass
class Case:
    seed: int
    apps: list[App]
    # Each with its node. The workloads start on a1.
    operations: list[tuple[str, str]]
    # The second operation is requested while the first one runs.
    overlaps: bool
    changes_leader: bool


def generate(seed):
    """A window reboots a machine once, and a removal is final, so they are the first and last cases of a cluster."""
    chance = random.Random(seed)
    apps = []
    for kind in chance.sample(sorted(ROWS), 3, counts=[1 if kind == "bare" else 3 for kind in sorted(ROWS)]):
        app = App(f"{kind}{seed}x{len(apps)}", kind, 1, chance.random() < 0.4, chance.choice([0, 0, 3]), None)
        app.replicas = 1 if app.has_data else chance.choice([1, 2])
        apps.append(app)

    if plain := [app for app in apps if not app.is_compose]:
        plain[0].trouble = chance.choice(["budget", "image", "secret", "room", None, None, None])

    ordinary = ["drain", "rebalance", "reboot"]
    first = {0: "window", CASES_PER_CLUSTER - 1: "remove"}.get(seed % CASES_PER_CLUSTER) or chance.choice(ordinary)
    operations = [(first, "a1")]
    if chance.random() < 0.35:
        operations.append((chance.choice(ordinary), "s2"))

    overlaps = len(operations) == 2 and first != "window" and chance.random() < 0.5
    return Case(seed, apps, operations, overlaps, changes_leader=chance.random() < 0.3)
