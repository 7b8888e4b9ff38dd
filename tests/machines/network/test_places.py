"""One cluster of a public machine, one behind 1:1 NAT, and two behind home routers with the same private address."""

import contextlib
import socket
import time

import pytest

from harness.bench import (
    BINARY,
    IMAGE,
    Machine,
    http_get,
    network_of,
    resolve,
    service,
    wait_until,
)
from harness.places import SITE_IP, WIREGUARD, Places, pod_on, start, wait_for_page


def assert_reaches_api(pid):
    with network_of(pid):
        wait_until("a pod reaches the API", lambda: socket.create_connection(("10.43.0.1", 443), 1).close() or True)


def test_a_public_machine_fronts_a_site_at_home_whose_router_gets_a_new_address(bench):
    places = Places(bench, Machine)
    cluster = start(places)
    site, _ = pod_on(places.home1, "site")
    _, client = pod_on(places.home2)

    places.assert_all_pairs(cluster, "web")
    with network_of(client):
        assert wait_until("the name resolves", lambda: resolve("site.default.svc.cluster.local")) == SITE_IP
    wait_for_page(client, site, SITE_IP)
    assert_reaches_api(client)
    for front in (places.public.address, places.cloud.external):
        wait_for_page(bench.pid, site, front, host="site")
        wait_for_page(bench.pid, site, front, 30080)

    places.router(places.home1).renumber()

    places.assert_all_pairs(cluster, "web")
    wait_for_page(bench.pid, site, places.public.address, host="site")
    cluster.wait_for_agent(places.home1)
    assert cluster.kubectl("exec", site, "--", "cat", "/tmp/index.html").stdout.strip() == site


@pytest.mark.long
def test_features_work_across_nat_or_reject_the_layout(bench):
    places = Places(bench, Machine)
    cluster = start(places)
    public, cloud, home1, home2 = places.machines
    site, _ = pod_on(home1, "site")
    places.assert_all_pairs(cluster, "web")

    addresses = cluster.get("/api/v1/nodes/cloud")["status"]["addresses"]
    assert {"type": "ExternalIP", "address": cloud.external} in addresses
    assert cluster.tunnels(public) == {"cloud": "nat", "home1": "nat", "home2": "nat"}
    assert cluster.tunnels(home1) == {"cloud": "nat", "public": "lan"}

    # A load balancer lists each address once, and serves at the external one and at the one that both homes have.
    ports = [{"port": 81, "targetPort": 8080}]
    cluster.apply(service("front", "10.43.0.81", type="LoadBalancer", selector={"app": "site"}, ports=ports))
    for pid, address in [(bench.pid, cloud.external), (places.router(home2).pid, home2.address)]:
        wait_for_page(pid, site, address, 81)
    points = cluster.get("/api/v1/namespaces/default/services/front")["status"]["loadBalancer"]["ingress"]
    assert sorted(point["ip"] for point in points) == sorted([public.address, cloud.external, home1.address])

    # The API server dials the pod as it dials a webhook, and the agent opens the streams.
    assert cluster.kubectl("get", "--raw", "/api/v1/namespaces/default/services/site:80/proxy/").stdout.strip() == site
    cluster.kubectl("exec", site, "--", "sh", "-c", "echo from-home >/proc/1/fd/1; head -c 3000000 /dev/zero >/tmp/big")
    wait_until("the log has the line", lambda: "from-home" in cluster.kubectl("logs", site).stdout)
    public.spawn(BINARY, "port-forward", site, "8099:8080")
    wait_for_page(public.pid, site, "127.0.0.1", 8099)

    # Full-sized packets pass the relay.
    fetch = f"wget -qO- http://{SITE_IP}/big | wc -c"
    assert cluster.kubectl("exec", pod_on(home2)[0], "--", "sh", "-c", fetch).stdout.strip() == "3000000"

    # A relayed packet keeps its source, so a policy tells the pods of home2 from those of the relay.
    cluster.kubectl("label", "pod", pod_on(home2)[0], "role=client")
    rule = {"from": [{"podSelector": {"matchLabels": {"role": "client"}}}]}
    spec = {"podSelector": {"matchLabels": {"app": "site"}}, "ingress": [rule]}
    policy = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "site"}, "spec": spec}
    everything = {**policy, "metadata": {"name": "relay"}, "spec": {"podSelector": {"matchLabels": {"app": "web"}}}}
    cluster.apply(policy, everything)

    def is_denied(machine):
        with network_of(pod_on(machine)[1]), contextlib.suppress(TimeoutError):
            return not http_get(SITE_IP, timeout=2)
        return True

    wait_until("the pods of the relays are denied", lambda: is_denied(cloud) and is_denied(public))
    wait_for_page(pod_on(home2)[1], site, SITE_IP)
    cluster.kubectl("delete", "networkpolicy", "site", "relay")

    wait_until("doctor finds nothing", lambda: public.skiff("doctor"))

    nodes = [f"--node={machine.name}" for machine in (public, cloud, home1)]
    storage = public.skiff("storage", "enable", "--image", IMAGE, *nodes, check=False)
    assert storage.returncode != 0
    assert "do not share a network" in storage.stderr

    virtual_ip = ("--data-dir", "/var/lib/other", "--virtual-ip", "10.0.0.99")
    rejected = cloud.skiff("server", *cluster.flags(cloud), *virtual_ip, check=False)
    assert rejected.returncode != 0
    assert "reached through NAT" in rejected.stderr


@pytest.mark.long
def test_homes_change_their_relay_when_it_dies(bench):
    places = Places(bench, Machine)
    public, cloud, home1, home2 = places.machines
    cluster = start(places)
    places.assert_all_pairs(cluster, "web")

    # The relay is the first by name.
    cloud.power_off()
    places.assert_all_pairs(cluster, "web", [public, home1, home2])

    # A restarted agent has forgotten the routers' addresses.
    public.restart()
    cluster.wait_for_agent(public)
    places.assert_all_pairs(cluster, "web", [public, home1, home2])


@pytest.mark.long
def test_a_relay_is_replaced_if_it_forwards_nothing_and_named_if_it_has_no_substitute(bench):
    places = Places(bench, Machine)
    public, cloud, _, _ = places.machines
    cluster = start(places)
    wait_until("all tunnels are up", lambda: [len(cluster.tunnels(m)) for m in places.machines] == [3, 3, 2, 2])
    assert "only relay" not in public.skiff("drill").stdout

    no_forwarding = "table ip own { chain through { type filter hook forward priority 0; ip ttl > 0 drop; }; }"
    cloud.run("nft", no_forwarding)
    broken_at = time.monotonic()
    places.assert_all_pairs(cluster, "web", [places.home1, places.home2])
    print(f"the homes changed their relay within {time.monotonic() - broken_at:.1f} s")

    public.run("nft", no_forwarding)
    advice = "let the firewall of cloud forward"
    wait_until("the relay is blamed", lambda: advice in public.skiff("status", check=False).stdout, timeout=120)
    assert advice in public.skiff("doctor", check=False).stdout

    public.run("nft", "delete table ip own")
    places.assert_all_pairs(cluster, "web", [places.home1, places.home2])

    cloud.power_off()
    risk = "only relay between the pods on home1 and home2"
    wait_until("the other relay cannot be lost", lambda: risk in public.skiff("drill").stdout)


@pytest.mark.long
def test_homes_change_their_relay_when_it_was_the_only_server(bench):
    places = Places(bench, Machine)
    public, cloud, home1, home2 = places.machines
    cluster = start(places, [cloud, public, home1, home2])
    site, _ = pod_on(home1, "site")
    wait_until("all tunnels are up", lambda: [len(cluster.tunnels(m)) for m in places.machines] == [3, 3, 2, 2])
    wait_for_page(pod_on(home2)[1], site, SITE_IP)

    cloud.power_off()

    wait_for_page(pod_on(home2)[1], site, SITE_IP)
    wait_for_page(bench.pid, site, public.address, host="site")


@pytest.mark.long
def test_a_server_behind_nat_serves_the_homes_and_its_neighbour(bench):
    places = Places(bench, Machine)
    neighbour = places.router(places.cloud).attach("neighbour", Machine)
    places.router(places.cloud).map(neighbour)
    machines = [places.cloud, places.home1, places.home2]
    cluster = start(places, machines)

    # The router does not forward from the inside to an external address.
    neighbour.start("agent", "--server", places.cloud.address, "--token", cluster.token(), *cluster.flags(neighbour))
    cluster.wait_for_pods(4, "web")
    places.assert_all_pairs(cluster, "web", [*machines, neighbour])
    assert cluster.tunnels(neighbour) == {"cloud": "lan", "home1": "nat", "home2": "nat"}
    for machine in (places.cloud, neighbour, places.home1):
        assert_reaches_api(pod_on(machine)[1])
        cluster.wait_for_agent(machine)

    places.public.start("server", "--join", places.cloud.external, "--token", cluster.token("--server"), *WIREGUARD)
    cluster.wait_for_pods(5, "web")
    places.assert_all_pairs(cluster, "web", [*machines, neighbour, places.public])
    wait_until("both servers vote", lambda: places.public.skiff("member", "ls").stdout.count("learner") == 0)
