"""The guards of the dashboard's local port, in front of a stand-in for the API server."""

import contextlib
import gzip
import http.client
import http.server
import json
import subprocess
import threading

import pytest

from harness.bench import BINARY, ENVIRONMENT, run, wait_until
from harness.browser import read_link
from harness.tools import require_programs, require_root

WEBSOCKET = {
    "Connection": "Upgrade",
    "Upgrade": "websocket",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": "AAAAAAAAAAAAAAAAAAAAAA==",
}
SOCKET_ROUTES = ["/connection", "/stream/api/v1/pods?watch=true", "/socket/api/v1/namespaces/a/pods/b/exec"]
PRIVATE_ROUTES = ["/k8s/api/v1/pods", "/local/servers", "/signed-in"]


class ProxiedPod(http.server.BaseHTTPRequestHandler):
    """Responds with a page, as a pod behind the API's proxy may."""

    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.send_header("Set-Cookie", "a=b")
        self.end_headers()
        self.wfile.write(json.dumps([self.path, self.headers["Authorization"], "<script>"]).encode())

    def log_message(self, *_):
        pass


class Port:
    def __init__(self, process, launch_file):
        self.process, self.launch_file = process, launch_file
        self.origin, self.token = read_link(process).split("/#token=")

    def call(self, path, method="GET", body=None, **headers):
        headers = {name: value for name, value in {"Origin": self.origin, **headers}.items() if value is not None}
        with contextlib.closing(http.client.HTTPConnection(self.origin.removeprefix("http://"), timeout=30)) as client:
            client.request(method, path, body, headers)
            response = client.getresponse()
            response.body = response.read()
            return response

    def sign_in(self):
        session = self.call("/session", "POST", self.token).body.decode()
        return {"Authorization": f"Bearer {session}"}, {"Sec-WebSocket-Protocol": f"skiff, session.{session}"}


@pytest.fixture
def port(tmp_path):
    api = http.server.ThreadingHTTPServer(("127.0.0.1", 0), ProxiedPod)
    threading.Thread(target=api.serve_forever, args=[0.01], daemon=True).start()
    kubeconfig = {
        "current-context": "c",
        "clusters": [{"name": "c", "cluster": {"server": f"http://127.0.0.1:{api.server_port}"}}],
        "users": [{"name": "u", "user": {}}],
        "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
    }
    (tmp_path / "kubeconfig").write_text(json.dumps(kubeconfig))
    (tmp_path / "browser").write_text(f'#!/bin/sh\nprintf %s "$1" >{tmp_path}/launched\n')
    (tmp_path / "browser").chmod(0o755)
    env = {**ENVIRONMENT, "KUBECONFIG": tmp_path / "kubeconfig", "BROWSER": tmp_path / "browser", "SUDO_UID": ""}
    with api, subprocess.Popen([BINARY, "dashboard"], stdout=subprocess.PIPE, text=True, env=env) as process:
        try:
            yield Port(process, tmp_path / "launched")
        finally:
            process.kill()
            api.shutdown()


def test_a_token_works_once_and_a_new_link_goes_only_to_the_terminal(port):
    assert [port.call("/session", "POST", wrong).status for wrong in ("", port.token[:-1])] == [401, 401]
    first = port.call("/session", "POST", port.token)
    assert first.status == 200 and "Set-Cookie" not in first.headers
    assert port.call("/session", "POST", port.token).status == 401
    assert port.call("/link", "POST").body == b""
    assert port.call("/session", "POST", read_link(port.process).split("=")[1]).status == 200


def test_the_token_in_the_command_line_of_the_browser_is_useless_to_another_user(port):
    require_root()
    require_programs("curl")
    token = wait_until("the browser starts", port.launch_file.read_text).split("=")[1]
    as_nobody = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"]
    refused = run(*as_nobody, "curl", "-si", "-H", f"Origin: {port.origin}", "-d", token, f"{port.origin}/session")
    assert refused.stdout.startswith("HTTP/1.1 401")
    assert [port.call("/session", "POST", token).status for _ in range(2)] == [200, 401]


def test_private_routes_need_the_session(port):
    bearer, protocol = port.sign_in()
    for path in PRIVATE_ROUTES:
        for headers in [{}, {"Authorization": "Bearer "}, {"Authorization": f"Bearer {port.token}"}]:
            assert port.call(path, **headers).status == 401, path
        assert port.call(path, **bearer).status not in (401, 403), path
    for path in SOCKET_ROUTES:
        assert port.call(path, **WEBSOCKET).status == 401, path
        assert port.call(path, **WEBSOCKET, **protocol).status == 101, path


def test_every_route_checks_host_and_origin(port):
    bearer, protocol = port.sign_in()
    foreign = [{"Origin": origin} for origin in ("http://example.com", "http://127.0.0.1:1", "null")]
    foreign += [{"Host": host, "Origin": f"http://{host}"} for host in ("example.com", "localhost.example.com:80")]
    for headers in foreign:
        for path in ["/", "/app.js", "/a/b", *PRIVATE_ROUTES]:
            assert port.call(path, **bearer, **headers).status == 403, (path, headers)
    for headers in [*foreign, {"Origin": None}]:
        for path in SOCKET_ROUTES:
            assert port.call(path, **WEBSOCKET, **protocol, **headers).status == 403, (path, headers)
        for path in ["/session", "/link", "/k8s/api/v1/namespaces"]:
            assert port.call(path, "POST", **bearer, **headers).status == 403, (path, headers)
    assert port.call("/", Host="localhost:8001", Origin=None).status == 200


def test_the_response_of_a_pod_is_never_a_page(port):
    path = "/api/v1/namespaces/a/pods/b/proxy/?c=%2F"
    response = port.call(f"/k8s{path}", **port.sign_in()[0])
    assert json.loads(response.body) == [path, None, "<script>"]
    assert response.headers["Content-Type"].startswith("text/plain") and "Set-Cookie" not in response.headers
    assert response.headers["X-Content-Type-Options"] == "nosniff"
    assert "sandbox" in response.headers["Content-Security-Policy"]


def test_the_first_screen_is_small_and_has_a_strict_policy(port):
    policy = port.call("/").headers["Content-Security-Policy"]
    assert "default-src 'none'" in policy and "script-src 'self';" in policy and "unsafe" not in policy
    assert sum(len(port.call(path).body) for path in ("/", "/app.js", "/app.css", "/icon.svg")) < 300_000
    assert b"Permission is hereby granted" in gzip.decompress(port.call("/licenses.txt").body)
