"""The benchmark's samples, their JSON file, and their medians and ratios."""

import json
import math
import statistics
from dataclasses import asdict, dataclass, field
from pathlib import Path

SYSTEMS = {"skiff": "Skiff", "swarm": "Docker Swarm", "kubernetes": "Kubernetes"}
_BUSY_CORES = 0.25


@dataclass(frozen=True)
class Row:
    """Less is better in every row."""

    title: str
    unit: str = ""

    def format(self, value: float) -> str:
        number = f"{value:,.0f}" if value >= 100 else f"{value:.3g}"
        return f"{number} {self.unit}".strip()


ROWS = {
    "start": Row("Start to the first served request", "s"),
    "replicas": Row("100 replicas Ready", "s"),
    "update": Row("Rolling update of 9 replicas", "s"),
    "update_failures": Row("Failed requests in the update"),
    "reboot_failures": Row("Failed requests in two reboots under one replica"),
    "power_cut": Row("Power cut until full service", "s"),
    "power_cut_failures": Row("Failed requests after the power cut"),
    "server_memory": Row("Idle memory of the server", "MB"),
    "worker_memory": Row("Idle memory of a worker", "MB"),
    "idle_cpu": Row("Idle CPU of the cluster, in one core", "%"),
    "idle_writes": Row("Disk writes of the cluster per idle hour", "MB"),
}


@dataclass
class Run:
    """The jobs of one cluster."""

    system: str
    version: str = ""
    # The host's CPU use before the cluster's start or after its end, whichever is higher.
    other_work_cores: float = 0
    values: dict[str, float] = field(default_factory=dict)
    error: str | None = None


@dataclass
class Results:
    host: str
    idle_seconds: int
    runs: list[Run] = field(default_factory=list)

    @staticmethod
    def load(path: Path) -> "Results":
        stored = json.loads(path.read_text())
        return Results(stored["host"], stored["idle_seconds"], [Run(**run) for run in stored["runs"]])

    def save(self, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(json.dumps(asdict(self), indent=2) + "\n")

    def samples(self, row: str, system: str) -> list[float]:
        return [run.values[row] for run in self.runs if run.system == system and row in run.values]

    def medians(self, row: str) -> dict[str, float]:
        """The median of each system that has samples."""
        return {system: statistics.median(samples) for system in SYSTEMS if (samples := self.samples(row, system))}

    def ratio(self, row: str) -> float | None:
        """The better peer's median divided by Skiff's. The better peer is unknown unless both were measured."""
        medians = self.medians(row)
        if len(medians) < len(SYSTEMS):
            return None

        skiff = medians.pop("skiff")
        peer = min(medians.values())
        if skiff == 0:
            return math.inf if peer else 1
        return peer / skiff

    def caption(self) -> str:
        counts = {len(self.samples(row, system)) for row in ROWS for system in self.medians(row)} or {0}
        runs = " to ".join(str(count) for count in sorted({min(counts), max(counts)}))
        basis = "One run" if runs == "1" else f"Medians of {runs} runs"
        caption = f"{basis}; three machines share {self.host}."

        if any(run.other_work_cores > _BUSY_CORES for run in self.runs):
            caption += " The host was busy with other work."
        return caption
