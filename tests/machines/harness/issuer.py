"""A mock OpenID issuer on the operator's machine."""

import base64
import json
import socketserver
import ssl
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler

from harness.bench import GATEWAY, network_of, run
from harness.tools import require_programs

AUDIENCE = "skiff"


def _encode(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        body = json.dumps(self.server.documents[self.path]).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class Issuer:
    """One RSA key serves TLS and signs the tokens. It runs until the bench closes."""

    def __init__(self, bench):
        require_programs("openssl")
        self._key = bench.dir / "issuer.key"
        certificate = bench.dir / "issuer.crt"
        subject = f"-subj /CN=issuer -addext subjectAltName=IP:{GATEWAY} -addext basicConstraints=CA:FALSE"
        run(*f"openssl req -x509 -newkey rsa:2048 -nodes {subject} -keyout {self._key} -out {certificate}".split())
        modulus = run("openssl", "rsa", "-in", self._key, "-modulus", "-noout").stdout.split("=")[1]

        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(certificate, self._key)
        with network_of(bench.pid):
            server = socketserver.TCPServer((GATEWAY, 0), _Handler)
        server.socket = tls.wrap_socket(server.socket, server_side=True)

        self.address = f"{GATEWAY}:{server.server_address[1]}"
        self.url = f"https://{self.address}"
        self.server_flags = [
            f"--oidc-issuer-url={self.url}",
            f"--oidc-client-id={AUDIENCE}",
            f"--oidc-ca-file={certificate}",
            "--oidc-username-prefix=-",
        ]
        server.documents = {
            "/.well-known/openid-configuration": {"issuer": self.url, "jwks_uri": f"{self.url}/keys"},
            "/keys": {"keys": [{"kty": "RSA", "kid": "1", "n": _encode(bytes.fromhex(modulus)), "e": "AQAB"}]},
        }

        threading.Thread(target=server.serve_forever, daemon=True).start()
        bench.after_halt.callback(server.server_close)
        bench.after_halt.callback(server.shutdown)

    def token(self, user):
        claims = {"iss": self.url, "aud": AUDIENCE, "sub": user, "exp": int(time.time()) + 3600}
        signed = ".".join(_encode(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "1"}, claims))
        signature = subprocess.check_output(["openssl", "dgst", "-sha256", "-sign", self._key], input=signed.encode())
        return f"{signed}.{_encode(signature)}"
