"""A cluster that `skiff install` has set up on machines with systemd, so that its machines can reboot."""

import contextlib
import re
import subprocess

from harness.bench import BINARY, ENVIRONMENT, Cluster, wait_until
from harness.systemd_machine import SystemdMachine


class InstalledCluster(Cluster):
    """Servers s1, s2, ... and agents a1, a2, ..., with IMAGE imported. Clients talk to s1."""

    def __init__(self, bench, servers=3, agents=0, server_flags=(), kind=SystemdMachine, binary=BINARY):
        self.bench = bench
        self.servers = [bench.boot(f"s{n + 1}", kind) for n in range(servers)]
        self.agents = [bench.boot(f"a{n + 1}", kind) for n in range(agents)]
        self.machines = self.servers + self.agents

        first = self.servers[0]
        first.run(binary, "install", "server", *server_flags)
        self._load_credentials()
        for machine in self.machines[1:]:
            created = first.skiff("token", "create", *(["--server"] if machine in self.servers else []))
            machine.run(binary, "install", *re.search(r"skiff install (.*)", created.stderr)[1].split())

        self.wait_for_nodes()
        first.skiff("image", "import", bench.image())
        wait_until("all servers vote", lambda: "learner" not in first.skiff("member", "ls").stdout)

    def skiff(self, *arguments, timeout=600, **options):
        """Runs a command on the operator's machine."""
        return self.bench.run("env", f"KUBECONFIG={self.kubeconfig}", BINARY, *arguments, timeout=timeout, **options)

    @contextlib.contextmanager
    def spawn_skiff(self, *arguments):
        """Like `skiff`, but yields the running process, and kills it at the end of the block."""
        command = ["nsenter", "--target", str(self.bench.pid), "--net", BINARY, *arguments]
        environment = {**ENVIRONMENT, "KUBECONFIG": str(self.kubeconfig)}
        output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        with subprocess.Popen(command, env=environment, **output) as process:
            try:
                yield process
            finally:
                process.kill()

    def boots(self):
        """How often each machine has booted, in the order of `machines`."""
        return [machine.boots for machine in self.machines]

    def cordoned(self):
        nodes = self.get("/api/v1/nodes")["items"]
        return [node["metadata"]["name"] for node in nodes if node["spec"].get("unschedulable")]
