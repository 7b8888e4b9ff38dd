"""The pod network on hosts that other software changes: repairs, firewalls, the VXLAN fallback, and skiff doctor."""

import json
import re

import pytest

from harness.bench import (
    BINARY,
    GATEWAY,
    SUBNET,
    Cluster,
    network_of,
    resolve,
    service,
    wait_until,
    web_pod,
    workload,
)
from harness.connectivity import CLOSED, NODE_PORT, WEB, is_blocked, pod_on, reaches_both_pods
from harness.host_software import installed, running_firewalld

REPAIRED = "repaired the node's network"
STORE = "/var/lib/skiff/server/store"


def start_cluster(bench):
    """s1 and a1, each with a pod of the DaemonSet `web`; on a1 also the pod `closed`, which a NetworkPolicy isolates."""
    cluster = Cluster(bench, agents=1)
    only_this_range = {"from": [{"ipBlock": {"cidr": "192.0.2.0/24"}}], "ports": [{"port": 80, "endPort": 90}]}
    policy = {"podSelector": {"matchLabels": {"app": "closed"}}, "ingress": [only_this_range]}
    cluster.apply(
        workload("DaemonSet", "web", web_pod()),
        service("web", WEB, type="NodePort", ports=[{"port": 80, "targetPort": 8080, "nodePort": NODE_PORT}]),
        workload("Deployment", "closed", web_pod(nodeName="a1")),
        service("closed", CLOSED, sessionAffinity="ClientIP"),
        {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "c"}, "spec": policy},
    )
    cluster.wait_for_pods(3)
    wait_for_traffic(cluster)
    return cluster


@pytest.fixture(scope="module")
def cluster(module_bench):
    return start_cluster(module_bench)


def wait_for_traffic(cluster):
    """Pods and hosts reach both pods through the Service, so does the NodePort, DNS works, and the policy holds."""
    for machine in cluster.machines:
        pod = pod_on(machine)
        wait_until(f"a pod on {machine.name} reaches the Service", lambda p=pod: reaches_both_pods(p, WEB))
        wait_until(f"{machine.name} reaches the Service", lambda m=machine: reaches_both_pods(m.pid, WEB))
        wait_until("the NodePort works", lambda m=machine: reaches_both_pods(cluster.bench.pid, m.address, NODE_PORT))
        with network_of(pod):
            assert wait_until("cluster DNS responds", lambda: resolve("web.default.svc.cluster.local")) == WEB
    assert is_blocked(pod_on(cluster["s1"]), CLOSED, 80)


def kernel_state(machine):
    script = """
        nft -s list table ip skiff | grep -v 'elements.*expires'; nft -s list table ip skiff-policies
        ip -4 route; ip -4 neighbour show nud permanent; ip -4 -o address | cut -d' ' -f2-7
        bridge fdb | grep dst; cat /proc/sys/net/ipv4/ip_forward
    """
    return sorted(re.split(r"[\s,]+", machine.run("sh", "-c", script).stdout))


def assert_repaired(machine, damage, logged):
    state, offset = kernel_state(machine), len(machine.log())
    machine.sh(damage)
    wait_until(f"the repair of {logged} is logged", lambda: logged in machine.log()[offset:])
    wait_until("the kernel's state is as before", lambda: kernel_state(machine) == state)
    lines = [line for line in machine.log()[offset:].splitlines() if REPAIRED in line and logged in line]
    assert len(lines) == 1, lines


def doctor(cluster):
    """The findings of skiff doctor, without those about this machine's disk."""
    lines = cluster["s1"].skiff("doctor", check=False).stdout.splitlines()
    return "\n".join(line for line in lines if "% full" not in line)


def assert_doctor_finds_no_fault(cluster):
    def is_healthy():
        report = doctor(cluster)
        return "ok: from a pod on each of 2 nodes" in report and "->" not in report

    wait_until("skiff doctor finds no fault", is_healthy)


@pytest.mark.parametrize(
    ("damage", "logged"),
    [
        ("nft flush ruleset", "table ip skiff-policies (changed by nft)"),
        ("nft flush chain ip skiff services", "table ip skiff "),
        ("nft flush map ip skiff-policies to-pods", "table ip skiff-policies"),
        ("nft insert rule ip skiff-policies forward accept", "table ip skiff-policies"),
        (f"nft delete element ip skiff service-ips {{ {WEB} . tcp . 80 }}", "table ip skiff "),
        ("nft 'add table ip skiff { flags dormant; }'", "table ip skiff "),
        (f"ip link set eth0 down; ip link set eth0 up; ip route add default via {GATEWAY}", "route to 10.42."),
        ("ip route delete 10.43.0.0/16", "route to 10.43.0.0/16"),
        ("ip address delete 10.43.0.10/32 dev lo", "address 10.43.0.10"),
        ("echo 0 >/proc/sys/net/ipv4/ip_forward", "sysctl net.ipv4.ip_forward"),
        ("ip neighbour delete $(ip -4 neighbour show nud permanent | head -1 | cut -d' ' -f1-3)", "link to pod"),
        ("ip link delete $(ip -4 neighbour show nud permanent | head -1 | cut -d' ' -f3)", "link to pod"),
    ],
)
def test_changes_by_other_software_are_repaired_and_logged_once(cluster, damage, logged):
    assert_repaired(cluster["a1"], damage, logged)

    wait_for_traffic(cluster)
    wait_until("an event reports a repair", lambda: cluster.events("NetworkRepaired"))


def test_own_changes_and_foreign_tables_cause_no_repair(cluster):
    a1 = cluster["a1"]
    offset = len(a1.log())
    a1.sh("nft add table ip other; nft delete table ip other; ip route add 192.0.2.0/24 dev eth0")
    cluster.apply(workload("Deployment", "brief", web_pod(nodeName="a1")), service("brief", "10.43.0.103"))
    cluster.wait_for_pods(1, "brief")
    cluster.kubectl("delete", "deployment/brief", "service/brief")
    cluster.wait_for_pods(0, "brief")
    assert REPAIRED not in a1.log()[offset:]

    a1.sh("ip route delete 192.0.2.0/24")


def test_tables_are_restored_by_an_agent_that_has_not_reached_a_server(cluster):
    a1 = cluster["a1"]
    # A specific drop rule, in a family that `nft flush ruleset ip` leaves alone.
    a1.sh("nft 'table inet cut { chain c { type filter hook output priority 0; tcp dport 6443 drop; }; }'")
    offset = len(a1.log())
    a1.restart()
    wait_until("the agent runs", lambda: "node is running" in a1.log()[offset:])
    assert_repaired(a1, "nft flush ruleset ip", "table ip skiff-policies")
    a1.sh("nft delete table inet cut")
    cluster.wait_for_nodes()
    cluster.wait_for_pods(3)
    wait_for_traffic(cluster)


@pytest.mark.parametrize("iptables", ["iptables-nft", "iptables-legacy"])
def test_dockers_forward_policy_does_not_stop_pod_traffic(cluster, iptables):
    a1 = cluster["a1"]
    expected = [
        "-A FORWARD -j DOCKER-USER",
        "-A FORWARD -m mark --mark 0x1000/0x1000 -m comment --comment skiff-cluster-traffic -j ACCEPT",
    ]

    def rules():
        return a1.sh(f"{iptables} -S FORWARD").stdout.splitlines()[1:]

    a1.sh(f"{iptables} -N DOCKER-USER; {iptables} -I FORWARD -j DOCKER-USER; {iptables} -P FORWARD DROP")
    # If the agent read the chain before Docker's rule was added, its own rule is first until its next pass.
    wait_until("the rule follows Docker's", lambda: rules() == expected)
    wait_for_traffic(cluster)
    a1.sh(f"{iptables}-save | {iptables}-restore")
    assert rules() == expected
    a1.sh(f"{iptables} -F FORWARD")
    wait_for_traffic(cluster)
    a1.sh(f"{iptables} -P FORWARD ACCEPT; {iptables} -F; {iptables} -X")


def assert_only_cluster_traffic_passes(cluster):
    wait_for_traffic(cluster)
    assert_doctor_finds_no_fault(cluster)
    a1 = cluster["a1"]
    a1.sh("echo host >/run/index.html; busybox httpd -p 8099 -h /run >/dev/null 2>&1 || true")
    wait_until("the host serves", lambda: not is_blocked(a1.pid, a1.address, 8099))
    assert is_blocked(cluster.bench.pid, a1.address, 8099)
    assert is_blocked(cluster["s1"].pid, a1.address, 8099)


def test_ufw_does_not_stop_a_joined_cluster(cluster):
    s1, a1 = cluster.machines
    with installed(s1, "ufw"), installed(a1, "ufw"):
        s1.sh(f"ufw allow from {GATEWAY} to any port 6443; ufw --force enable")
        a1.sh("ufw --force enable; ufw reload")
        # A new connection to the API port must pass too.
        a1.restart()
        assert_only_cluster_traffic_passes(cluster)
        for machine in cluster.machines:
            machine.sh("ufw disable; iptables -F; iptables -X")


@pytest.mark.long
def test_firewalld_does_not_stop_pod_traffic(cluster):
    a1 = cluster["a1"]
    with installed(a1, "firewalld"), running_firewalld(a1):
        assert_only_cluster_traffic_passes(cluster)
        a1.run("firewall-cmd", "--reload")
        assert_only_cluster_traffic_passes(cluster)


def test_a_locked_firewalld_table_gets_trusted_sources(cluster):
    """firewalld 2.2 and later own their table. An nft process stands in for the daemon, and a script for its client."""
    a1 = cluster["a1"]
    client = 'touch /run/sources; case $2 in --list-sources) cat /run/sources;; *) printf "%s\\n" "$@" | sed -n s/--add-source=//p >>/run/sources;; esac'
    a1.sh(
        "mount -t tmpfs bin /usr/local/sbin; cd /usr/local/sbin; cat >firewall-cmd; chmod +x *",
        input=f"#!/bin/sh\n{client}\n",
    )
    table = (
        "table inet firewalld { flags owner; chain filter_FORWARD { type filter hook forward priority 10; reject; }; }"
    )
    daemon = a1.spawn("sh", "-c", f"mkfifo /run/stop; (echo '{table}'; cat /run/stop) | nft -i")
    try:
        wait_until(
            "the sources are trusted",
            lambda: a1.sh("cat /run/sources").stdout.split() == ["10.42.0.0/16", f"{SUBNET}.11/32"],
        )
    finally:
        a1.sh("echo >/run/stop")
        # The mount is busy until the script has exited.
        wait_until("the script is unmounted", lambda: a1.sh("umount /usr/local/sbin"))
        daemon.wait(60)


def test_doctor_finds_a_rule_that_drops_only_forwarded_traffic(cluster):
    a1 = cluster["a1"]
    pods = a1.sh("ip -4 neighbour show nud permanent").stdout
    a1.sh("nft 'table ip admin { chain c { type filter hook forward priority 0; ip saddr 10.42.0.0/16 drop; }; }'")
    report = doctor(cluster)
    a1.sh("nft delete table ip admin")
    assert "s1: a pod cannot reach a pod on a1" in report
    assert "a1: a pod cannot reach the Service kubernetes" in report
    assert "ok:" not in report and "cannot reach cluster DNS" not in report
    assert sorted(a1.sh("ip -4 neighbour show nud permanent").stdout.split()) == sorted(pods.split())
    assert_doctor_finds_no_fault(cluster)


@pytest.mark.long
def test_auto_falls_back_to_vxlan_when_the_network_checks_source_addresses(bench):
    cluster = start_cluster(bench)
    s1, a1 = cluster.machines
    for machine in cluster.machines:
        machine.sh("for device in eth0 default; do echo 1 >/proc/sys/net/ipv4/conf/$device/rp_filter; done")
        chain = "type filter hook ingress device eth0 priority 0; ip saddr 10.42.0.0/16 drop"
        machine.sh(f"nft 'table netdev cloud {{ chain c {{ {chain}; }}; }}'")
    for machine in cluster.machines:
        wait_until(f"{machine.name} falls back", lambda m=machine: "using VXLAN to node" in m.log())
    wait_for_traffic(cluster)
    assert_repaired(a1, "ip link delete skiff.vx", "device skiff.vx")
    assert_repaired(a1, "bridge fdb delete $(bridge fdb | grep dst | cut -d' ' -f1-3)", "route to 10.42.")
    routes, offset = a1.sh("ip route").stdout, len(a1.log())
    a1.restart()
    assert_doctor_finds_no_fault(cluster)
    assert a1.sh("ip route").stdout == routes and "VXLAN" not in a1.log()[offset:]
    assert s1.log().count("using VXLAN to node a1") == 1


def test_preflight_names_conflicts_and_a_wider_route_is_none(bench):
    host = bench.boot("host")
    host.sh(f"ip route add 10.0.0.0/8 via {GATEWAY}; ip route add 0.0.0.0/1 via {GATEWAY}")
    report = host.run("env", "HOME=/run", BINARY, "doctor", check=False).stdout
    for line in [
        "ok: the pod and Service ranges",
        "ok: overlayfs",
        "ok: network namespaces",
        "not tested: the cluster",
    ]:
        assert line in report
    assert "nothing is wrong" not in report
    host.sh(f"ip route add 10.43.7.0/24 via {GATEWAY}; busybox httpd -p 6443 >/dev/null 2>&1")
    done = host.skiff("doctor", "--preflight", check=False)
    assert done.returncode == 1
    assert "overlaps 10.43.7.0/24" in done.stdout and "port 6443/tcp is in use by busybox" in done.stdout
    assert not list(host.var_lib.iterdir())


def test_deletes_work_and_readyz_fails_while_the_stores_disk_is_full(bench):
    class SmallDisk:
        """A bench whose machines keep the store on a filesystem of 48 MiB."""

        def __getattr__(self, name):
            return getattr(bench, name)

        def boot(self, name, kind):
            machine = bench.boot(name, kind)
            machine.sh(f"mkdir -p {STORE}; mount -t tmpfs -o size=48m,mode=700 store {STORE}")
            return machine

    cluster = Cluster(SmallDisk(), agents=0)
    held = {"name": "held", "finalizers": ["example.com/hold"]}
    cluster.apply(
        workload("Deployment", "web", web_pod()),
        service("web", WEB),
        {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "doomed"}},
        {"apiVersion": "v1", "kind": "ConfigMap", "metadata": held},
    )
    cluster.wait_for_pods(1)
    cluster["s1"].sh(f"cat /dev/zero >{STORE}/filler || true")
    for number in range(100):
        big = {
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": f"c{number}"},
            "data": {"a": "x" * 900_000},
        }
        done = cluster.kubectl("create", "-f", "-", input=json.dumps(big), check=False)
        if done.returncode != 0:
            break
    assert "out of space" in done.stderr
    with pytest.raises(OSError, match=r"\[-\]store-space failed: the store's disk is full"):
        cluster.get("/readyz")
    assert cluster.kubectl("get", "--raw", "/livez").stdout == "ok"
    cluster.kubectl("delete", "configmap/c0", "deployment/web", "namespace/doomed", "--timeout=90s")
    cluster.kubectl("delete", "configmap/held", "--wait=false")
    cluster.kubectl("patch", "configmap/held", "--type=merge", "-p", '{"metadata": {"finalizers": null}}')
    assert "NotFound" in cluster.kubectl("get", "configmap/held", check=False).stderr
    cluster.wait_for_pods(0)
    cluster["s1"].sh(f"rm {STORE}/filler")
    wait_until("the server is ready again", lambda: cluster.kubectl("get", "--raw", "/readyz").stdout == "ok")
