"""Differential test of the Ingress proxy against nginx with ingress-nginx's default settings.

The same seeded exchanges go through both. The backend and the client must receive the same, except for the differences
that the manual lists. SKIFF_NGINX_SEEDS=FIRST-LAST selects the exchanges.
"""

import collections
import contextlib
import hashlib
import os
import re
import subprocess

import pytest

from harness.bench import GATEWAY, ROOT, Cluster, run, wait_until
from harness.ingress import NGINX, ingress, named
from harness.tools import require_variable
from network.http_cases import IDEMPOTENT, Case, generate
from network.http_peers import PORTS, Client, backends

# The proxies' response timeout of a second is part of the comparison.
pytestmark = [pytest.mark.long, pytest.mark.alone]

MANUAL = ROOT / "docs/reference/ingress-nginx.md"
# The response timeout of each host, in seconds.
HOSTS = {"plain": 60, "impatient": 1}
SHOP = "/shop(/|$)(.*)"
FORWARDED = {
    "$http_host": "Host X-Forwarded-Host",
    "$remote_addr": "X-Real-IP X-Forwarded-For",
    "$scheme": "X-Scheme X-Forwarded-Scheme X-Forwarded-Proto",
    "$server_port": "X-Forwarded-Port",
    "$http_x_forwarded_for": "X-Original-Forwarded-For",
    "$id": "X-Request-ID",
    "$http_upgrade": "Upgrade",
    "$upgrading": "Connection",
    "''": "Proxy",
}
# Fields that only one proxy may pass, and the name of that difference.
ONLY_SKIFF = {
    "request x_underscore": "Underscores",
    "response server": "Response headers",
    "response x-accel-buffering": "Response headers",
}
ONLY_NGINX = {
    "request x-request-id": "Request ID",
    "request x-original-forwarded-for": "Forwarding headers",
    "request x-forwarded-user": "Forwarding headers",
    "request forwarded": "Forwarding headers",
}


def nginx_config():
    lines = [f"proxy_set_header {name} {value};" for value, names in FORWARDED.items() for name in names.split()]
    lines += [f"{kind}_temp_path temporary;" for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]]
    for name, ports in PORTS.items():
        servers = " ".join(f"server {GATEWAY}:{port} max_fails=0;" for port in ports)
        lines.append(f"upstream {name} {{ {servers} keepalive 320; }}")
    for host, timeout in HOSTS.items():
        lines.append(f"""server {{
            listen 80; listen 443; server_name {host}.test; proxy_read_timeout {timeout}s;
            location / {{ proxy_pass http://web; }}
            location = /api {{ proxy_pass http://api; }}
            location /api/ {{ proxy_pass http://api; }}
            location ~* "^{SHOP}" {{ rewrite "(?i){SHOP}" /$2 break; proxy_pass http://api; }}
        }}""")

    return f"""daemon off; master_process off; user root; pid nginx.pid; error_log nginx.log; events {{}}
        http {{
            access_log off; ssl_certificate crt; ssl_certificate_key key; ssl_protocols TLSv1.2 TLSv1.3;
            client_max_body_size 1m; client_body_buffer_size 8k; large_client_header_buffers 4 8k;
            proxy_http_version 1.1; proxy_buffering off; proxy_buffer_size 4k; proxy_redirect off;
            proxy_connect_timeout 5s; proxy_next_upstream error timeout; proxy_next_upstream_tries 3;
            map $http_upgrade $upgrading {{ '' ''; default upgrade; }}
            map $http_x_request_id $id {{ '' $request_id; default $http_x_request_id; }}
            server {{ listen 80 default_server; listen 443 default_server ssl http2; return 404; }}
            {" ".join(lines)}
        }}"""


@contextlib.contextmanager
def nginx(bench):
    (bench.dir / "nginx.conf").write_text(nginx_config())
    command = [os.environ["SKIFF_NGINX"], "-p", bench.dir, "-e", "stderr", "-c", "nginx.conf"]
    with subprocess.Popen(["nsenter", "--target", str(bench.pid), "--net", *command]) as process:
        try:
            yield
        finally:
            process.kill()


def publish(cluster):
    """The same routes in Skiff, and the certificate for both."""
    key = cluster.bench.dir / "key"
    certificate = cluster.bench.dir / "crt"
    flags = "-x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=plain.test".split()
    run("openssl", "req", *flags, "-keyout", key, "-out", certificate)
    cluster.kubectl("create", "secret", "tls", "web", "--cert", certificate, "--key", key)

    objects = []
    for name, ports in PORTS.items():
        objects.append(named("v1", "Service", name, spec={"ports": [{"port": 80}]}))
        for port in ports:
            fields = {"addressType": "IPv4", "ports": [{"port": port}], "endpoints": [{"addresses": [GATEWAY]}]}
            objects.append(named("discovery.k8s.io/v1", "EndpointSlice", f"{name}-{port}", **fields))
            objects[-1]["metadata"]["labels"] = {"kubernetes.io/service-name": name}

    for host, timeout in HOSTS.items():
        common = {
            NGINX + "ssl-redirect": "false",
            NGINX + "proxy-body-size": "1m",
            "ingress.skiff.dev/response-timeout-seconds": str(timeout),
        }
        for path, backend, more in [
            (SHOP, "api", {NGINX + "rewrite-target": "/$2"}),
            ("/api", "api", {}),
            ("/", "web", {}),
        ]:
            route = ingress(host, common | more, path, tls=[{"secretName": "web"}])
            route["metadata"]["name"] += f"-{len(objects)}"
            route["spec"]["rules"][0]["http"]["paths"][0]["backend"]["service"]["name"] = backend
            objects.append(route)
    cluster.apply(*objects)


def digest(body):
    return "incomplete" if body is None else f"{len(body)} bytes, {hashlib.sha256(body).hexdigest()[:16]}"


def observe(exchange):
    """What the client and the backend received, without what belongs to one connection or to an error page."""
    response = exchange.response
    seen = {"status": response and int(response.line[1])}
    if response and ("x-backend" in response.fields or seen["status"] == 200):
        for name, values in response.fields.items():
            if name not in ("date", "connection") and not values[0].startswith("nginx"):
                seen[f"response {name}"] = values
        seen["response body"] = digest(response.body)

    if exchange.attempts:
        port, request = exchange.attempts[-1]
        seen |= {f"request {name}": values for name, values in request.fields.items()}
        seen |= {"line": " ".join(request.line), "request body": digest(request.body), "is api": port in PORTS["api"]}
        if exchange.case.method not in IDEMPOTENT:
            seen["attempts"] = len(exchange.attempts)
    return seen


def is_streamed(case):
    """Whether Skiff starts to forward the body before it has all of it."""
    is_chunked = case.is_chunked or "chunked" in (case.odd_request or "")
    return len(case.body or b"") > 64 << 10 or (is_chunked and (case.odd_request or case.method)[0] == "P")


def explain_status(case, ours, theirs):
    if case.expected and case.expected[1:] == (ours, theirs):
        return case.expected[0]
    if case.behaviour.startswith("one") and is_streamed(case) and ours in (502, 504):
        return "Retries"
    if case.transport == "h2" and ours is None and re.search(r'[<>]|\?.*"', case.target):
        return "Unencoded characters"
    return None


def explain(case, key, ours, theirs):
    """The name of a deliberate difference, or None."""
    if key == "request content-length" and case.is_chunked and (ours, theirs) == (None, ["0"]):
        return "Request bodies"
    if key == "response content-type" and theirs is None and case.response.startswith(b"HTTP/1.1 204"):
        return "Response headers"
    if key in ("request content-length", "request transfer-encoding", "request connection"):
        return "Request bodies" if is_streamed(case) and ours in (None, ["chunked"], ["close"]) else None
    if key == "line" and theirs and ours == re.sub('["<>`ü]', lambda found: f"%{ord(found[0]):X}", theirs):
        return "Unencoded characters"
    if theirs is None:
        return ONLY_SKIFF.get(key)
    return ONLY_NGINX.get(key) if ours is None and theirs != ["mine"] else None


def differences(case, ours, theirs):
    """The name and the description of each."""
    if ours["status"] != theirs["status"]:
        return [(explain_status(case, ours["status"], theirs["status"]), ("status", ours["status"], theirs["status"]))]
    values = [(key, ours.get(key), theirs.get(key)) for key in ours | theirs if ours.get(key) != theirs.get(key)]
    return [(explain(case, *value), value) for value in values]


def test_every_difference_from_nginx_is_listed(bench):
    require_variable("SKIFF_NGINX")
    first, last = map(int, os.environ.get("SKIFF_NGINX_SEEDS", "0-9999").split("-"))
    cluster = Cluster(bench, agents=0)
    publish(cluster)

    deliberate = collections.Counter()
    statuses = collections.Counter()
    unexplained = []
    with backends(bench) as exchanges, nginx(bench):
        clients = [Client(bench, address, exchanges) for address in [cluster["s1"].address, GATEWAY]]
        probe = Case(-1, "impatient.test", "https")
        wait_until("both proxies serve", lambda: all(observe(client.run(probe))["status"] == 200 for client in clients))

        for case in map(generate, range(first, last + 1)):
            ours, theirs = (observe(client.run(case)) for client in clients)
            found = differences(case, ours, theirs)
            statuses[ours["status"]] += 1
            deliberate.update({name for name, _ in found if name})
            if values := [value for name, value in found if not name]:
                unexplained.append(case.seed)
                print(f"Skiff and nginx differ in {values!s:.300}: {len(case.body or b'')} bytes, {case!s:.600}")

    print(f"{statuses.total()} exchanges with the statuses {dict(statuses)}, and the differences {dict(deliberate)}")
    assert not unexplained
    assert not [name for name in deliberate if f"| {name} |" not in MANUAL.read_text()]
