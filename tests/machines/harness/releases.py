"""A Compose project whose containers show, in their command line, which image and settings they have started with."""

import json
import subprocess
from typing import NamedTuple

from harness.bench import BINARY, IMAGE, wait_until
from harness.compose import Project

MARK = "release-of"
IDLE = "trap exit TERM; sleep 9999 & wait"
SCRIPT = (
    'version="$$(cat /build) $$INLINE $$FROM_FILE $$(cat /app.conf)"; echo $$version >/tmp/index.html; '
    f"httpd -p 8080 -h /tmp; exec sh -c '{IDLE}' {MARK} $$PROJECT $$version"
)
HEALTHCHECK = {"test": "! grep -q broken /build && wget -qO- http://127.0.0.1:8080", "interval": "1s"}
PATIENT = {"timeout": "10s", "retries": 60}
IMPATIENT = {"timeout": "1s", "retries": 1}


class Version(NamedTuple):
    build: str = "b0"
    variable: str = "v0"
    env_file: str = "e0"
    config: str = "c0"


class ReleasedProject(Project):
    """Its one service is built from its folder, or with `image` runs a tag that `push` moves."""

    def __init__(self, cluster, name, image=None, **keys):
        source = {"image": image} if image else {"build": "."}
        mounts = {"env_file": "app.env", "volumes": ["./app.conf:/app.conf:ro"]}
        web = {**source, **mounts, "command": ["sh", "-c", SCRIPT], "restart": "always"}
        super().__init__(cluster, name, {"web": {**web, **keys}})
        self.cluster = cluster
        self.workstation = cluster.bench
        self.name = name
        self.image = image

    def edit(self, version):
        self.write("build", version.build)
        self.write("Dockerfile", f"FROM {IMAGE}\nCOPY build /build\n")
        self.write("app.env", f"FROM_FILE={version.env_file}\n")
        self.write("app.conf", version.config)
        self.services["web"]["environment"] = {"INLINE": version.variable, "PROJECT": self.name}
        self.services["web"]["healthcheck"] = HEALTHCHECK | (IMPATIENT if "broken" in version.build else PATIENT)

    def push(self):
        self.machine.skiff("build", "--quiet", "--push", "-t", self.image or f"skiff.local/{self.name}/web", self.dir)

    def deploy(self, version, *flags, **options):
        self.edit(version)
        if self.image:
            self.push()
        return self("up", "--build", *flags, **options)

    def elsewhere(self, *arguments, **options):
        """Runs a command on the workstation, in a folder without the sources."""
        command = (BINARY, "compose", f"--kubeconfig={self.kubeconfig}", "-p", self.name)
        return self.workstation.run("env", "-C", "/", *command, *arguments, **options)

    def begin(self, *arguments):
        """Starts a command on the workstation, in a copy of the folder as it is now."""
        self.write("compose.yaml", json.dumps({"services": self.services}))
        copy = self.dir.with_name(f"{self.name}-{len(list(self.dir.parent.glob(f'{self.name}-*')))}")
        subprocess.run(["cp", "-r", self.dir, copy], check=True)

        network = ("nsenter", f"--net=/proc/{self.cluster.bench.pid}/ns/net")
        command = (BINARY, "compose", f"--kubeconfig={self.kubeconfig}", "-p", self.name, *arguments)
        return subprocess.Popen(
            [*network, *map(str, command)], cwd=copy, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True
        )

    def history(self):
        return json.loads(self.elsewhere("history", "-o", "json").stdout)

    def running(self):
        """The version of each container, by its machine and pid."""
        machines = [machine for machine in self.cluster.machines if machine.pid]
        return {
            (machine.name, pid): Version(*words[5:])
            for machine in machines
            for pid, words in machine.processes().items()
            if words[3:5] == [MARK, self.name]
        }

    def wait_for(self, version, count=1):
        wait_until(f"only {version} runs", lambda: list(self.running().values()) == [version] * count)

    def replace_pods(self):
        before = self.running()
        self.cluster.kubectl("-n", self.name, "delete", "pods", "--all")
        wait_until("new pods run", lambda: (found := self.running()) and not found.keys() & before.keys())
