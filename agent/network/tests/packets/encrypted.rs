//! Tests of the WireGuard overlay by packet capture and against wireguard-go, and of path MTU black holes.

use crate::nodes::{Node, of_families, pair, peer, pod, request, serve, sh, two_nodes, until};
use crate::{SERVICE, SERVICE6, service};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, setsockopt, socket, sockopt};
use skiff_netlink::netns;
use skiff_network::encrypted::UDP_PORT;
use skiff_network::{Network, Overlay, Peer, Protocol};
use std::fs::File;
use std::net::{IpAddr, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const SECRET: &str = "attack-at-dawn";

/// Captures all packets on a namespace's devices.
struct Tap(UdpSocket);

impl Tap {
    fn on(namespace: &File) -> Tap {
        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        let open = || socket(AddressFamily::Packet, SockType::Raw, flags, SockProtocol::EthAll).unwrap();
        let tap = netns::inside_file(namespace, open).unwrap();
        setsockopt(&tap, sockopt::RcvBufForce, &(8 << 20)).unwrap();
        Tap(tap.into())
    }

    /// Whether a frame from or to this MAC address contained the secret since the last call.
    fn saw_secret(&self, mac: [u8; 6]) -> bool {
        let (mut frame, mut saw_secret) = ([0; 2000], false);
        while let Ok(length) = self.0.recv(&mut frame) {
            saw_secret |= frame[..12].chunks(6).any(|end| end == mac)
                && String::from_utf8_lossy(&frame[..length]).contains(SECRET);
        }
        saw_secret
    }
}

fn udp(namespace: &File, at: &str) -> UdpSocket {
    let socket = netns::inside_file(namespace, || UdpSocket::bind(at).unwrap()).unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    socket
}

fn wait_for_response(from: &File, to: (IpAddr, u16)) {
    until(&format!("{to:?} responds"), || request(from, to).is_ok_and(|response| response.starts_with(SECRET)));
}

#[tokio::test]
#[ignore = "needs root and nft"]
async fn never_sends_plaintext_between_nodes() {
    skiff_test_support::require_program("nft");

    let [one, two] = two_nodes("sealed", Overlay::Wireguard).await;
    sh(&one.namespace, "ip route add default via 172.31.9.2; ip route add default via fd31::2");
    let uplink = || skiff_netlink::route::Rt::open().unwrap().link("up0").unwrap().unwrap().mac.unwrap();
    let (tap, wire) = (Tap::on(&one.namespace), netns::inside_file(&one.namespace, uplink).unwrap());
    let (client, web) = (pod(&one, "client", vec![]).await, pod(&two, "web", vec![]).await);
    let ips = two.network.pods().remove(0).ips;
    [&client, &web].iter().for_each(|pod| serve(&pod.namespace, 8080, SECRET));
    one.network.set_services(service(&ips, Protocol::Tcp, None, None)).await.unwrap();
    for to in [(ips[0], 8080), (ips[1], 8080), (SERVICE, 80), (SERVICE6, 80)] {
        wait_for_response(&client.namespace, to);
        wait_for_response(&one.namespace, to);
    }
    let mouth = udp(&client.namespace, "[::]:0");
    let shout = || ips.iter().for_each(|ip| drop(mouth.send_to(SECRET.as_bytes(), (*ip, 9))));
    // Cases: a peer without a key, an unknown peer, and no agent.
    for peers in [vec![Peer { key: None, ..peer("46", "46", 2) }], vec![]] {
        one.network.set_nodes(peers).await.unwrap();
        shout();
    }
    let Node { network, namespace, .. } = one;
    drop(network);
    let mut again = None;
    for _ in 0..600 {
        shout();
        again = netns::inside_file(&namespace, || Network::start(one.config.clone()).ok()).unwrap();
        if again.is_some() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let again = again.expect("the device is let go of");
    again.set_key(&pair(1)).await.unwrap();
    again.set_nodes(vec![peer("46", "46", 2)]).await.unwrap();
    wait_for_response(&web.namespace, (client.ip, 8080));
    assert!(!tap.saw_secret(wire));

    // The other node is compromised. It spoofs a third node's pod, then bypasses the tunnel.
    sh(&two.namespace, "nft flush ruleset; ip address add 10.42.3.3 dev lo");
    let (ear, honest) = (udp(&client.namespace, "[::]:9"), udp(&web.namespace, "[::]:0"));
    udp(&two.namespace, "10.42.3.3:0").send_to(SECRET.as_bytes(), (client.ip, 9)).unwrap();
    sh(&two.namespace, &format!("ip route add {} via 172.31.9.1", client.ip));
    honest.send_to(SECRET.as_bytes(), (client.ip, 9)).unwrap();
    until("the tap captures plaintext traffic", || tap.saw_secret(wire));
    sh(&two.namespace, &format!("ip route del {}", client.ip));
    for (kind, length) in [(0, 0), (1, 148), (2, 92), (3, 64), (4, 32), (4, 60_000)] {
        let noise: Vec<u8> = [kind, 0, 0, 0, 1, 1, 0, 0].into_iter().cycle().take(length).collect();
        udp(&two.namespace, "0.0.0.0:0").send_to(&noise, ("172.31.9.1", UDP_PORT)).unwrap();
    }
    until("a legitimate packet arrives", || honest.send_to(b"!", (client.ip, 9)).is_ok() && ear.peek(&mut [0]).is_ok());
    assert_eq!(ear.recv(&mut [0; 100]).unwrap(), 1, "and it is the first");
}

#[tokio::test]
#[ignore = "needs root and nft"]
async fn blocks_service_access_from_underlay_after_flush() {
    skiff_test_support::require_program("nft");

    let [one, two] = two_nodes("underlay", Overlay::Wireguard).await;
    let web = pod(&one, "web", vec![]).await;
    serve(&web.namespace, 8080, SECRET);
    sh(&one.namespace, "nft flush ruleset");
    one.network.set_services(service(&[web.ip], Protocol::Tcp, Some(30080), None)).await.unwrap();
    sh(&two.namespace, &format!("nft flush ruleset; ip route add {SERVICE} via 172.31.9.1"));
    wait_for_response(&two.namespace, (one.ip, 30080));
    assert!(!crate::policies::tcp(&two.namespace, (SERVICE, 80)));
}

struct Foreign(Child, String);

impl Drop for Foreign {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait(), std::fs::remove_file(&self.1));
    }
}

#[tokio::test]
#[ignore = "needs root, wireguard-go and wireguard-tools"]
async fn interoperates_with_wireguard_go() {
    skiff_test_support::require_program("wireguard-go");
    skiff_test_support::require_program("wg");

    let [one, two] = of_families("foreign", Overlay::Wireguard, "6", "4").await;
    two.network.teardown().await.unwrap();
    let device = format!("go{}", std::process::id());
    let start =
        || Command::new("wireguard-go").args(["-f", &device]).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    let go =
        Foreign(netns::inside_file(&two.namespace, start).unwrap().unwrap(), format!("/run/wireguard/{device}.sock"));
    until("wireguard-go listens", || std::os::unix::net::UnixStream::connect(&go.1).is_ok());
    until("the port is free", || {
        netns::inside_file(&two.namespace, || UdpSocket::bind(("::", UDP_PORT)).is_ok()).unwrap()
    });
    let web = pod(&one, "web", vec![]).await;
    [&*web.namespace, &two.namespace].iter().for_each(|namespace| serve(namespace, 80, SECRET));
    sh(&two.namespace, &format!("ip link set {device} up; ip address add 10.42.2.2/16 dev {device}"));
    // After each key rotation, the other side initiates.
    for (n, from, to) in [(3, &two.namespace, web.ip), (4, &*web.namespace, IpAddr::from([10, 42, 2, 2]))] {
        one.network.set_key(&pair(n)).await.unwrap();
        let [private, ours] =
            [pair(2).private(), peer("6", "4", n).key.unwrap()].map(|key| BASE64_STANDARD.encode(key));
        let peer = format!("peer {ours} endpoint [fd31::1]:{UDP_PORT} allowed-ips 10.42.1.0/24");
        sh(
            &two.namespace,
            &format!("echo {private} | wg set {device} private-key /dev/stdin listen-port {UDP_PORT} {peer}"),
        );
        wait_for_response(from, (to, 80));
    }
}

async fn black_hole(overlay: Overlay, mtu: u32) {
    let [one, two] = two_nodes(&format!("hole-{mtu}"), overlay).await;
    let (client, web) = (pod(&one, "client", vec![]).await, pod(&two, "web", vec![]).await);
    let (mouth, ear) = (udp(&client.namespace, "[::]:0"), udp(&web.namespace, "[::]:9"));
    let passes = |ip: &IpAddr| mouth.send_to(&[0; 1390], (*ip, 9)).is_ok() && ear.recv(&mut [0]).is_ok();
    let routes_say = async |words: &str, count: usize| {
        let mut seen = String::new();
        for _ in 0..10 {
            let found = one.network.probe_node("n2".into()).await.unwrap();
            seen = sh(&one.namespace, "ip route; ip -6 route");
            if seen.matches(words).count() == count && found.iter().all(|way| way.fault.is_none()) {
                return;
            }
        }
        panic!("{overlay:?}: expected {count} occurrences of {words}: {seen}");
    };
    sh(
        &two.namespace,
        "nft 'table inet hole { chain c { type filter hook prerouting priority -500; iifname up0 meta length > 1400 drop; }; }'",
    );
    let ips = two.network.pods().remove(0).ips;
    assert!(!ips.iter().any(passes));
    routes_say(&format!("mtu {mtu}"), 2).await;
    ips.iter().for_each(|ip| until("a large datagram passes", || passes(ip)));
    sh(&two.namespace, "nft delete table inet hole");
    routes_say("mtu", 0).await;
}

#[tokio::test]
#[ignore = "needs root and nft"]
async fn detects_mtu_black_hole_and_notifies_pods() {
    skiff_test_support::require_program("nft");

    tokio::join!(black_hole(Overlay::Auto, 1400), black_hole(Overlay::Vxlan, 1350));
}
