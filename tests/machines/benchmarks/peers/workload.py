"""The application that every orchestrator runs: BusyBox's web server, which responds with its version and host name."""

from dataclasses import dataclass

PORT = 8080
# Swarm has no other kind of probe than a command.
PROBE = f"wget -q -O /dev/null http://127.0.0.1:{PORT}/"
PROBE_PERIOD_SECONDS = 1
PROBE_TIMEOUT_SECONDS = 5
# An update starts this many replicas at a time, each before an old one stops.
SURGE = 3

# On SIGTERM, the server closes its port and leaves time for requests in flight.
SCRIPT = (
    "trap 'kill $!; usleep 100000; exit 0' TERM; "
    f'echo "$1 $HOSTNAME" >/tmp/index.html; httpd -f -p {PORT} -h /tmp & wait'
)


@dataclass(frozen=True)
class Workload:
    name: str
    replicas: int
    version: str = "v1"
    has_probe: bool = False
    machine: str | None = None
    avoided_machine: str | None = None
    start_seconds: int = 0

    @property
    def command(self) -> list[str]:
        delay = f"sleep {self.start_seconds}; " if self.start_seconds else ""
        return ["sh", "-c", delay + SCRIPT, self.name, self.version]
