"""A team protects, compresses, pauses and watches its site with the project's own credential."""

import base64
import gzip
import http.client
import json
import subprocess
import sys

import pytest

from harness.bench import BINARY, GATEWAY, KUBECTL, PATIENT_SECONDS, Cluster, network_of, wait_until
from harness.compose import HEALTHCHECK, IDLE, Project, service

PASSWORD = "s3:crét word"
OWN_PAGE = "<h1>Zurück um 10</h1>"
# It serves files on port 8080, and responds with 500 on port 8082.
SERVE = (
    "mkdir -p /tmp/broken/cgi-bin; cd /tmp/broken; printf '#!/bin/sh\\necho Status: 500 Broken; echo' >cgi-bin/index.cgi; "
    "chmod +x cgi-bin/index.cgi; httpd -p 8082; "
    "mkdir -p /tmp/cgi-bin; seq 2000 >/tmp/index.html; echo $$V >/tmp/version; "
    "printf '#!/bin/sh\\nsleep 600' >/tmp/cgi-bin/slow; chmod +x /tmp/cgi-bin/slow; "
    f"httpd -p 8080 -h /tmp; {IDLE}"
)
PAGE = "".join(f"{number}\n" for number in range(1, 2001)).encode()


class Site(Project):
    def __init__(self, cluster):
        super().__init__(cluster, "shop", {}, cluster.bench, secrets={"team": {"file": "team.txt"}})
        self.write("team.txt", f"\ufeffann:{PASSWORD}\r\n")
        self.write("pause.html", OWN_PAGE)
        self.kubeconfig = self.dir / "ci.kubeconfig"
        flags = (f"--kubeconfig={cluster.kubeconfig}", "-p", "shop")
        cluster["s1"].skiff("compose", *flags, "access", "grant", "ci", "--file", self.kubeconfig)

    def edit(self, version, script=SERVE, host="shop.example", **keys):
        self.host = host
        settings = {"x-skiff": {"host": host, "https": False, **keys}}
        self.services = {"web": service(script, expose=[8080], environment={"V": version}, **settings)}
        self.services["web"]["healthcheck"] = HEALTHCHECK

    def visit(self, machine, path="/", password=PASSWORD, sender=None, **headers):
        """The response, with its body in `content`."""
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        if password:
            headers["authorization"] = "Basic " + base64.b64encode(f"ann:{password}".encode()).decode()

        with network_of((sender or self.bench).pid):
            connection = http.client.HTTPConnection(machine.address, timeout=PATIENT_SECONDS)
            connection.request("GET", path, headers={"host": self.host, **headers})
            response = connection.getresponse()
            response.content = response.read()
            connection.close()
        return response

    def requests(self, *flags):
        return [json.loads(line) for line in self("requests", "-o", "json", *flags).stdout.splitlines()]


def test_a_site_is_protected_compressed_paused_and_logged(bench):
    cluster = Cluster(bench, agents=0)
    s1, site = cluster["s1"], Site(cluster)
    keys = {"password": "team", "compress": True, "timeout": "1s", "maintenance_page": "pause.html"}
    site.edit("v1", **keys)
    assert f"401 Unauthorized from {s1.address}, and 200 OK from the service" in site("up").stdout

    # A machine that joins later protects and serves the site too.
    a1 = bench.boot("a1")
    a1.start("agent", "--server", f"{s1.address}:6443", "--token", cluster.token())
    wait_until("the new node serves the site", lambda: site.visit(a1).status == 200)
    for machine in (s1, a1):
        assert [site.visit(machine, password=guess).status for guess in (None, "s3", PASSWORD)] == [401, 401, 200]

    compressed = site.visit(a1, accept_encoding="br, gzip")
    assert len(compressed.content) < len(PAGE) and gzip.decompress(compressed.content) == PAGE
    assert (site.visit(a1).content, compressed.getheader("vary")) == (PAGE, "Accept-Encoding")
    assert site.visit(a1, accept_encoding="gzip", range="bytes=2-4").content == PAGE[2:5]

    assert site.visit(s1, "/cgi-bin/slow;jsessionid=hidden?token=hidden", cookie="id=hidden").status == 404
    assert site.visit(a1, "/cgi-bin/slow?token=hidden").status == 504
    (error,) = site.requests("--errors", "shop.example")
    assert [error[key] for key in ("node", "client", "status", "path")] == ["a1", GATEWAY, 504, "/cgi-bin/slow"]
    assert {request["node"] for request in site.requests("web")} == {"s1", "a1"}
    assert "hidden" not in site("requests").stdout
    assert "use one of shop.example, web" in site.rejected("requests", "db")
    kubectl = (KUBECTL, f"--kubeconfig={site.kubeconfig}", "create", "--raw", "/skiff/sites/default/requests", "-f-")
    assert "Forbidden" in bench.run(*kubectl, input="{}", check=False).stderr

    follow = (BINARY, "compose", f"--kubeconfig={site.kubeconfig}", "-p", "shop", "requests", "-f", "--tail=1")
    with network_of(bench.pid):
        follower = subprocess.Popen(follow, stdout=subprocess.PIPE, text=True)
    with follower:
        try:
            assert "/cgi-bin/slow" in follower.stdout.readline()
            site.visit(s1, "/version")
            assert follower.stdout.readline().endswith("GET shop.example/version\n")
        finally:
            follower.kill()

    assert f"to all but {a1.address}/32" in site("maintenance", "on", "--allow", a1.address).stdout
    for machine in (s1, a1):
        paused = site.visit(machine)
        assert (paused.status, paused.content.decode()) == (503, OWN_PAGE)
    assert site.visit(s1, "/version", sender=a1).content == b"v1\n"

    # Neither a deploy with a new host nor an undone one ends the maintenance.
    site.edit("v2", host="new.example", **keys)
    assert "in maintenance" in site("up").stdout
    site.edit("v3", script="exit 1", host="new.example", **keys | {"maintenance_page": None})
    assert site("up", "--atomic", check=False).returncode == 1
    site.write("team.txt", "ann:other")
    site.edit("v2", host="new.example", allow=[a1.address], **keys)
    site("up")
    assert site.visit(a1).content.decode() == OWN_PAGE
    report = cluster.get("/skiff/health")
    assert [entry["state"] for entry in report["sites"]] == ["maintenance"]
    assert [problem for problem in report["problems"] if problem["kind"].startswith("Site")] == []
    assert len(site.requests("--errors")) == 1

    site("maintenance", "off")
    assert site.visit(s1, password="other").status == 403
    assert [site.visit(s1, password=guess, sender=a1).status for guess in (PASSWORD, "other")] == [401, 200]

    site("rollback")
    wait_until("the earlier password works", lambda: site.visit(s1).status == 200)
    assert site.visit(s1, password="other").status == 401

    # The proxy's 401 does not hide an application that fails.
    site.write("team.txt", f"ann:{PASSWORD}")
    site.edit("v2", host="new.example", port=8082, **keys)
    assert "it responds with 500" in site("up", "--wait-timeout=10", check=False).stderr

    site("stop")
    wait_until("the proxy knows that the pod is gone", lambda: site.visit(s1).status == 503)
    stopped = site.visit(s1, accept="text/html")
    assert (stopped.status, b"<h1>This site is unavailable" in stopped.content) == (503, True)


GRPC_SERVER = """
import concurrent.futures, grpc
server = grpc.server(concurrent.futures.ThreadPoolExecutor(2))
say = grpc.unary_unary_rpc_method_handler(lambda request, context: request)
server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("shop.Echo", {"Say": say})])
server.add_insecure_port("0.0.0.0:50051")
server.start()
server.wait_for_termination()
"""
GRPC_CLIENT = """
import grpc, sys
channel = grpc.insecure_channel(sys.argv[1], [("grpc.default_authority", "rpc.example")])
print(channel.unary_unary("/shop.Echo/Say")(b"hello", timeout=60).decode())
"""


@pytest.mark.long
@pytest.mark.parametrize("keys", [{}, {"grpc": True}])
def test_a_grpc_server_is_a_site(bench, keys):
    cluster = Cluster(bench, agents=0)
    folders = sorted({"/usr", "/lib", "/lib64", sys.base_prefix, sys.prefix})
    rpc = service(volumes=[f"{folder}:{folder}:ro" for folder in folders], init=True)
    rpc |= {"command": [sys.executable, "-c", GRPC_SERVER], "x-skiff": {"host": "rpc.example", "port": 50051, **keys}}
    project = Project(cluster, "rpc", {"rpc": rpc})
    project("up")

    address = cluster["s1"].address
    assert bench.run(sys.executable, "-c", GRPC_CLIENT, f"{address}:80").stdout == "hello\n"

    # Crawlers request pages, which such a server cannot serve.
    bench.sh(f"for n in $(seq 10); do curl -s -H 'Host: rpc.example' {address}; done", check=False)

    def states():
        return [site["state"] for site in cluster.get("/skiff/health")["sites"]]

    assert "down" not in states()
    wait_until("the site is up", lambda: states() == ["up"])
