//! Tests that routes, devices and nftables rules are restored after outside changes, with each overlay and IP family.

use crate::nodes::{pod, request, serve, sh, two_nodes, until};
use crate::policies::{allowed, policies, tcp};
use crate::{SERVICE, SERVICE6, service};
use skiff_netlink::netns;
use skiff_network::policies::state::Isolation;
use skiff_network::{Network, Overlay, Protocol};
use std::net::IpAddr;
use std::sync::mpsc;
use std::time::Duration;

async fn survives(overlay: Overlay, damages: &[(&str, &str)]) {
    let [node1, node2] = two_nodes(&format!("repairs-{overlay:?}"), overlay).await;
    let client = pod(&node1, "client", vec![]).await;
    let web = pod(&node2, "web", vec![]).await;
    serve(&web.namespace, 8080, "web");
    let endpoints: Vec<IpAddr> = node2.network.pods().remove(0).ips;
    node1.network.set_services(service(&endpoints, Protocol::Tcp, None, None)).await.unwrap();

    let (log, repairs) = mpsc::channel();
    node1.network.start_repairs(move |message| drop(log.send(message))).unwrap();

    for (damage, expected) in damages {
        sh(&node1.namespace, damage);
        while !repairs.recv_timeout(Duration::from_secs(30)).expect(damage).contains(expected) {}
        for (from, to) in
            [&*client.namespace, &node1.namespace].into_iter().flat_map(|from| [(from, SERVICE), (from, SERVICE6)])
        {
            until(&format!("{to} responds after {damage}"), || request(from, (to, 80)).is_ok());
        }
    }

    // The pass that this notification triggers must find nothing to repair.
    while repairs.recv_timeout(Duration::from_secs(1)).is_ok() {}
    sh(&node1.namespace, "ip link set lo alias changed");
    assert_eq!(repairs.recv_timeout(Duration::from_secs(1)).ok(), None);
}

#[tokio::test]
#[ignore = "needs root and nft"]
async fn vxlan_is_repaired() {
    skiff_test_support::require_program("nft");

    let damages = [
        ("nft flush ruleset", "table ip6 skiff"),
        ("ip link delete skiff.vx", "device skiff.vx"),
        ("ip link set skiff.vx down", "device skiff.vx"),
        ("ip -6 route flush proto 83", "route to fd43::/112"),
        ("ip -6 address delete fd42:0:0:1::1/128 dev lo", "address fd42:0:0:1::1"),
        ("echo 0 >/proc/sys/net/ipv6/conf/all/forwarding", "sysctl net.ipv6.conf.all.forwarding"),
    ];
    survives(Overlay::Vxlan, &damages).await;
}

#[tokio::test]
#[ignore = "needs root and nft"]
async fn wireguard_and_its_guard_are_repaired() {
    skiff_test_support::require_program("nft");

    let damages = [
        ("nft flush chain ip skiff-encrypted out", "table ip skiff-encrypted"),
        ("ip link delete skiff.wg", "device skiff.wg"),
    ];
    survives(Overlay::Wireguard, &damages).await;
}

#[tokio::test]
#[ignore = "needs root and nft"]
async fn tables_flushed_while_stopped_return_without_a_server() {
    skiff_test_support::require_program("nft");

    let [node1, _node2] = two_nodes("flushed", Overlay::Auto).await;
    let closed = pod(&node1, "pod-a", vec![]).await;
    let client = pod(&node1, "pod-b", vec![]).await;
    let web = pod(&node1, "pod-c", vec![]).await;
    [&closed, &web].into_iter().for_each(|pod| serve(&pod.namespace, 8080, "web"));
    node1.network.set_services(service(&[web.ip], Protocol::Tcp, None, None)).await.unwrap();
    node1.network.set_policies(policies(Isolation { ingress: allowed(&[]), egress: None }, &[])).await.unwrap();
    node1.network.start_repairs(drop).unwrap();

    let config = node1.config.clone();
    until("the tables are saved", || config.state_dir.join("skiff.ip6.netlink").exists());
    drop(node1.network);
    sh(&node1.namespace, "nft flush ruleset");
    assert!(tcp(&client.namespace, (closed.ip, 8080)));

    let _restarted = netns::inside_file(&node1.namespace, || Network::start(config).unwrap()).unwrap();
    assert!(request(&client.namespace, (SERVICE, 80)).unwrap().starts_with("web "));
    assert!(!tcp(&client.namespace, (closed.ip, 8080)));
}

#[tokio::test]
#[ignore = "needs root and nft"]
async fn host_ports_of_a_restarted_agent_leave_the_services_alone() {
    let [node1, _node2] = two_nodes("inherit", Overlay::Auto).await;
    let localhost = std::net::IpAddr::from([127, 0, 0, 1]);
    let port = skiff_network::HostPort { host_ip: None, host_port: 81, container_port: 8080, protocol: Protocol::Tcp };
    let _exited = pod(&node1, "pod-a", vec![port]).await;
    let web = pod(&node1, "pod-b", vec![]).await;
    serve(&web.namespace, 8080, "web");

    let (key, port) = crate::service_port(&[web.ip], Protocol::Tcp, None, None);
    let mut services = skiff_network::ServiceState::default();
    services.insert(key, skiff_network::rules::ServicePort { loopback_ips: vec![localhost], ..port });
    node1.network.set_services(services).await.unwrap();

    let config = node1.config.clone();
    drop(node1.network);
    let restarted = netns::inside_file(&node1.namespace, || Network::start(config).unwrap()).unwrap();
    restarted.detach("pod-a").await.unwrap();

    for address in [SERVICE, localhost] {
        assert!(request(&node1.namespace, (address, 80)).unwrap().starts_with("web "), "{address}");
    }
}

#[tokio::test]
#[ignore = "needs root and nft"]
async fn listed_ruleset_loads_again() {
    skiff_test_support::require_program("nft");

    use skiff_network::policies::allowed::{Peers, Ports};
    let [node1, _node2] = two_nodes("reload", Overlay::Auto).await;
    let host_ports = [None, "127.0.0.1".parse().ok()].into_iter().zip(81..).map(|(host_ip, host_port)| {
        skiff_network::HostPort { host_ip, host_port, container_port: 8080, protocol: Protocol::Tcp }
    });
    let web = pod(&node1, "pod-a", host_ports.collect()).await;
    let client = pod(&node1, "pod-b", vec![]).await;
    let other = pod(&node1, "pod-c", vec![]).await;
    serve(&web.namespace, 8080, "web");
    serve(&other.namespace, 8080, "other");

    let lines = [(Peers::block("10.42.0.0/16".parse().unwrap(), &[]), Ports::numbers(Protocol::Tcp, 8000, 8080))];
    node1.network.set_policies(policies(Isolation { ingress: allowed(&lines), egress: None }, &[])).await.unwrap();
    let endpoints: Vec<_> =
        node1.network.pods().into_iter().filter(|pod| pod.uid != "pod-b").flat_map(|pod| pod.ips).collect();
    // Repeat the endpoints until they need a map.
    let endpoints = endpoints.repeat(9);

    for (node_port, sticky, backends) in [(None, None, 2), (Some(30080), None, 2), (None, Some(100), 1)] {
        node1.network.set_services(service(&endpoints, Protocol::Tcp, node_port, sticky)).await.unwrap();
        sh(&node1.namespace, r#"rules=$(nft list ruleset); printf 'flush ruleset\n%s\n' "$rules" | nft -f -"#);
        assert_eq!(crate::tally(&client.namespace, (SERVICE, 80), 40).len(), backends, "{node_port:?} {sticky:?}");
    }
}
