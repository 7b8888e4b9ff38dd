"""What a user can know about a day: the input of the judge. Times are those of `time.monotonic`."""

from dataclasses import dataclass, field


@dataclass(frozen=True)
class Period:
    start: float
    end: float

    @property
    def seconds(self) -> float:
        return self.end - self.start

    def overlaps(self, other: "Period") -> bool:
        return self.start <= other.end and other.start <= self.end


@dataclass(frozen=True)
class Request:
    """An HTTP request, or a message on a WebSocket with its echo."""

    period: Period
    visitor: str
    description: str
    protocol: str
    error: str | None = None


@dataclass(frozen=True)
class Disconnect:
    """A WebSocket to a service, such as notes/web, was closed at some time in the period."""

    period: Period
    service: str


@dataclass(frozen=True)
class Action:
    """Something that the operator did, with the effects that the operator expects while it lasts."""

    period: Period
    name: str
    # Services such as shop/web, processes such as s1/server, and recoveries such as shop/db/recovery.
    restarts: frozenset[str] = frozenset()
    # Kinds of problems that `status` may list.
    problems: frozenset[str] = frozenset()
    # What is really wrong, and may be listed and sent as an alert until a few minutes later: every problem of a
    # namespace or a machine, one kind of them, as in "DiskFull s1", or that of one object: "JobFailing shop/nightly".
    faults: frozenset[str] = frozenset()
    error: str | None = None


@dataclass(frozen=True)
class Process:
    """One of Skiff's processes. Its CPU time counts from its start, and its memory is the anonymous part of its PSS."""

    machine: str
    role: str
    pid: int
    cpu_seconds: float
    memory_mib: float
    descriptors: int


@dataclass(frozen=True)
class Problem:
    kind: str
    severity: str
    summary: str
    # The namespace of its subject, or else the subject's name.
    owner: str = ""
    name: str = ""


@dataclass(frozen=True)
class Sample:
    """One look at the cluster. The containers or the problems are None if no server returned them."""

    period: Period
    processes: tuple[Process, ...]
    # The pods of each service, such as shop/web. Those that have restarted in place are also under shop/web/crashes, so
    # a deploy does not excuse them.
    containers: dict[str, frozenset[str]] | None
    problems: tuple[Problem, ...] | None


@dataclass(frozen=True)
class Rest:
    """A period in which visitors keep their connections open, and nobody sends a request."""

    period: Period
    before: tuple[Process, ...]
    after: tuple[Process, ...]


@dataclass(frozen=True)
class Line:
    """A line of a machine's journal, or an alert, with the name of the machine that it came from."""

    time: float
    machine: str
    text: str
    # Those of an alert.
    problems: tuple[Problem, ...] = ()


@dataclass
class Observations:
    period: Period = Period(0, 0)
    visitor_kinds: set[str] = field(default_factory=set)
    requests: list[Request] = field(default_factory=list)
    disconnects: list[Disconnect] = field(default_factory=list)
    actions: list[Action] = field(default_factory=list)
    samples: list[Sample] = field(default_factory=list)
    rests: list[Rest] = field(default_factory=list)
    # The writes that visitors were told are saved, and those that the evening's audit found, by store.
    acknowledged: dict[str, set[str]] = field(default_factory=dict)
    stored: dict[str, set[str]] = field(default_factory=dict)
    database_logs: dict[str, list[str]] = field(default_factory=dict)
    alerts: list[Line] = field(default_factory=list)
    journal: list[Line] = field(default_factory=list)
