"""Events in which a service without limits takes all of one resource of a server.

The first alert must name it. While it runs, the owner deploys, and a service fails over to that server.
"""

import json
from dataclasses import dataclass
from datetime import UTC, datetime

from day import events
from day.day import Day, Event
from day.machines import SPARE
from harness import hogs
from harness.bench import BINARY, IMAGE, is_ready, wait_until, workload

_PATIENCE_SECONDS = 400
# A server whose disk is full stores no images and no complete backup.
_OF_A_FULL_DISK = ("NotBackedUp", "BackupFailing", "ImagesMissing")
# A program that fills memory again after each restart also keeps a core busy.
_OF_ALLOCATING = ("CpuSaturated",)


@dataclass(frozen=True)
class Hog:
    name: str
    # A second shortage of one kind on a server would belong to the first one's alert.
    server: str
    script: str
    # The kinds of problems that the server may have.
    problems: tuple[str, ...]
    # Those that may follow, but must not come first.
    consequences: tuple[str, ...] = ()


HOGS = [
    Hog("slow-leak", "s1", hogs.leak(10), ("NodePressure",), _OF_ALLOCATING),
    Hog("fast-leak", "s2", hogs.leak(200), ("NodePressure",), _OF_ALLOCATING),
    Hog("burst", "s3", hogs.burst(100), ("NodePressure",), _OF_ALLOCATING),
    Hog("busy-threads", "s2", hogs.BUSY_THREADS, ("CpuSaturated",)),
    Hog("log-flood", "s1", hogs.LOG_FLOOD, ("CpuSaturated", "DiskBusy")),
    Hog("write-flood", "s3", hogs.WRITE_FLOOD, ("DiskBusy", "CpuSaturated")),
    Hog("growing-layer", "s2", hogs.fill_disk("/tmp", 100), ("DiskFull", "DiskFilling"), _OF_A_FULL_DISK),
    Hog("growing-volume", "s3", hogs.fill_disk("/data", 100), ("DiskFull", "DiskFilling"), _OF_A_FULL_DISK),
]


def _compose(day: Day, hog: Hog, *arguments: str) -> None:
    """The script starts once the file /tmp/go exists, and again after each restart."""
    service = {
        "image": IMAGE,
        "init": True,
        "restart": "always",
        "command": ["sh", "-c", f"until [ -e /tmp/go ]; do sleep 1; done; {hog.script}".replace("$", "$$")],
        "volumes": ["data:/data"],
        "deploy": {"placement": {"constraints": [f"node.hostname == {hog.server}"]}},
    }
    laptop = day.production.laptop
    file = laptop.home / "hog.yaml"
    file.write_text(json.dumps({"name": hog.name, "services": {"hog": service}, "volumes": {"data": {}}}))
    laptop.run(BINARY, "compose", "-f", file, *arguments)


def _start_canary(day: Day, server: str) -> None:
    def on(*names: str) -> dict[str, object]:
        return {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": names}]}

    affinity = {
        "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [on(SPARE, server)]},
        "preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": on(SPARE)}],
    }
    pod = {
        "containers": [{"name": "main", "image": IMAGE, "command": ["sleep", "1000000"]}],
        "affinity": {"nodeAffinity": affinity},
        "tolerations": [{"key": "spare", "operator": "Exists"}],
        "terminationGracePeriodSeconds": 0,
    }
    laptop = day.production.laptop
    laptop.skiff("apply", "-f", "-", input=json.dumps(workload("Deployment", "canary", pod)))
    _wait_for_canary(day, SPARE)


def _wait_for_canary(day: Day, node: str) -> None:
    def runs_there() -> bool:
        pods = day.production.cluster.get("/api/v1/namespaces/default/pods")["items"]
        return any(is_ready(pod) and pod["spec"]["nodeName"] == node for pod in pods)

    wait_until(f"the canary runs on {node}", runs_there, _PATIENCE_SECONDS, pause=1)


def _fail_over(day: Day, server: str) -> None:
    cluster = day.production.cluster
    cluster[SPARE].power_off()
    try:
        _wait_for_canary(day, server)
    finally:
        cluster[SPARE].boot()


def _remove_canary(day: Day) -> None:
    cluster = day.production.cluster
    day.production.laptop.skiff("delete", "deployment", "canary")

    def has_settled() -> bool:
        problems = cluster.get("/skiff/health")["problems"]
        is_back = all(problem["subject"]["name"] != SPARE for problem in problems)
        return is_back and not cluster.get("/api/v1/namespaces/default/pods")["items"]

    wait_until(f"{SPARE} is back, and the canary is gone", has_settled, _PATIENCE_SECONDS, pause=1)


def _expect_alert(day: Day, hog: Hog, earlier_alerts: int, began: datetime) -> None:
    def is_late(problem: dict) -> bool:
        """It belongs to the previous hog, or to the spare's last power cut."""
        return problem["kind"] not in hog.problems and datetime.fromisoformat(problem["since"]) < began

    def first_cause() -> dict | None:
        messages = day.production.receiver.messages()[earlier_alerts:]
        causes = (message["problems"][0] for message in messages if message["status"] == "firing")
        return next((cause for cause in causes if not is_late(cause)), None)

    cause = wait_until("an alert arrives", first_cause, _PATIENCE_SECONDS, pause=1)
    assert cause["kind"] in hog.problems and f" {hog.name}/" in cause["evidence"][0], f"the first alert is {cause}"


def event(hog: Hog) -> Event:
    def run(day: Day) -> None:
        _start_canary(day, hog.server)
        try:
            _compose(day, hog, "up")
            earlier_alerts = len(day.production.receiver.messages())
            began = datetime.now(UTC)
            _compose(day, hog, "exec", "-T", "hog", "touch", "/tmp/go")

            _expect_alert(day, hog, earlier_alerts, began)
            events.DEPLOY_NOTES.run(day)
            _fail_over(day, hog.server)
        finally:
            _compose(day, hog, "down", "--volumes")
            _remove_canary(day)

    of_server = (f"{kind} {hog.server}" for kind in hog.problems + hog.consequences)
    faults = frozenset({hog.name, "default", SPARE, *of_server})
    restarts = events.DEPLOY_NOTES.restarts | {f"{hog.name}/hog", f"{hog.name}/hog/crashes"}
    return Event(f"{hog.name} on {hog.server}", run, restarts, faults=faults)
