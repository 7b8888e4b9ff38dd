"""The names and addresses of Compose services: across edits, moves and rollbacks, and between projects."""

import json
import re
import socket
import sys
import threading

import pytest

from harness.bench import BINARY, IMAGE, PATIENT_SECONDS, Cluster, Traffic, http_get, network_of, wait_until
from harness.compose import IDLE, Project, service
from harness.tools import require_variable

pytestmark = pytest.mark.long

FIXED_IP = "172.22.1.254"
HEALTHCHECK = {"test": "wget -qO- http://127.0.0.1:8080", "interval": "1s", "timeout": "10s", "retries": 60}

# A resolver with the address of one outside name, and a wildcard for home.example.
LAN_RESOLVER = r"""
import socket, sys
udp = socket.socket(type=socket.SOCK_DGRAM)
udp.bind((sys.argv[1], 53))
while True:
    query, client = udp.recvfrom(512)
    question = query[12 : query.index(0, 12) + 5]
    name = question[:-5].lower()
    address = "192.0.2.66" if name.endswith(b"\4home\7example") else name == b"\3api\3pay\7example" and "192.0.2.1"
    has_record = bool(address) and question[-3] == 1
    header = bytes([0x81, 0x80 if address else 0x83, 0, 1, 0, has_record, 0, 0, 0, 0])
    record = bytes.fromhex("c00c 0001 0001 0000001e 0004") + socket.inet_aton(address) if has_record else b""
    udp.sendto(query[:2] + header + question + record, client)
"""


def site(text, **keys):
    script = f"echo {text} >/tmp/index.html; httpd -p 8080 -h /tmp; {IDLE} # {text}"
    return service(script, restart="always", **keys)


def resolve(project, client, name):
    found = wait_until(f"{name} resolves", lambda: project.sh(client, f"ping -c1 -W1 {name} | grep ^PING"))
    return re.search(r"\((.*?)\)", found)[1]


def fetch(project, client, host):
    return project.sh(client, f"timeout 3 wget -qO- http://{host}:8080 || true")


def expect(project, client, host, text):
    wait_until(f"{client} gets {text} from {host}", lambda: fetch(project, client, host) == text)


def pid_of(cluster, text):
    """A process of the `site` that serves this text."""

    def find():
        processes = [item for machine in cluster.machines for item in machine.processes().items()]
        return next((pid for pid, words in processes if words and words[-1].endswith(f"# {text}")), None)

    return wait_until(f"{text} runs", find)


def udp_socket(pid, port=0):
    with network_of(pid):
        bound = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    bound.settimeout(1)
    try:
        bound.bind(("0.0.0.0", port))
    except OSError:
        bound.close()
        raise
    return bound


def test_an_address_outlives_edits_moves_and_rollbacks(bench):
    cluster = Cluster(bench, agents=1)
    # A program may bind to the address of its own name.
    own = "$$(ping -c1 my_db | grep -Eom1 '([0-9]+[.]){3}[0-9]+')"
    bound = service(f"echo own >/tmp/index.html; httpd -p {own}:8080 -h /tmp; {IDLE}", restart="always")
    on_s1 = {"placement": {"constraints": ["node.hostname == s1"]}}
    services = {"api": site("one", healthcheck=HEALTHCHECK), "proxy": site("proxy", deploy=on_s1), "my_db": bound}
    project = Project(cluster, "shop", services)
    assert "warning" not in project("up").stderr
    expect(project, "proxy", "my_db", "own")
    address = resolve(project, "proxy", "api")
    proxy = pid_of(cluster, "proxy")

    with udp_socket(proxy) as client:

        def receives_datagram(text):
            with udp_socket(pid_of(cluster, text), 7000) as server:
                wait_until(f"{text} receives", lambda: client.sendto(b"x", (address, 7000)) and server.recv(1))

        receives_datagram("one")
        with Traffic(proxy, lambda: http_get(address, 8080, timeout=PATIENT_SECONDS)) as visitors:
            project.services["api"] = site("two", healthcheck=HEALTHCHECK)
            project("up")
            expect(project, "proxy", address, "two")
            receives_datagram("two")
            project("rollback")
            expect(project, "proxy", address, "one")
            visitors.wait_for_successes()
        assert visitors.failures == []

    [row] = project.rows("api")
    cluster.kubectl("cordon", row["node"])
    cluster.kubectl("-n", "shop", "delete", "pod", row["name"])
    expect(project, "proxy", address, "one")
    assert project.rows("api")[0]["node"] != row["node"]
    cluster.kubectl("uncordon", row["node"])

    project("stop", "api")
    project("start", "api")
    project("up", "--scale", "api=2")
    expect(project, "proxy", address, "two")
    listed = project.sh("proxy", "nslookup -type=a api. | grep -A1 ^Name | grep ^Address").split()[1::2]
    assert address in listed and len(set(listed)) == 2

    project.services["api"]["deploy"] = {"endpoint_mode": "dnsrr"}
    project("up")
    wait_until("the name leads to the pod", lambda: resolve(project, "proxy", "api").startswith("10.42."))


def test_a_wildcard_in_the_hosts_search_domain_captures_no_outside_name(bench):
    cluster = Cluster(bench, agents=0)
    machine = cluster["s1"]
    machine.spawn(sys.executable, "-c", LAN_RESOLVER, machine.address)
    machine.resolv_conf.write_text(f"nameserver {machine.address}\nsearch home.example\n")

    project = Project(cluster, "shop", {"app": service(), "web": site("web")})
    project("up")
    for name, address in ("api.pay.example", "192.0.2.1"), ("nas", "192.0.2.66"), ("nas.attic", "192.0.2.66"):
        assert resolve(project, "app", name) == address, name
    expect(project, "app", "web.shop", "web")

    project.write("Dockerfile", f"FROM {IMAGE}\nRUN ping -c1 -W1 api.pay.example | grep -F '(192.0.2.1)'\n")
    project.services["app"] |= {"image": "built:1", "build": "."}
    project("build", "--remote-build")


def test_fixed_addresses_and_resolvers_apply_to_their_own_project(bench):
    cluster = Cluster(bench, agents=1)
    projects = {}
    for name in ("mail", "blog"):
        resolver = site(name, networks={"default": {"ipv4_address": FIXED_IP, "aliases": ["www.example.org"]}})
        projects[name] = Project(cluster, name, {"resolver": resolver, "app": service(dns=FIXED_IP)})
        assert "only this project reaches" in projects[name]("up").stderr
    stranger = Project(cluster, "stranger", {"app": service(), "hole": service(network_mode="host")})
    stranger("up")

    for name, project in projects.items():
        expect(project, "app", FIXED_IP, name)
        expect(project, "app", "www.example.org", name)
    for host in (FIXED_IP, "www.example.org", "resolver.mail", resolve(projects["mail"], "app", "resolver")):
        assert fetch(stranger, "app", host) == ""

    with udp_socket(pid_of(cluster, "mail"), 53) as server:
        server.settimeout(PATIENT_SECONDS)

        def respond():
            query, client = server.recvfrom(512)
            question = query[12 : query.index(0, 12) + 5]
            record = bytes.fromhex("c00c 0001 0001 0000001e 0004") + socket.inet_aton("192.0.2.53")
            server.sendto(query[:2] + bytes.fromhex("8180 0001 0001 0000 0000") + question + record, client)

        responder = threading.Thread(target=respond)
        responder.start()
        assert "192.0.2.53" in projects["mail"].sh("app", "nslookup -type=a ads.example.")
        responder.join()
    assert "192.0.2.53" not in stranger.sh("app", "timeout 3 nslookup -type=a ads.example. || true")

    # A service on the host's network may take port 53 of all addresses.
    for machine in cluster.machines:
        with wait_until("port 53 is free", lambda m=machine: udp_socket(m.pid, 53)):
            expect(projects["blog"], "app", "resolver", "blog")


def test_only_a_user_with_rights_in_both_namespaces_joins_a_projects_network(bench):
    cluster = Cluster(bench, agents=0)
    services = {"web": site("web"), "db": site("db", networks=["back"])}
    shop = Project(cluster, "shop", services, networks={"back": None})
    shop("up")
    networks = {"apps": {"external": True, "name": "shop_default"}}
    edge = Project(cluster, "edge", {"proxy": site("proxy", networks=["apps"])}, networks=networks)
    assert "warning" not in edge("up").stderr
    expect(edge, "proxy", "web", "web")
    expect(shop, "web", "proxy", "proxy")
    assert fetch(edge, "proxy", "db.shop") == ""

    cluster.kubectl("create", "namespace", "team")
    cluster.kubectl("-n", "team", "create", "rolebinding", "ann", "--clusterrole=edit", "--user=ann")
    config = json.loads(cluster.kubectl("config", "view", "--raw", "-o", "json").stdout)
    config["users"][0]["user"]["as"] = "ann"
    team = Project(cluster, "team", {"cache": site("cache", networks=["apps"])}, networks=networks)
    team.write("kubeconfig", json.dumps(config))
    team.kubeconfig = team.dir / "kubeconfig"
    assert "with rights in both namespaces" in team("up").stderr
    assert (fetch(team, "cache", "web.shop"), fetch(shop, "web", "cache")) == ("", "")

    # The join outlives the owner's pods, and ends with the joining project.
    shop("down")
    shop("up")
    expect(edge, "proxy", "web", "web")
    edge("down")
    assert "join" not in cluster.kubectl("get", "services,networkpolicies", "-A", "-o", "name").stdout


def test_a_project_of_the_previous_version_keeps_its_pods_and_gets_addresses(bench):
    old = require_variable("SKIFF_RELEASE_0_3")
    cluster = Cluster(bench, agents=0)
    # Without the address, the port would gain IPv6, which is a release.
    services = {"my_api": site("one", ports=["0.0.0.0:8001:8080"], container_name="backend"), "proxy": site("proxy")}
    project = Project(cluster, "shop", services)
    project("up", binary=old)
    rows = project.rows()

    for _ in range(2):
        assert "warning" not in project("up").stderr
        assert project.rows() == rows
    assert len(json.loads(project("history", "-o", "json").stdout)) == 1
    wait_until("the name has a stable address", lambda: resolve(project, "proxy", "backend").startswith("10.43."))
    address = resolve(project, "proxy", "backend")

    project.services["my_api"]["command"] = site("two")["command"]
    project("up")
    expect(project, "proxy", address, "two")
    project("rollback", "1")
    expect(project, "proxy", address, "one")
    assert resolve(project, "proxy", "my_api") == address


def test_names_resolve_on_nodes_of_the_previous_version(bench):
    cluster = Cluster(bench, agents=0, binary=require_variable("SKIFF_RELEASE_0_3"))
    project = Project(cluster, "shop", {"my_api": site("one", hostname="api.example.org"), "proxy": site("proxy")})

    assert "s1 runs an earlier release" in project("up", binary=BINARY).stderr
    expect(project, "proxy", "my_api", "one")
