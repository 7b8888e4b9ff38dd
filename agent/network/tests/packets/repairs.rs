//! The repair loop with each overlay, in both address families.

use std::net::IpAddr;
use std::sync::mpsc;
use std::time::Duration;

use skiff_network::{Overlay, Protocol};

use crate::nodes::{ask, pod, serve, sh, two_nodes, until};
use crate::{SERVICE, SERVICE6, service};

async fn survives(overlay: Overlay, damages: &[(&str, &str)]) {
    let [one, two] = two_nodes(&format!("repairs-{overlay:?}"), overlay).await;
    let (client, web) = (pod(&one, "client", vec![]).await, pod(&two, "web", vec![]).await);
    serve(&web.namespace, 8080, "web");
    let endpoints: Vec<IpAddr> = two.network.pods().remove(0).ips;
    one.network.set_services(service(&endpoints, Protocol::Tcp, None, None)).await.unwrap();
    let (log, repairs) = mpsc::channel();
    one.network.start_repairs(move |message| drop(log.send(message))).unwrap();
    for (damage, expected) in damages {
        sh(&one.namespace, damage);
        while !repairs.recv_timeout(Duration::from_secs(30)).expect(damage).contains(expected) {}
        for (from, to) in
            [&*client.namespace, &one.namespace].into_iter().flat_map(|from| [(from, SERVICE), (from, SERVICE6)])
        {
            until(&format!("{to} responds after {damage}"), || ask(from, (to, 80)).is_ok());
        }
    }
    // Every comparison that this notification causes must find the kernel in order.
    while repairs.recv_timeout(Duration::from_secs(1)).is_ok() {}
    sh(&one.namespace, "ip link set lo alias changed");
    assert_eq!(repairs.recv_timeout(Duration::from_secs(1)).ok(), None);
}

#[tokio::test]
#[ignore = "needs root and nft"]
async fn vxlan_is_repaired() {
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
    let damages = [
        ("nft flush chain ip skiff-encrypted out", "table ip skiff-encrypted"),
        ("ip link delete skiff.wg", "device skiff.wg"),
    ];
    survives(Overlay::Wireguard, &damages).await;
}
