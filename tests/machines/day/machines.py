"""Three small servers with systemd, and the world around them: a laptop, DNS, a CA and a receiver of alerts."""

from harness.bench import GATEWAY, Bench
from harness.installed_cluster import InstalledCluster
from harness.providers import Bind, Pebble, on
from harness.receiver import Receiver
from harness.small_machine import SmallMachine
from harness.tools import require_variable
from harness.workstation import Laptop

# An agent that only a canary runs on, so that a power cut can cause a failover without hitting a visitor.
SPARE = "a1"


class Production:
    """A cluster as its owner sets it up before the first deploy. Every name of the zone leads to all servers."""

    def __init__(self, bench: Bench, has_spare: bool, binary: str) -> None:
        self.bench = bench
        enter = bench.after_halt.enter_context
        dns = enter(Bind(*on(bench)))
        ca = enter(Pebble(*on(bench), f"{GATEWAY}:53"))
        self.ca_file = ca.root()

        self.cluster = InstalledCluster(
            bench, agents=int(has_spare), server_flags=ca.flags, kind=SmallMachine, binary=binary
        )
        self.servers: list[SmallMachine] = self.cluster.servers
        capacities = [node["status"]["capacity"] for node in self.cluster.get("/api/v1/nodes")["items"]]
        assert {(one["cpu"], one["memory"]) for one in capacities} == {("1", "2Gi")}, capacities

        self.addresses = [server.address for server in self.servers]
        dns.update(*(f"update add *.{dns.zone} 60 A {address}" for address in self.addresses))

        self.receiver = enter(Receiver(bench))
        self.receiver.add_to(self.cluster)
        self.cluster.skiff("image", "import", require_variable("SKIFF_DAY_IMAGES"))
        self.laptop = Laptop(bench).log_in(self.cluster)
        if has_spare:
            self.laptop.kubectl("taint", "node", SPARE, "spare=true:NoSchedule")
