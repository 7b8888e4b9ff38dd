//! Packet-level tests of pods, nodes and Services. Each test builds two linked nodes, their pods and an external host
//! in network namespaces.

mod encrypted;
mod families;
mod host_ports;
mod links;
mod nodes;
mod policies;
mod relayed;
mod repairs;
mod scale;
mod sctp;

use nodes::{TestPod, of_families, open, path_of, pod, request, serve, two_nodes};
use skiff_netlink::netns;
use skiff_netlink::route::{Address, Route, Rt};
use skiff_network::rules::{Endpoint, EndpointSet, PortKey, ServicePort, ServiceState};
use skiff_network::{HostPort, Network, Overlay, PodNetworkOptions, Protocol};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

const SERVICE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 43, 0, 50));
const SERVICE6: IpAddr = IpAddr::V6(Ipv6Addr::new(0xfd43, 0, 0, 0, 0, 0, 0, 0x50));

fn service(endpoints: &[IpAddr], protocol: Protocol, node_port: Option<u16>, sticky: Option<u32>) -> ServiceState {
    let choice = EndpointSet {
        endpoints: endpoints.iter().map(|ip| Endpoint { ip: *ip, port: 8080 }).collect(),
        has_remote_endpoints: false,
    };
    let key = PortKey { namespace: "default".into(), service: "web".into(), protocol, port: 80 };
    let port = ServicePort {
        cluster_ips: vec![SERVICE, SERVICE6],
        node_port,
        sticky,
        inside: choice.clone(),
        outside: choice,
        ..ServicePort::default()
    };
    let mut state = ServiceState::default();
    state.insert(key, port);
    state
}

fn tally(namespace: &File, to: (IpAddr, u16), times: usize) -> BTreeMap<String, usize> {
    let mut seen = BTreeMap::new();
    for _ in 0..times {
        let answer = request(namespace, to).unwrap();
        *seen.entry(answer.split(' ').next().unwrap().to_owned()).or_default() += 1;
    }
    seen
}

async fn pods_and_services(test: &str, overlay: Overlay, machines: &str, pods: &str) {
    println!("{overlay:?}, machines with IPv{machines}, pods with IPv{pods}");
    let web = (if pods.starts_with('4') { SERVICE } else { SERVICE6 }, 80);
    let [one, two] = of_families(test, overlay, machines, pods).await;
    let a = pod(&one, "pod-a", vec![]).await;
    let b = pod(&one, "pod-b", vec![]).await;
    let c = pod(&two, "pod-c", vec![]).await;
    for (pod, name) in [(&a, "a"), (&b, "b"), (&c, "c")] {
        serve(&pod.namespace, 8080, name);
    }
    // Pods see each other's real addresses, within and across nodes, and nodes reach pods.
    assert_eq!(request(&a.namespace, (b.ip, 8080)).unwrap(), format!("b {}", a.ip));
    assert_eq!(request(&a.namespace, (c.ip, 8080)).unwrap(), format!("c {}", a.ip));
    assert_eq!(request(&c.namespace, (a.ip, 8080)).unwrap(), format!("a {}", c.ip));
    assert!(request(&one.namespace, (a.ip, 8080)).unwrap().starts_with("a "));
    assert!(request(&one.namespace, (c.ip, 8080)).unwrap().starts_with("c "));
    // An unassigned pod address is rejected. IPv6 TCP sees that only on its second SYN, because the first error arrives
    // before `connect` listens for it.
    let unassigned = skiff_network::Cidr::around(a.ip, if a.ip.is_ipv4() { 24 } else { 64 }).nth(200).unwrap();
    let socket = netns::inside_file(&a.namespace, || {
        TcpStream::connect_timeout(&(unassigned, 80).into(), Duration::from_secs(9))
    });
    assert!(matches!(socket.unwrap().unwrap_err().kind(), ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable));

    // Connections are refused without a Service or endpoints. With endpoints, they are balanced from both nodes' pods
    // and from the node.
    let refused = |from: &File| assert_eq!(request(from, web).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    refused(&a.namespace);
    refused(&one.namespace);
    for node in [&one, &two] {
        node.network.set_services(service(&[], Protocol::Tcp, None, None)).await.unwrap();
    }
    refused(&a.namespace);
    refused(&one.namespace);
    let all = [a.ip, b.ip, c.ip];
    for node in [&one, &two] {
        node.network.set_services(service(&all, Protocol::Tcp, Some(30080), None)).await.unwrap();
    }
    for from in [&a.namespace, &c.namespace] {
        let seen = tally(from, web, 60);
        assert_eq!(seen.len(), 3, "{seen:?}");
    }
    assert_eq!(tally(&one.namespace, web, 60).len(), 3);
    // The node port of either node reaches all pods.
    assert_eq!(tally(&two.namespace, (one.ip, 30080), 60).len(), 3);
    assert_eq!(tally(&one.namespace, (one.ip, 30080), 60).len(), 3);
    assert_eq!(tally(&a.namespace, (two.ip, 30080), 60).len(), 3);

    // Hairpin: a pod that reaches itself through its Service sees the node as the source.
    one.network.set_services(service(&[a.ip], Protocol::Tcp, Some(30080), None)).await.unwrap();
    assert_eq!(request(&a.namespace, web).unwrap(), format!("a {}", one.ip));
    assert_eq!(request(&b.namespace, web).unwrap(), format!("a {}", b.ip));
    // With session affinity, the endpoint is always the same.
    one.network.set_services(service(&all, Protocol::Tcp, None, Some(100))).await.unwrap();
    assert_eq!(tally(&a.namespace, web, 20).len(), 1);
    assert!(request(&two.namespace, (one.ip, 30080)).is_err(), "the node port is gone");
    // Connections are refused after the Service is deleted.
    one.network.set_services(ServiceState::default()).await.unwrap();
    refused(&a.namespace);

    for node in [&one, &two] {
        node.network.teardown().await.unwrap();
        netns::inside_file(&node.namespace, || {
            let mut rt = Rt::open().unwrap();
            let names: Vec<_> =
                rt.links().unwrap().into_iter().map(|link| link.name).filter(|name| name.starts_with("sk")).collect();
            assert_eq!(names, Vec::<String>::new());
            assert_eq!(rt.routes().unwrap().into_iter().filter(|route| route.protocol == 83).count(), 0);
        })
        .unwrap();
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn pods_and_services_by_routes() {
    for (machines, pods) in [("4", "4"), ("6", "6"), ("46", "64")] {
        pods_and_services("routes", Overlay::Auto, machines, pods).await;
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn pods_and_services_by_vxlan() {
    for (machines, pods) in [("4", "4"), ("6", "6"), ("4", "64"), ("6", "46")] {
        pods_and_services("vxlan", Overlay::Vxlan, machines, pods).await;
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn restart_recovers_pods_and_rules() {
    let [one, two] = two_nodes("restart", Overlay::Auto).await;
    let port = HostPort { host_ip: None, host_port: 8081, container_port: 8080, protocol: Protocol::Tcp };
    let a = pod(&one, "pod-a", vec![port.clone()]).await;
    serve(&a.namespace, 8080, "a");
    one.network.set_services(service(&[a.ip], Protocol::Tcp, None, None)).await.unwrap();
    assert_eq!(request(&two.namespace, (one.ip, 8081)).unwrap(), format!("a {}", two.ip));

    let again = netns::inside_file(&one.namespace, || Network::start(one.config.clone()).unwrap()).unwrap();
    assert_eq!(
        again.pods().into_iter().map(|pod| (pod.uid, pod.ips[0])).collect::<Vec<_>>(),
        [("pod-a".to_owned(), a.ip)]
    );
    // The first process's rules stay active, and the second replaces them without a gap.
    assert!(request(&one.namespace, (SERVICE, 80)).unwrap().starts_with("a "));
    assert_eq!(
        again
            .attach(
                "pod-a",
                &path_of(&a.namespace),
                PodNetworkOptions { host_ports: vec![port], ..PodNetworkOptions::default() }
            )
            .await
            .unwrap()[0],
        a.ip
    );
    let b = TestPod { namespace: Arc::new(netns::create().unwrap()), ip: a.ip };
    again.set_policies(open(&["pod-a", "pod-b"])).await.unwrap();
    let b_ip = again.attach("pod-b", &path_of(&b.namespace), Default::default()).await.unwrap()[0];
    assert_ne!(b_ip, a.ip);
    again.set_services(service(&[a.ip], Protocol::Tcp, None, None)).await.unwrap();
    assert_eq!(request(&b.namespace, (SERVICE, 80)).unwrap(), format!("a {b_ip}"));
    assert!(request(&two.namespace, (one.ip, 8081)).unwrap().starts_with("a "));
    again.detach("pod-a").await.unwrap();
    again.detach("pod-a").await.unwrap();
    assert!(request(&two.namespace, (one.ip, 8081)).is_err());
    assert_eq!(again.pods().len(), 1);
    again.teardown().await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn masquerades_egress_traffic() {
    let [one, two] = two_nodes("masquerade", Overlay::Auto).await;
    let a = pod(&one, "pod-a", vec![]).await;
    // An external host behind node two, with no route to pods.
    let outside = IpAddr::from([203, 0, 113, 7]);
    netns::inside_file(&two.namespace, || {
        let mut rt = Rt::open().unwrap();
        let lo = rt.link("lo").unwrap().unwrap().index;
        rt.add_address(Address { index: lo, ip: outside, prefix: 32, scope: 0 }).unwrap();
    })
    .unwrap();
    netns::inside_file(&one.namespace, || {
        let mut rt = Rt::open().unwrap();
        let up = rt.link("up0").unwrap().unwrap().index;
        rt.add_route(&Route { via: Some(two.ip), ..Route::direct(skiff_network::Cidr::around(outside, 32), up, 4) })
            .unwrap();
    })
    .unwrap();
    serve(&two.namespace, 9000, "outside");
    assert_eq!(request(&a.namespace, (outside, 9000)).unwrap(), format!("outside {}", one.ip));
    for node in [&one, &two] {
        node.network.teardown().await.unwrap();
    }
}

/// Connects from a chosen source port, to simulate port reuse.
fn request_from(namespace: &File, port: u16, to: (IpAddr, u16)) -> std::io::Result<String> {
    use nix::sys::socket::*;
    netns::inside_file(namespace, || {
        let socket = socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
        setsockopt(&socket, sockopt::ReuseAddr, &true)?;
        setsockopt(&socket, sockopt::SendTimeout, &nix::sys::time::TimeVal::new(2, 0))?;
        // Closed by a reset, so that the port is free at once.
        setsockopt(&socket, sockopt::Linger, &nix::libc::linger { l_onoff: 1, l_linger: 0 })?;
        bind(socket.as_raw_fd(), &SockaddrIn::new(0, 0, 0, 0, port))?;
        connect(socket.as_raw_fd(), &SockaddrStorage::from(SocketAddr::from(to)))?;
        let mut text = String::new();
        TcpStream::from(socket).read_to_string(&mut text)?;
        Ok(text)
    })
    .unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs root"]
async fn source_port_is_reusable_after_dead_endpoint() {
    let [one, two] = two_nodes("reuse", Overlay::Auto).await;
    let (a, b) = (pod(&one, "pod-a", vec![]).await, pod(&one, "pod-b", vec![]).await);
    serve(&b.namespace, 8080, "b");
    let unassigned = IpAddr::from([10, 42, 2, 99]);
    one.network.set_services(service(&[unassigned], Protocol::Tcp, None, None)).await.unwrap();
    request_from(&a.namespace, 40_000, (SERVICE, 80)).unwrap_err();
    one.network.set_services(service(&[b.ip], Protocol::Tcp, None, None)).await.unwrap();
    one.network.settle().await.unwrap();
    let answer = request_from(&a.namespace, 40_000, (SERVICE, 80)).unwrap();
    assert!(answer.starts_with("b "), "{answer}");
    for node in [&one, &two] {
        node.network.teardown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs root"]
async fn pod_deletion_resets_connections_and_frees_ports() {
    let [one, two] = two_nodes("departed", Overlay::Auto).await;
    let (client, heir) = (pod(&one, "pod-a", vec![]).await, pod(&one, "pod-b", vec![]).await);
    serve(&heir.namespace, 8080, "heir");
    for node in [&one, &two] {
        let leaving = pod(node, "pod-c", vec![]).await;
        serve(&leaving.namespace, 8080, "leaving");
        one.network.set_services(service(&[leaving.ip], Protocol::Tcp, None, None)).await.unwrap();
        let mut late = netns::inside_file(&client.namespace, || TcpStream::connect((SERVICE, 80))).unwrap().unwrap();
        late.read_to_end(&mut Vec::new()).unwrap();
        let port = late.local_addr().unwrap().port();
        one.network.set_services(service(&[heir.ip], Protocol::Tcp, None, None)).await.unwrap();
        one.network.settle().await.unwrap();
        node.network.detach("pod-c").await.unwrap();
        drop(late);
        let is_closed = || nodes::sh(&client.namespace, "ss -Htn state last-ack").is_empty();
        nodes::until("the client's FIN is acknowledged", is_closed);
        let answer = request_from(&client.namespace, port, (SERVICE, 80)).unwrap();
        assert!(answer.starts_with("heir "), "{answer}");
    }
    for node in [&one, &two] {
        node.network.teardown().await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn udp_follows_endpoints_and_dns_stays_local() {
    let [one, two] = two_nodes("udp", Overlay::Auto).await;
    let (a, b, c) =
        (pod(&one, "pod-a", vec![]).await, pod(&one, "pod-b", vec![]).await, pod(&one, "pod-c", vec![]).await);
    let echo = |namespace: &File, at: (IpAddr, u16), name: &'static str| {
        let socket = netns::inside_file(namespace, || UdpSocket::bind(at).unwrap()).unwrap();
        std::thread::spawn(move || {
            let mut buffer = [0; 64];
            while let Ok((_, from)) = socket.recv_from(&mut buffer) {
                let _ = socket.send_to(name.as_bytes(), from);
            }
        });
    };
    echo(&b.namespace, (b.ip, 8080), "b");
    echo(&c.namespace, (c.ip, 8080), "c");
    let client = netns::inside_file(&a.namespace, || UdpSocket::bind("0.0.0.0:0").unwrap()).unwrap();
    client.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let say = |to: (IpAddr, u16)| {
        let mut buffer = [0; 64];
        client.send_to(b"x", SocketAddr::from(to)).unwrap();
        let (length, from) = client.recv_from(&mut buffer).unwrap();
        assert_eq!(from, SocketAddr::from(to), "the reply comes from the request's destination");
        String::from_utf8_lossy(&buffer[..length]).into_owned()
    };
    one.network.set_services(service(&[b.ip], Protocol::Udp, None, None)).await.unwrap();
    assert_eq!(say((SERVICE, 80)), "b");
    one.network.set_services(service(&[c.ip], Protocol::Udp, None, None)).await.unwrap();
    assert_eq!(say((SERVICE, 80)), "c", "the flow to the old endpoint is forgotten");
    let dns = IpAddr::from([10, 43, 0, 10]);
    echo(&one.namespace, (dns, 53), "dns");
    assert_eq!(say((dns, 53)), "dns");
    // This also applies when the address belongs to a Service (kube-dns) without endpoints.
    let mut named = service(&[c.ip], Protocol::Udp, None, None);
    let key =
        PortKey { namespace: "kube-system".into(), service: "kube-dns".into(), protocol: Protocol::Udp, port: 53 };
    named.insert(key, ServicePort { cluster_ips: vec![dns], ..Default::default() });
    one.network.set_services(named).await.unwrap();
    assert_eq!((say((dns, 53)), say((SERVICE, 80))), ("dns".to_owned(), "c".to_owned()));
    for node in [&one, &two] {
        node.network.teardown().await.unwrap();
    }
}
