"""HTTP clients for the two API servers, and the peer's processes and response cache."""

import hashlib
import http.client
import json
import os
import socket
import sqlite3
import ssl
import subprocess
import tempfile
import time
import zlib
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

# Placeholders for the values that each server gives a stored object.
UID = "00000000-0000-4000-8000-000000000001"
RESOURCE_VERSION = "999999999001"

# Off by default in the peer, on in Skiff.
FEATURE_GATES = """
    ContainerRestartRules ContainerStopSignals DRAConsumableCapacity DRADeviceBindingConditions DRADeviceTaints
    DRAExtendedResource DRAPartitionableDevices DeploymentReplicaSetTerminatingReplicas EnvFiles
    HPAConfigurableTolerance HostnameOverride ImageVolume MutableCSINodeAllocatableCount MutatingAdmissionPolicy
    NominatedNodeNameForExpectation RelaxedServiceNameValidation ResourceHealthStatus StrictIPCIDRValidation
""".split()


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    body: str = ""
    media_type: str = "application/json"
    # The path of the stored object that the placeholders stand for.
    subject: str = ""


@dataclass(frozen=True)
class Response:
    code: int
    text: str

    def json(self) -> Any:
        try:
            return json.loads(self.text)
        except ValueError:
            return {}


class Server:
    def __init__(self, connection: http.client.HTTPConnection, token: str) -> None:
        self.connection = connection
        self.token = token
        self.metadata: dict[str, dict[str, Any]] = {}

    def exchange(self, method: str, path: str, body: str = "", media_type: str = "application/json") -> Response:
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": media_type, "Accept": "application/json"}
        # A server closes a connection that is idle, or whose last request it rejected without reading the body.
        for _ in range(2):
            try:
                self.connection.request(method, path, body.encode(), headers)
                response = self.connection.getresponse()
                return Response(response.status, response.read().decode(errors="replace"))
            except (OSError, http.client.HTTPException) as error:
                self.connection.close()
                failure = repr(error)
        return Response(0, failure)

    def send(self, request: Request) -> Response:
        if not request.subject:
            return self.exchange(request.method, request.path, request.body, request.media_type)
        # The server's own controllers may have written the object since it was read.
        for is_retry in (False, True):
            if is_retry or request.subject not in self.metadata:
                self.metadata[request.subject] = self.exchange("GET", request.subject).json()["metadata"]
            metadata = self.metadata[request.subject]
            body = request.body.replace(UID, metadata["uid"]).replace(RESOURCE_VERSION, metadata["resourceVersion"])
            response = self.exchange(request.method, request.path, body, request.media_type)
            if response.code != 409:
                break
        return Response(response.code, response.text.replace(metadata["uid"], UID))

    def store(self, fixtures: list[Request]) -> None:
        """Sends the requests that store the base objects. Some depend on the server's controllers, so they retry."""
        failures = []
        for request in fixtures:
            deadline = time.monotonic() + 20
            while (response := self.send(request)).code in (403, 404) and time.monotonic() < deadline:
                time.sleep(0.2)
            if response.code not in (200, 201):
                failures.append(f"{request.method} {request.path}: {response.code} {response.text[:900]}")
        if failures:
            raise RuntimeError(f"{type(self).__name__} rejected base objects:\n" + "\n".join(failures))


class Skiff(Server):
    def __init__(self, port: int, token: str) -> None:
        super().__init__(http.client.HTTPConnection("127.0.0.1", port, timeout=60), token)


class KubeApiserver(Server):
    """kube-apiserver and etcd on loopback, stopped when `stack` closes."""

    def __init__(self, programs: Path, stack: ExitStack) -> None:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="skiff-differential-")))
        log = stack.enter_context(open(folder / "log", "w"))
        token, key = os.urandom(16).hex(), folder / "accounts.key"
        (folder / "tokens").write_text(f"{token},admin,admin,system:masters\n")
        subprocess.run(["openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", key], check=True)
        client, member, port = free_ports(3)
        etcd = f"""--data-dir={folder}/etcd --unsafe-no-fsync --log-level=error
            --listen-client-urls=http://127.0.0.1:{client} --advertise-client-urls=http://127.0.0.1:{client}
            --listen-peer-urls=http://127.0.0.1:{member}"""
        apiserver = f"""--etcd-servers=http://127.0.0.1:{client} --cert-dir={folder} --secure-port={port}
            --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none
            --token-auth-file={folder}/tokens --authorization-mode=RBAC --allow-privileged
            --service-cluster-ip-range=10.96.0.0/16 --service-account-issuer=https://kubernetes.default.svc
            --service-account-key-file={key} --service-account-signing-key-file={key}
            --enable-priority-and-fairness=false --runtime-config=admissionregistration.k8s.io/v1beta1=true
            --feature-gates={",".join(f"{gate}=true" for gate in FEATURE_GATES)}"""
        environment = {**os.environ, "GOGC": "400", "GOMAXPROCS": "1"}
        for program, flags in (("etcd", etcd), ("kube-apiserver", apiserver)):
            process = subprocess.Popen([programs / program, *flags.split()], stdout=log, stderr=log, env=environment)
            stack.callback(process.wait)
            stack.callback(process.kill)
        # The peer generates its certificate while it starts.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        super().__init__(http.client.HTTPSConnection("127.0.0.1", port, timeout=60, context=context), token)
        deadline = time.monotonic() + 180
        while self.exchange("GET", "/readyz").code != 200:
            if process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"kube-apiserver did not start:\n{(folder / 'log').read_text()[-3000:]}")
            time.sleep(0.5)

    def exchange(self, method: str, path: str, body: str = "", media_type: str = "application/json") -> Response:
        if "/mutatingadmissionpolic" not in path:
            return super().exchange(method, path, body, media_type)
        # The peer serves these kinds only in beta, with the same fields.
        stable, beta = "admissionregistration.k8s.io/v1", "admissionregistration.k8s.io/v1beta1"
        response = super().exchange(method, path.replace(stable, beta), body.replace(stable, beta), media_type)
        return Response(response.code, response.text.replace(beta, stable))


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


class Peer:
    """The peer's responses: from the cache if possible, else from a kube-apiserver that is started on demand."""

    def __init__(self, programs: Path, cache: str, fixtures: list[Request], stack: ExitStack) -> None:
        self.programs, self.fixtures, self.stack = programs, fixtures, stack
        self.version = subprocess.check_output([programs / "kube-apiserver", "--version"], text=True).strip()
        self.server: KubeApiserver | None = None
        self.cache = sqlite3.connect(cache) if cache else None
        if self.cache:
            self.cache.execute("CREATE TABLE IF NOT EXISTS responses (key BLOB PRIMARY KEY, code INT, body BLOB)")
            stack.callback(self.cache.commit)
        self.salt = hashlib.sha256(repr((self.version, FEATURE_GATES, fixtures)).encode()).hexdigest()

    def send(self, request: Request) -> Response:
        key = hashlib.sha256(f"{self.salt}{request}".encode()).digest()
        query = "SELECT code, body FROM responses WHERE key = ?"
        if self.cache and (row := self.cache.execute(query, (key,)).fetchone()):
            return Response(row[0], zlib.decompress(row[1]).decode())
        if not self.server:
            self.server = KubeApiserver(self.programs, self.stack)
            self.server.store(self.fixtures)
        response = self.server.send(request)
        # Code 0 is a closed connection. It is a result if a handler panicked, but not if the process is gone.
        if not response.code and not self.server.exchange("GET", "/livez").code:
            raise RuntimeError(f"kube-apiserver stopped responding after {request}")
        if self.cache:
            row = (key, response.code, zlib.compress(response.text.encode(), 1))
            self.cache.execute("INSERT INTO responses VALUES (?, ?, ?)", row)
        return response
