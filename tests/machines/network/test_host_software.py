"""A node shares its host with a VPN and a resolver."""

import re
import sys

import pytest

from harness.bench import Cluster, http_get, network_of, resolve, wait_until, web_pod, workload
from harness.host_software import RESOLVER

pytestmark = pytest.mark.long


def resolve_on(machine, name, *server):
    with network_of(machine.pid):
        return resolve(name, *server)


def test_a_vpn_that_takes_the_pod_range_is_reported_with_a_fix(bench):
    cluster = Cluster(bench, agents=0)
    machine = cluster["s1"]
    cluster.apply(workload("Deployment", "web", web_pod()))
    cluster.wait_for_pods(1)
    [pod] = cluster.get("/api/v1/namespaces/default/pods")["items"]

    def advice(command):
        return re.findall("table 52: run `(.*?)`", machine.skiff(command, check=False).stdout)

    machine.sh("""ip link add vpn0 up type veth peer name vpn1; ip link set vpn1 up
        ip rule add priority 5270 table 52; ip route add 100.64.0.0/10 dev vpn0 table 52""")
    assert not advice("doctor")

    machine.sh("ip route add 10.0.0.0/8 dev vpn0 table 52")
    wait_until("it is a problem", lambda: advice("status"), pause=1)

    machine.sh(advice("doctor")[0])
    with network_of(machine.pid):
        wait_until("the pod responds", lambda: http_get(pod["status"]["podIP"], 8080))
    wait_until("the problem is gone", lambda: not advice("status"), pause=1)


def test_cluster_dns_follows_the_hosts_split_dns(bench):
    machine = Cluster(bench, agents=0, server_flags=["--dns-upstream=own.test=127.0.1.3"])["s1"]
    for number in (1, 2, 3):
        machine.spawn(sys.executable, "-c", RESOLVER, f"127.0.1.{number}", f"192.0.2.{number}")

    machine.resolv_conf.write_text("nameserver 127.0.0.53\n")
    machine.sh("""mkdir -p /run/systemd/resolve/netif; cd /run/systemd/resolve; echo nameserver 127.0.1.1 >resolv.conf
        { echo SERVERS=127.0.1.2; echo 'DOMAINS=~vpn.test a.own.test'; } >netif/7""")
    expected = {"www.test": "192.0.2.1", "nas.vpn.test": "192.0.2.2", "a.own.test": "192.0.2.3"}
    wait_until(
        "each domain has its resolver", lambda: {name: resolve_on(machine, name) for name in expected} == expected
    )

    machine.sh("rm /run/systemd/resolve/netif/7")
    wait_until("the VPN's resolver is dropped", lambda: resolve_on(machine, "nas.vpn.test") == "192.0.2.1")


def test_the_hosts_resolver_can_start_after_skiff_at_a_boot(bench):
    machine = bench.boot("s1")

    def start_resolver():
        machine.spawn(sys.executable, "-c", RESOLVER, "0.0.0.0", "192.0.2.1")
        wait_until("the host's resolver responds", lambda: resolve_on(machine, "nas.test", "127.0.0.1"))

    def start_skiff():
        machine.start("server")
        name = "kubernetes.default.svc.cluster.local"
        wait_until("cluster DNS responds", lambda: resolve_on(machine, name) == "10.43.0.1")

    start_resolver()
    start_skiff()

    machine.power_off()
    machine.boot()
    start_skiff()
    start_resolver()
