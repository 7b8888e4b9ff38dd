"""Rented machines: the addresses that visitors get from DNS, and the one at which a pod sees the proxy."""

import http.client
import ipaddress

import pytest

from harness.bench import Cluster, Machine, kept_open, network_of, wait_until, web_pod
from harness.compose import Project, site
from harness.ingress import NETWORKING, deploy_web, ingress, named
from harness.providers import ZONE, Bind, on
from harness.rented import CloudHost
from harness.workstation import CreatedCluster, Workstation

pytestmark = pytest.mark.long

# This range is for documentation (RFC 5737), and the bench has no route out.
PUBLIC = "203.0.113"
SHOP = f"shop.{ZONE}"
API = f"api.{ZONE}"


class Public(Machine):
    """It has only a public address, on the same Ethernet as the others."""

    def __init__(self, bench, name, octet):
        super().__init__(bench, name, octet)
        self.address = f"{PUBLIC}.{octet}"

    def _connect(self):
        self.bench.sh(f"""ip address replace {PUBLIC}.1/24 dev bridge0
            ip link add {self.name} master bridge0 up type veth peer name eth0 netns {self.pid}""")
        self.sh(f"""ip address add {self.address}/24 dev eth0; ip link set eth0 up
            ip route add default via {PUBLIC}.1""")


def proxy_address(machine):
    """The address from which the pod gets a request that a visitor has sent to this machine."""
    with network_of(machine.bench.pid), kept_open(http.client.HTTPConnection(machine.address, timeout=10)) as client:
        client.request("GET", "/cgi-bin/peer", headers={"Host": "web.test"})
        response = client.getresponse()
        body = response.read().decode()
    if response.status != 200:
        raise OSError(f"HTTP {response.status}")
    return ipaddress.ip_address(body.strip())


@pytest.mark.parametrize("overlay", ["auto", "vxlan", "wireguard"])
def test_a_pod_sees_each_proxy_at_a_private_address_that_counts_as_its_node(bench, overlay):
    flags = [f"--overlay={overlay}"]
    # A machine that joins a cluster with WireGuard needs no flag.
    agent_flags = [] if overlay == "wireguard" else flags
    cluster = Cluster(bench, agents=1, server_flags=flags, agent_flags=agent_flags, kind=Public)
    pod = web_pod(nodeName="s1")
    command = pod["containers"][0]["command"]
    program = (
        r"mkdir /tmp/cgi-bin; printf '#!/bin/sh\necho; echo $REMOTE_ADDR' >/tmp/cgi-bin/peer; chmod +x /tmp/*/peer"
    )
    command[2] = f"{program}; {command[2].replace('-p 8080', '-p 0.0.0.0:8080')}"

    only_a1 = [{"from": [{"ipBlock": {"cidr": f"{cluster['a1'].address}/32"}}]}]
    cluster.apply(named(NETWORKING, "NetworkPolicy", "web", spec={"podSelector": {}, "ingress": only_a1}))
    deploy_web(cluster, pod)
    cluster.apply(ingress("web"))

    for machine in cluster.machines:
        pods = ipaddress.ip_network(cluster.get(f"/api/v1/nodes/{machine.name}")["spec"]["podCIDR"])
        assert wait_until(f"{machine.name} serves", lambda machine=machine: proxy_address(machine)) in pods


def test_dns_gets_the_dialled_addresses_of_machines_behind_nat(bench):
    workstation = Workstation(bench)
    machines = [bench.boot(name, CloudHost) for name in ("s1", "a1")]
    public = {machine.name: machine.external for machine in machines}
    for machine in machines:
        workstation.trust(machine, machine.external)

    with Bind(*on(bench), "".join(f"shop A {address}\n" for address in public.values())) as bind:
        workstation.skiff("cluster", "create", f"root@{public['s1']}")
        workstation.skiff("cluster", "add", f"root@{public['a1']}")
        cluster = CreatedCluster(workstation, machines[:1], machines[1:])
        shop = Project(cluster, "shop", {"web": site("shop", SHOP)}, machine=bench)
        assert "reaches no node" not in shop("up").stderr

        workstation.skiff("dns", "enable", *bind.flags, f"--adopt={SHOP}", f"--api-name={API}")
        wait_until("Skiff owns the name", lambda: bind.lookup(f"_skiff.{SHOP}", "TXT"))
        wait_until("it lists both machines", lambda: bind.lookup(SHOP) == set(public.values()))
        assert bind.lookup(API) == {public["s1"]}
        assert "ExternalIP" not in str(cluster.get("/api/v1/nodes")), "the machines still reach each other directly"

        # As for machines that were installed by hand.
        cluster.kubectl("annotate", "nodes", "--all", "skiff.dev/public-ip-")
        wait_until(
            "status names the annotation",
            lambda: "skiff.dev/public-ip" in workstation.skiff("status", check=False).stdout,
            pause=1,
        )
        assert workstation.skiff("dns", "enable", *bind.flags, check=False).returncode == 1
        assert bind.lookup(SHOP) and bind.lookup(SHOP) <= set(public.values())
