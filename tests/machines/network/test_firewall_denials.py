"""A host firewall's explicit denial closes a published port to outsiders and not to pods; its default does not."""

import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.bench import GATEWAY, SUBNET, Cluster, Machine, network_of, service, wait_until, web_pod, workload
from harness.connectivity import NODE_PORT, WEB, is_blocked, pod_address, pod_on
from harness.host_software import installed, running_firewalld

BALANCER = 5432
BALANCERS_NODE_PORT = 31432
HOST_PORT = 8080
ALL = {BALANCER, NODE_PORT, HOST_PORT}


class DualStack(Machine):
    def start(self, *arguments, **options):
        if self.arguments is None:
            self.sh(f"ip address add fd29::{self.octet}/64 dev eth0 nodad")
            arguments = (*arguments, f"--node-ip={self.address},fd29::{self.octet}")
        super().start(*arguments, **options)


@pytest.fixture(scope="module")
def cluster(module_bench):
    """The firewall and the published pod are on a1, and a client pod is on s1."""
    module_bench.sh("ip address add fd29::1/64 dev bridge0 nodad")
    ranges = ["--cluster-cidr=10.42.0.0/16,fd00:42::/56", "--service-cidr=10.43.0.0/16,fd00:43::/112"]
    cluster = Cluster(module_bench, agents=1, server_flags=ranges, kind=DualStack)

    pod = web_pod(nodeName="a1")
    pod["containers"][0]["ports"] = [{"containerPort": 8080, "hostPort": HOST_PORT}]
    ports = [{"port": BALANCER, "targetPort": 8080, "nodePort": BALANCERS_NODE_PORT}]
    other = {"selector": {"app": "web"}, "ports": [{"port": 8080, "nodePort": NODE_PORT}]}
    cluster.apply(
        workload("Deployment", "web", pod),
        workload("Deployment", "web-client", web_pod(nodeName="s1")),
        service("web", WEB, type="LoadBalancer", ports=ports, ipFamilyPolicy="RequireDualStack"),
        service("other", "10.43.0.103", type="NodePort", ipFamilyPolicy="RequireDualStack", **other),
    )
    cluster.wait_for_pods(2)
    wait_until_closed(cluster, set())
    return cluster


def wait_until_closed(cluster, expected, address=None):
    """Exactly these ports are closed to an outsider, and none to pods."""
    s1, a1 = cluster.machines
    address = address or a1.address
    inside = [(WEB, BALANCER), (s1.address, BALANCER), (pod_address(a1), 8080), *((address, port) for port in ALL)]

    def is_as_expected(port):
        return is_blocked(cluster.bench.pid, address, port) == (port in expected)

    with ThreadPoolExecutor() as pool:
        wait_until(f"exactly {expected} are closed", lambda: all(pool.map(is_as_expected, ALL)))
    for destination in inside:
        wait_until(f"a pod reaches {destination}", lambda d=destination: not is_blocked(pod_on(s1), *d))


def problems(cluster):
    return [problem for problem in cluster.get("/skiff/health")["problems"] if problem["kind"] == "FirewallBypassed"]


@pytest.fixture
def a1(cluster):
    """The node, whose firewall is removed afterwards."""
    machine = cluster["a1"]
    yield machine
    for table in ["ip filter", "ip6 filter", "inet host"]:
        machine.run("nft", f"add table {table}; delete table {table}")
    machine.sh("if grep -q filter /proc/net/ip_tables_names; then iptables-legacy -F; iptables-legacy -X; fi")
    wait_until_closed(cluster, set())


def test_ufw_closes_a_port_or_status_reports_it(cluster, a1):
    with installed(a1, "ufw"):
        a1.sh(f"ufw deny {BALANCER}; ufw limit {NODE_PORT}/tcp; ufw --force enable")
        wait_until_closed(cluster, {BALANCER})
        wait_until_closed(cluster, {BALANCER}, "fd29::12")
        assert is_blocked(cluster.bench.pid, a1.address, BALANCERS_NODE_PORT)
        wait_until("a pod reaches it", lambda: not is_blocked(pod_on(cluster["s1"]), a1.address, BALANCERS_NODE_PORT))

        wait_until("the rate limit is reported", lambda: problems(cluster))
        status = cluster["s1"].skiff("status", check=False).stdout
        assert f"a1 publishes {NODE_PORT}/tcp in spite of a firewall rule of ufw" in status

        a1.sh("ufw route deny 8080")
        wait_until_closed(cluster, ALL)


@pytest.mark.long
def test_ufw_rules_apply_in_order_and_end_with_their_deletion(cluster, a1):
    with installed(a1, "ufw"):
        a1.sh(f"ufw --force enable; ufw reject {NODE_PORT}/tcp")
        wait_until_closed(cluster, {NODE_PORT})
        with network_of(cluster.bench.pid), pytest.raises(ConnectionRefusedError):
            socket.create_connection((a1.address, NODE_PORT), 30)

        for command, closed in [
            (f"deny from {SUBNET}.0/30", ALL),
            (f"insert 1 allow from {GATEWAY} to any port {BALANCER}", ALL - {BALANCER}),
            ("reload", ALL - {BALANCER}),
            (f"delete deny from {SUBNET}.0/30", {NODE_PORT}),
            (f"deny in on eth0 to {a1.address} port 8000:8100 proto tcp", {NODE_PORT, HOST_PORT}),
            (f"route deny {BALANCER}", ALL),
            ("disable", set()),
        ]:
            a1.sh(f"ufw {command}")
            wait_until_closed(cluster, closed)

    wait_until("Skiff's first rule is removed", lambda: "skiff-pod-traffic" not in a1.sh("iptables -S").stdout)
    wait_until("no problem remains", lambda: not problems(cluster))


@pytest.mark.parametrize(
    ("rules", "closed"),
    [
        ("tcp dport { 22, 5000-6000 } counter drop", {BALANCER}),
        (f"ip saddr {SUBNET}.0/24 tcp dport 8000-9000 reject", {HOST_PORT}),
        ('iifname { "eth0", "eth1" } tcp dport vmap { 5432 : accept, 30080 : drop }', {NODE_PORT}),
        ("iif eth0 ip saddr != { 192.0.2.1, 192.0.2.9 } th dport 5432 drop; udp dport 8080 drop", {BALANCER}),
        (f'iifname != "wg*" tcp dport 5432 accept; ip saddr {GATEWAY} ip daddr {SUBNET}.12 drop', ALL - {BALANCER}),
    ],
)
def test_nftables_denials(cluster, a1, rules, closed):
    start = "type filter hook input priority 0; ct state vmap { established : accept, invalid : drop }; iif lo accept"
    a1.run("nft", f"table inet host {{ chain in {{ {start}; meta l4proto icmpv6 accept; {rules}; drop; }}; }}")
    wait_until_closed(cluster, closed)

    # An administrator may save the whole ruleset, and load it at the next boot.
    a1.sh("(echo flush ruleset; nft list ruleset) >/run/rules; nft --check -f /run/rules")


@pytest.mark.long
def test_a_ban_follows_the_elements_of_a_set(cluster, a1):
    chain = "chain in { type filter hook input priority -1; ip saddr @banned drop; }"
    a1.run("nft", f"table inet host {{ set banned {{ type ipv4_addr; }}; {chain}; }}")
    for verb, closed in [("add", ALL), ("delete", set())]:
        a1.run("nft", f"{verb} element inet host banned {{ {GATEWAY}, 192.0.2.1 }}")
        wait_until_closed(cluster, closed)


@pytest.mark.long
@pytest.mark.parametrize("iptables", ["iptables-nft", "iptables-legacy"])
def test_iptables_denials(cluster, a1, iptables):
    for rule, closed in [
        ("-A INPUT -p tcp --syn --dport 5432 -m state --state NEW -j DROP", {BALANCER}),
        ("-A INPUT -p tcp -m multiport --dports 1,30000:31000 -j REJECT", {BALANCER, NODE_PORT}),
        (f"-I INPUT -m iprange --src-range {GATEWAY}-{SUBNET}.5 -j ACCEPT", set()),
        ("-A FORWARD -p tcp -m conntrack --ctorigdstport 5432 -j DROP", {BALANCER}),
        ("-I FORWARD -p tcp --dport 8080 -j DROP", ALL),
    ]:
        a1.sh(f"{iptables} {rule}")
        wait_until_closed(cluster, closed)

    a1.sh(f"{iptables} -A FORWARD -s 10.42.0.0/16 -j DROP")
    wait_until("a denial that names pods applies to them", lambda: is_blocked(pod_on(cluster["s1"]), WEB, BALANCER))


@pytest.mark.long
def test_firewalld_denials(cluster, a1):
    with installed(a1, "firewalld"), running_firewalld(a1):
        for arguments, closed in [
            ("--add-rich-rule='rule port port=5432 protocol=tcp reject'", {BALANCER}),
            (f"--zone=home --add-source={GATEWAY}", set()),
            (f"--zone=drop --change-source={GATEWAY}", ALL),
            ("--reload", set()),
            (f"--add-rich-rule='rule family=ipv4 source address={GATEWAY} drop'", ALL),
        ]:
            a1.sh(f"firewall-cmd {arguments}")
            wait_until_closed(cluster, closed)


@pytest.mark.long
def test_a_denial_outlives_the_agent_and_needs_no_accept_rules(cluster, a1):
    arguments = a1.arguments
    a1.sh(f"iptables-nft -A INPUT -p tcp --dport {BALANCER} -j DROP")
    wait_until_closed(cluster, {BALANCER})
    a1.stop()
    wait_until_closed(cluster, {BALANCER})

    a1.sh(f"iptables-nft -R INPUT 1 -p tcp --dport {NODE_PORT} -j DROP")
    a1.start(*arguments, "--no-firewall-rules")
    wait_until_closed(cluster, {NODE_PORT})
    a1.stop()
    a1.start(*arguments)
    cluster.wait_for_agent(a1)
