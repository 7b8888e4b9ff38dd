"""One command joins a public server, a machine behind 1:1 NAT and two at home, and a site outlives one of the homes."""

import pytest

from harness.bench import wait_until
from harness.places import Places, deploy, pod_on, wait_for_page
from harness.workstation import CreatedCluster, Laptop, SshMachine


def check_the_only_relay_stays(places, workstation):
    drop = f"ip saddr {places.router(places.home2).address} udp dport 51830 drop"
    places.public.run("nft", f"table ip own {{ chain in {{ type filter hook prerouting priority 0; {drop}; }}; }}")
    wait_until("home2 depends on cloud", lambda: "only relay" in workstation.skiff("drill").stdout)

    refused = workstation.skiff("cluster", "remove", "cloud", check=False)
    assert refused.returncode == 1 and "cloud is the ONLY RELAY" in refused.stderr
    places.public.run("nft", "delete table ip own")


@pytest.mark.long
@pytest.mark.alone
def test_scattered_machines_become_one_cluster(bench):
    places = Places(bench, SshMachine)
    public, cloud, home1, home2 = places.machines
    workstation = Laptop(bench)
    workstation.alias("public", public)
    workstation.alias("cloud", cloud, HostName=cloud.external)
    for home in (home1, home2):
        places.router(home).forward(22)
        workstation.alias(home.name, home, HostName=places.router(home).address)

    hosts = ["public", f"cloud,node-external-ip={cloud.external}", "home1", "home2"]
    assert "has 1 server and 4 nodes" in workstation.skiff("cluster", "create", *hosts).stdout
    cluster = deploy(CreatedCluster(workstation, [public], [cloud, home1, home2]))
    places.assert_all_pairs(cluster, "web")

    wait_until("there are two relays", lambda: "only relay" not in workstation.skiff("drill").stdout)
    check_the_only_relay_stays(places, workstation)

    places.router(home1).renumber()
    places.assert_all_pairs(cluster, "web")
    wait_for_page(bench.pid, pod_on(home1, "site")[0], public.address, host="site")

    places.router(home1).power_off()
    wait_until("home2 runs the site", lambda: any(name.startswith("site") for name in home2.web_servers()))
    for front in (public.address, cloud.external):
        wait_for_page(bench.pid, pod_on(home2, "site")[0], front, host="site")
    assert cluster.ready_nodes() == {"public", "cloud", "home2"}


@pytest.mark.long
@pytest.mark.alone
def test_a_host_behind_nat_joins_only_a_cluster_with_wireguard(bench):
    places = Places(bench, SshMachine)
    workstation = Laptop(bench)
    workstation.alias("public", places.public)
    places.router(places.home1).forward(22)
    workstation.alias("home1", places.home1, HostName=places.router(places.home1).address)
    workstation.skiff("cluster", "create", "public")

    for command in (["add", "home1"], ["create", "public", "home1"]):
        refused = workstation.skiff("cluster", *command, check=False)
        assert refused.returncode == 1 and "NAT separates the machines" in refused.stderr

    workstation.skiff("cluster", "encrypt")
    assert "work on 2 nodes, encrypted" in workstation.skiff("cluster", "add", "home1").stdout
    assert "2 nodes" in workstation.skiff("cluster", "create", "--overlay=wireguard", "public", "home1").stdout
