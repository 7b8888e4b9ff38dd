//! NetworkPolicy enforcement tests, observed from inside pods.

use crate::nodes::{TestPod, open, path_of, pod, request, serve, two_nodes};
use crate::{SERVICE, service};
use skiff_netlink::netns;
use skiff_netlink::route::{Address, Rt};
use skiff_network::policies::allowed::{AllowList, AllowRule, Peers, Ports, joined};
use skiff_network::policies::state::{Isolation, Member, Policies};
use skiff_network::{Network, Overlay, Protocol};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

/// Allowed traffic gets a response within a few milliseconds; dropped traffic gets none.
const DROP_TIMEOUT: Duration = Duration::from_millis(300);

pub fn tcp(from: &File, to: (IpAddr, u16)) -> bool {
    netns::inside_file(from, || TcpStream::connect_timeout(&SocketAddr::from(to), DROP_TIMEOUT).is_ok()).unwrap()
}

/// Each call has a source port of its own. The kernel may choose a port twice, and the datagram would then pass as part
/// of a flow that earlier rules allowed.
fn udp(from: &File, to: (IpAddr, u16)) -> bool {
    static NEXT_PORT: AtomicU16 = AtomicU16::new(20_000);
    let port = NEXT_PORT.fetch_add(1, Ordering::Relaxed);

    netns::inside_file(from, || {
        let socket = UdpSocket::bind(("0.0.0.0", port)).unwrap();
        socket.set_read_timeout(Some(DROP_TIMEOUT)).unwrap();
        // A stall can use up the first timeout before the echo thread runs.
        socket.send_to(b"x", to).is_ok() && (0..2).any(|_| socket.recv_from(&mut [0; 8]).is_ok())
    })
    .unwrap()
}

fn echo(namespace: &File, port: u16) {
    let socket = netns::inside_file(namespace, || UdpSocket::bind(("0.0.0.0", port)).unwrap()).unwrap();
    std::thread::spawn(move || {
        let mut buffer = [0; 8];
        while let Ok((length, from)) = socket.recv_from(&mut buffer) {
            let _ = socket.send_to(&buffer[..length], from);
        }
    });
}

pub fn allowed(lines: &[(Peers, Ports)]) -> Option<Arc<AllowList>> {
    AllowList::union(lines.iter().cloned().map(|(peers, ports)| AllowRule { peers, ports })).map(Arc::new)
}

pub fn group() -> Peers {
    Peers::Group("g".into())
}

/// Only `a` is isolated, with these rules. The group `g` has these members.
pub fn policies(isolation: Isolation, members: &[&str]) -> Policies {
    let mut policies = open(&["pod-a", "pod-b", "pod-c"]);
    policies.set_pod("pod-a", Some(isolation));
    let members: BTreeSet<Member> = members.iter().map(|text| text.parse().unwrap()).collect();
    policies.change_group("g", &BTreeSet::new(), &members);
    policies
}

#[tokio::test]
#[ignore = "needs root"]
async fn enforces_ingress_rules() {
    let [node1, node2] = two_nodes("ingress", Overlay::Auto).await;
    let a = pod(&node1, "pod-a", vec![]).await;
    let b = pod(&node1, "pod-b", vec![]).await;
    let c = pod(&node2, "pod-c", vec![]).await;
    for port in [80, 8080] {
        serve(&a.namespace, port, "a");
        echo(&a.namespace, port);
    }
    serve(&b.namespace, 8080, "b");
    node1.network.set_services(service(&[a.ip], Protocol::Tcp, Some(30080), None)).await.unwrap();

    let set_rules = async |lines: &[(Peers, Ports)], members: &[&str]| {
        let isolation = Isolation { ingress: allowed(lines), egress: None };
        node1.network.set_policies(policies(isolation, members)).await.unwrap();
    };
    // From b and from c, on ports 80 and 8080, TCP and UDP.
    let reachable = |pod: &TestPod| {
        let ports = [80, 8080].map(|port| [tcp(&pod.namespace, (a.ip, port)), udp(&pod.namespace, (a.ip, port))]);
        ports.concat().iter().map(|passes| if *passes { 'y' } else { '-' }).collect::<String>()
    };
    let check = |what: &str, from_b: &str, from_c: &str| {
        assert_eq!((reachable(&b).as_str(), reachable(&c).as_str()), (from_b, from_c), "{what}")
    };

    check("nothing holds", "yyyy", "yyyy");

    set_rules(&[], &[]).await;
    check("nothing is allowed", "----", "----");
    // Still allowed: its node, itself through its Service, and replies to its own connections.
    assert!(tcp(&node1.namespace, (a.ip, 80)) && udp(&node1.namespace, (a.ip, 80)));
    assert_eq!(request(&a.namespace, (SERVICE, 80)).unwrap(), format!("a {}", node1.ip));
    assert_eq!(request(&a.namespace, (b.ip, 8080)).unwrap(), format!("b {}", a.ip));
    assert!(!tcp(&b.namespace, (SERVICE, 80)) && !tcp(&node2.namespace, (node1.ip, 30080)));

    let b_ip = b.ip.to_string();
    let c_ip = c.ip.to_string();
    set_rules(&[(group(), Ports::All)], &[&b_ip]).await;
    check("b is a peer", "yyyy", "----");
    assert!(tcp(&b.namespace, (SERVICE, 80)), "rules are for the pod behind the service");
    set_rules(&[(group(), Ports::All)], &[&b_ip, &c_ip]).await;
    check("so is c", "yyyy", "yyyy");
    set_rules(&[(group(), Ports::All)], &[&c_ip]).await;
    check("b is no longer a peer", "----", "yyyy");

    let high = Ports::numbers(Protocol::Tcp, 8000, 9000);
    set_rules(&[(group(), high.clone()), (Peers::Any, Ports::numbers(Protocol::Udp, 80, 80))], &[&c_ip]).await;
    check("ports of a protocol", "-y--", "-yy-");
    let two_ports = Ports::Numbers(Protocol::Tcp, vec![(80, 80), (8080, 8080)]);
    let block = Peers::block("10.42.0.0/16".parse().unwrap(), &[format!("{c_ip}/32").parse().unwrap()]);
    set_rules(&[(block, two_ports)], &[]).await;
    check("a block but for c", "y-y-", "----");
    set_rules(&[(Peers::block("0.0.0.0/0".parse().unwrap(), &["10.42.2.0/24".parse().unwrap()]), Ports::All)], &[])
        .await;
    check("everything but the pods of node two", "yyyy", "----");
    node1.network.set_policies(open(&["pod-a", "pod-b"])).await.unwrap();
    check("nothing holds again", "yyyy", "yyyy");

    for node in [&node1, &node2] {
        node.network.teardown().await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn enforces_egress_rules() {
    let [node1, node2] = two_nodes("egress", Overlay::Auto).await;
    let a = pod(&node1, "pod-a", vec![]).await;
    let b = pod(&node1, "pod-b", vec![]).await;
    let c = pod(&node2, "pod-c", vec![]).await;
    for (pod, name) in [(&a, "a"), (&b, "b"), (&c, "c")] {
        serve(&pod.namespace, 80, name);
        serve(&pod.namespace, 8080, name);
    }
    serve(&node1.namespace, 9000, "node");
    serve(&node2.namespace, 9000, "node");
    node1.network.set_services(service(&[c.ip], Protocol::Tcp, None, None)).await.unwrap();

    // Established connections continue.
    let listener = netns::inside_file(&c.namespace, || TcpListener::bind((c.ip, 7000)).unwrap()).unwrap();
    let mut established = netns::inside_file(&a.namespace, || TcpStream::connect((c.ip, 7000)).unwrap()).unwrap();

    let set_rules = async |lines: &[(Peers, Ports)], members: &[&str]| {
        let isolation = Isolation { ingress: None, egress: allowed(lines) };
        node1.network.set_policies(policies(isolation, members)).await.unwrap();
    };
    let reachable = || {
        let to = [(b.ip, 80), (b.ip, 8080), (c.ip, 80), (c.ip, 8080)];
        to.iter().map(|to| if tcp(&a.namespace, *to) { 'y' } else { '-' }).collect::<String>()
    };

    set_rules(&[], &[]).await;
    assert_eq!(reachable(), "----");
    assert!(tcp(&a.namespace, (node1.ip, 9000)) && !tcp(&a.namespace, (node2.ip, 9000)), "its own node, no other");
    assert!(!tcp(&a.namespace, (SERVICE, 80)));
    assert!(tcp(&b.namespace, (a.ip, 80)) && tcp(&c.namespace, (a.ip, 80)), "replies to allowed connections pass");

    let mut accepted = listener.accept().unwrap().0;
    established.write_all(b"still").unwrap();
    let mut received = [0; 5];
    accepted.read_exact(&mut received).unwrap();
    assert_eq!(&received, b"still");

    let b_ip = b.ip.to_string();
    let c_ip = c.ip.to_string();
    set_rules(&[(group(), Ports::All)], &[&c_ip]).await;
    assert_eq!(reachable(), "--yy");
    assert!(tcp(&a.namespace, (SERVICE, 80)), "it may reach the pod behind the service");

    // The port name maps to a different number in each pod.
    let named = Ports::Named(Protocol::Tcp, "g".into());
    set_rules(&[(Peers::Any, named.clone())], &[&format!("{b_ip}:80"), &format!("{c_ip}:8080")]).await;
    assert_eq!(reachable(), "y--y");
    let block = Peers::block("10.42.2.0/24".parse().unwrap(), &[]);
    set_rules(&[(block, named)], &[&format!("{b_ip}:80"), &format!("{c_ip}:8080")]).await;
    assert_eq!(reachable(), "---y");

    for node in [&node1, &node2] {
        node.network.teardown().await.unwrap();
    }
}

/// Policies match peers by address, so spoofing must be impossible.
#[tokio::test]
#[ignore = "needs root"]
async fn pod_cannot_spoof_source_address() {
    let [node1, node2] = two_nodes("spoofed", Overlay::Auto).await;
    let a = pod(&node1, "pod-a", vec![]).await;
    let b = pod(&node1, "pod-b", vec![]).await;
    let c = pod(&node2, "pod-c", vec![]).await;

    let listen = |pod: &TestPod| {
        let socket = netns::inside_file(&pod.namespace, || UdpSocket::bind((pod.ip, 80)).unwrap()).unwrap();
        socket.set_read_timeout(Some(DROP_TIMEOUT)).unwrap();
        socket
    };
    let c_socket = listen(&c);
    let send = |source: IpAddr, to: &TestPod| {
        netns::inside_file(&b.namespace, || UdpSocket::bind((source, 0)).unwrap().send_to(b"x", (to.ip, 80)).unwrap())
            .unwrap();
    };
    let has_received = |socket: &UdpSocket| socket.recv_from(&mut [0; 8]).is_ok();

    netns::inside_file(&b.namespace, || {
        let mut rt = Rt::open().unwrap();
        let index = rt.link("eth0").unwrap().unwrap().index;
        rt.add_address(Address { index, ip: a.ip, prefix: 32, scope: 0 }).unwrap();
    })
    .unwrap();

    send(a.ip, &c);
    assert!(!has_received(&c_socket), "by another's address");
    send(b.ip, &c);
    assert!(has_received(&c_socket), "by its own");

    for node in [&node1, &node2] {
        node.network.teardown().await.unwrap();
    }
}

/// Nothing passes before a pod's isolation is known, and a restarted agent adopts the existing rules.
#[tokio::test]
#[ignore = "needs root"]
async fn denies_traffic_until_policies_are_known() {
    let [node1, node2] = two_nodes("closed", Overlay::Auto).await;
    let a = pod(&node1, "pod-a", vec![]).await;
    let b = pod(&node1, "pod-b", vec![]).await;
    serve(&a.namespace, 80, "a");
    serve(&b.namespace, 80, "b");

    let closed = Isolation { ingress: allowed(&[]), egress: None };
    node1.network.set_policies(policies(closed.clone(), &[])).await.unwrap();
    assert!(!tcp(&b.namespace, (a.ip, 80)));

    let restarted = netns::inside_file(&node1.namespace, || Network::start(node1.config.clone()).unwrap()).unwrap();
    assert!(!tcp(&b.namespace, (a.ip, 80)) && tcp(&a.namespace, (b.ip, 80)), "the existing policy stays in effect");

    let namespace = Arc::new(netns::create().unwrap());
    let ip = restarted.attach("pod-c", &path_of(&namespace), Default::default()).await.unwrap()[0];
    serve(&namespace, 80, "c");
    let reachable = || (tcp(&namespace, (b.ip, 80)), tcp(&b.namespace, (ip, 80)), tcp(&node1.namespace, (ip, 80)));
    assert_eq!(reachable(), (false, false, false));

    let mut known = policies(closed, &[]);
    known.set_pod("pod-c", None);
    restarted.set_policies(known.clone()).await.unwrap();
    assert_eq!(reachable(), (false, false, false), "the others are known, this one is not");
    assert!(!tcp(&b.namespace, (a.ip, 80)) && tcp(&a.namespace, (b.ip, 80)));

    known.set_pod("pod-c", Some(Isolation { ingress: None, egress: allowed(&[]) }));
    restarted.set_policies(known.clone()).await.unwrap();
    assert_eq!(reachable(), (false, true, true));

    // The pod's object is deleted while it still runs.
    known.set_pod("pod-c", None);
    restarted.set_policies(known).await.unwrap();
    assert_eq!(reachable(), (false, false, true));

    restarted.teardown().await.unwrap();
    node2.network.teardown().await.unwrap();
}

/// An unrealistically large policy is loaded and enforced.
#[tokio::test]
#[ignore = "needs root"]
async fn a_thousand_rules_and_many_peers() {
    let [node1, node2] = two_nodes("many", Overlay::Auto).await;
    let a = pod(&node1, "pod-a", vec![]).await;
    let b = pod(&node1, "pod-b", vec![]).await;
    serve(&a.namespace, 80, "a");

    let ports = |n: u16| Ports::numbers(Protocol::Tcp, 1000 + n, 1000 + n);
    let mut lines: Vec<_> = (0..1000).map(|n| (Peers::Group(format!("g{n}")), ports(n))).collect();
    lines.extend(
        (0..1000)
            .map(|n| (Peers::block(format!("192.{}.{}.0/24", n / 250, n % 250).parse().unwrap(), &[]), ports(n % 2))),
    );
    lines.push((group(), Ports::numbers(Protocol::Tcp, 80, 80)));
    let isolation = Isolation { ingress: allowed(&lines), egress: None };
    let mut many = policies(isolation, &[&b.ip.to_string()]);
    let peers = (0..50_000).map(|n| Member { ip: IpAddr::V4((0x0a32_0000_u32 + n).into()), port: 0 });
    many.change_group("g", &BTreeSet::new(), &peers.collect());

    node1.network.set_policies(many.clone()).await.unwrap();
    assert!(tcp(&b.namespace, (a.ip, 80)));

    many.change_group("g", &[Member { ip: b.ip, port: 0 }].into(), &BTreeSet::new());
    node1.network.set_policies(many).await.unwrap();
    assert!(!tcp(&b.namespace, (a.ip, 80)));

    for node in [&node1, &node2] {
        node.network.teardown().await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn thousands_of_blocks_and_ports_are_two_sets() {
    let [node1, _node2] = two_nodes("product", Overlay::Auto).await;
    let a = pod(&node1, "pod-a", vec![]).await;
    let b = pod(&node1, "pod-b", vec![]).await;
    [2000, 2001].into_iter().for_each(|port| serve(&a.namespace, port, "a"));

    let sources = (0..20_000).map(|n| IpAddr::V4((0xc612_0000_u32 + 2 * n).into())).chain([b.ip]);
    let peers = Peers::joined(sources.map(|ip| Peers::block(skiff_network::Cidr::host(ip), &[])));
    let ports = joined((1..=5000).map(|n| Ports::numbers(Protocol::Tcp, 2 * n, 2 * n)).collect());
    let lines: Vec<_> = peers.into_iter().zip(ports).collect();

    node1.network.set_policies(policies(Isolation { ingress: allowed(&lines), egress: None }, &[])).await.unwrap();
    assert_eq!([2000, 2001].map(|port| tcp(&b.namespace, (a.ip, port))), [true, false]);
}
