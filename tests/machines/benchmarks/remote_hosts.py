"""A laptop without root, and the two hosts to which it deploys: one with Skiff, and one with Docker and BuildKit."""

import shutil
import subprocess
from pathlib import Path

from harness.bench import CLIENT, Bench, Machine, run
from harness.compose_hosts import TOOLS, Docker, Skiff

USER_ID = 1500
COMPOSE = TOOLS / "docker-compose-2"


class Client:
    """A test machine of its own, so that its link can be delayed, and its CPU time counted."""

    def __init__(self, bench: Bench) -> None:
        self.machine = bench.boot("laptop")
        self.home = bench.dir / "home"
        self.home.mkdir()
        bench.dir.chmod(0o711)

    def install(self, program: Path, name: str) -> Path:
        """The original may be in a folder that only root can enter."""
        (self.home / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(program, self.home / name)
        run("chown", "-R", USER_ID, self.home)
        return self.home / name

    def run(
        self, folder: Path, variables: list[str], *command: str | Path, check: bool
    ) -> subprocess.CompletedProcess[str]:
        user = ("setpriv", f"--reuid={USER_ID}", f"--regid={USER_ID}", "--clear-groups")
        environment = ("env", "-i", "-C", folder, f"HOME={self.home}", "PATH=/usr/bin:/bin", *variables)
        return self.machine.run(*user, *environment, *command, check=check, timeout=900)


class Remote:
    name: str
    client: Client
    machine: Machine
    command: list[str | Path]

    def variables(self, project: str) -> list[str]:
        """The environment with which the client may deploy a project."""
        raise NotImplementedError

    def compose(self, folder: Path, *arguments: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        return self.client.run(folder, self.variables(folder.name), *self.command, *arguments, check=check)

    def cpu_seconds(self) -> float:
        return self.machine.cpu_seconds() + self.client.machine.cpu_seconds()


class RemoteSkiff(Remote):
    name = "Skiff"

    def __init__(self, bench: Bench, client: Client) -> None:
        self.client = client
        self.machine = Skiff(bench).machine
        self.command = [client.install(Path(CLIENT), "skiff"), "compose"]

    def variables(self, project: str) -> list[str]:
        file = self.client.home / f"{project}.kubeconfig"
        if not file.exists():
            grant = ("access", "grant", "dev", "--file", file, "--server", self.machine.address)
            self.machine.skiff("compose", "-p", project, *grant)
            shutil.chown(file, USER_ID)
        return [f"KUBECONFIG={file}"]


class RemoteDocker(Remote):
    """The client connects with TLS, which takes fewer round trips than SSH."""

    name = "Docker"

    def __init__(self, bench: Bench, client: Client) -> None:
        folder = client.home / ".docker"
        folder.mkdir()
        key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", folder / "key.pem")
        names = ("-subj", "/CN=docker", "-addext", "subjectAltName=DNS:docker")
        run("openssl", "req", "-x509", *key, *names, "-out", folder / "cert.pem")
        shutil.copy(folder / "cert.pem", folder / "ca.pem")

        docker = Docker(bench, folder)
        (folder / "hosts").write_text(f"127.0.0.1 localhost\n{docker.machine.address} docker\n")
        client.machine.run("mount", "--bind", folder / "hosts", "/etc/hosts")

        self.client = client
        self.machine = docker.machine
        self.command = [client.install(COMPOSE, "docker-compose")]
        self.version = f"Docker {docker.get('/version')['Version']} on {docker.get('/info')['Driver']}"

    def variables(self, project: str) -> list[str]:
        return ["DOCKER_HOST=tcp://docker:2376", "DOCKER_TLS_VERIFY=1", "DOCKER_BUILDKIT=1"]
