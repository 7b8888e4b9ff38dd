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
    let (key, port) = service_port(endpoints, protocol, node_port, sticky);
    let mut state = ServiceState::default();
    state.insert(key, port);
    state
}

fn service_port(
    endpoints: &[IpAddr],
    protocol: Protocol,
    node_port: Option<u16>,
    sticky: Option<u32>,
) -> (PortKey, ServicePort) {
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
    (key, port)
}

fn tally(namespace: &File, to: (IpAddr, u16), times: usize) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for _ in 0..times {
        let response = request(namespace, to).unwrap();
        *counts.entry(response.split(' ').next().unwrap().to_owned()).or_default() += 1;
    }
    counts
}

async fn pods_and_services(test: &str, overlay: Overlay, machines: &str, pods: &str) {
    println!("{overlay:?}, machines with IPv{machines}, pods with IPv{pods}");
    let web = (if pods.starts_with('4') { SERVICE } else { SERVICE6 }, 80);
    let [node1, node2] = of_families(test, overlay, machines, pods).await;
    let a = pod(&node1, "pod-a", vec![]).await;
    let b = pod(&node1, "pod-b", vec![]).await;
    let c = pod(&node2, "pod-c", vec![]).await;
    for (pod, name) in [(&a, "a"), (&b, "b"), (&c, "c")] {
        serve(&pod.namespace, 8080, name);
    }

    // Pods see each other's real addresses, within and across nodes, and nodes reach pods.
    assert_eq!(request(&a.namespace, (b.ip, 8080)).unwrap(), format!("b {}", a.ip));
    assert_eq!(request(&a.namespace, (c.ip, 8080)).unwrap(), format!("c {}", a.ip));
    assert_eq!(request(&c.namespace, (a.ip, 8080)).unwrap(), format!("a {}", c.ip));
    assert!(request(&node1.namespace, (a.ip, 8080)).unwrap().starts_with("a "));
    assert!(request(&node1.namespace, (c.ip, 8080)).unwrap().starts_with("c "));

    // An unassigned pod address is rejected. IPv6 TCP sees that only on its second SYN, because the first error arrives
    // before `connect` listens for it.
    let unassigned = skiff_network::Cidr::around(a.ip, if a.ip.is_ipv4() { 24 } else { 64 }).nth(200).unwrap();
    let socket = netns::inside_file(&a.namespace, || {
        TcpStream::connect_timeout(&(unassigned, 80).into(), Duration::from_secs(9))
    });
    assert!(matches!(socket.unwrap().unwrap_err().kind(), ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable));

    // Connections are refused without a Service or endpoints. With endpoints, they are balanced from both nodes' pods
    // and from the node.
    let assert_refused = |from: &File| assert_eq!(request(from, web).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    assert_refused(&a.namespace);
    assert_refused(&node1.namespace);

    for node in [&node1, &node2] {
        node.network.set_services(service(&[], Protocol::Tcp, None, None)).await.unwrap();
    }
    assert_refused(&a.namespace);
    assert_refused(&node1.namespace);

    let all = [a.ip, b.ip, c.ip];
    for node in [&node1, &node2] {
        node.network.set_services(service(&all, Protocol::Tcp, Some(30080), None)).await.unwrap();
    }
    for from in [&a.namespace, &c.namespace] {
        let seen = tally(from, web, 60);
        assert_eq!(seen.len(), 3, "{seen:?}");
    }
    assert_eq!(tally(&node1.namespace, web, 60).len(), 3);

    // The node port of either node reaches all pods.
    assert_eq!(tally(&node2.namespace, (node1.ip, 30080), 60).len(), 3);
    assert_eq!(tally(&node1.namespace, (node1.ip, 30080), 60).len(), 3);
    assert_eq!(tally(&a.namespace, (node2.ip, 30080), 60).len(), 3);

    // Hairpin: a pod that reaches itself through its Service sees the node as the source.
    node1.network.set_services(service(&[a.ip], Protocol::Tcp, Some(30080), None)).await.unwrap();
    assert_eq!(request(&a.namespace, web).unwrap(), format!("a {}", node1.ip));
    assert_eq!(request(&b.namespace, web).unwrap(), format!("a {}", b.ip));

    // With session affinity, the endpoint is always the same.
    node1.network.set_services(service(&all, Protocol::Tcp, None, Some(100))).await.unwrap();
    assert_eq!(tally(&a.namespace, web, 20).len(), 1);
    assert!(request(&node2.namespace, (node1.ip, 30080)).is_err(), "the node port is gone");

    // Connections are refused after the Service is deleted.
    node1.network.set_services(ServiceState::default()).await.unwrap();
    assert_refused(&a.namespace);

    for node in [&node1, &node2] {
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
    let [node1, node2] = two_nodes("restart", Overlay::Auto).await;
    let port = HostPort { host_ip: None, host_port: 8081, container_port: 8080, protocol: Protocol::Tcp };
    let a = pod(&node1, "pod-a", vec![port.clone()]).await;
    serve(&a.namespace, 8080, "a");
    node1.network.set_services(service(&[a.ip], Protocol::Tcp, None, None)).await.unwrap();
    assert_eq!(request(&node2.namespace, (node1.ip, 8081)).unwrap(), format!("a {}", node2.ip));

    let restarted = netns::inside_file(&node1.namespace, || Network::start(node1.config.clone()).unwrap()).unwrap();
    assert_eq!(
        restarted.pods().into_iter().map(|pod| (pod.uid, pod.ips[0])).collect::<Vec<_>>(),
        [("pod-a".to_owned(), a.ip)]
    );

    // The first process's rules stay active, and the second replaces them without a gap.
    assert!(request(&node1.namespace, (SERVICE, 80)).unwrap().starts_with("a "));
    assert_eq!(
        restarted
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
    restarted.set_policies(open(&["pod-a", "pod-b"])).await.unwrap();
    let b_ip = restarted.attach("pod-b", &path_of(&b.namespace), Default::default()).await.unwrap()[0];
    assert_ne!(b_ip, a.ip);
    restarted.set_services(service(&[a.ip], Protocol::Tcp, None, None)).await.unwrap();
    assert_eq!(request(&b.namespace, (SERVICE, 80)).unwrap(), format!("a {b_ip}"));
    assert!(request(&node2.namespace, (node1.ip, 8081)).unwrap().starts_with("a "));

    restarted.detach("pod-a").await.unwrap();
    restarted.detach("pod-a").await.unwrap();
    assert!(request(&node2.namespace, (node1.ip, 8081)).is_err());
    assert_eq!(restarted.pods().len(), 1);
    restarted.teardown().await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn masquerades_egress_traffic() {
    let [node1, node2] = two_nodes("masquerade", Overlay::Auto).await;
    let a = pod(&node1, "pod-a", vec![]).await;

    // An external host behind node two, with no route to pods.
    let outside = IpAddr::from([203, 0, 113, 7]);
    netns::inside_file(&node2.namespace, || {
        let mut rt = Rt::open().unwrap();
        let lo = rt.link("lo").unwrap().unwrap().index;
        rt.add_address(Address { index: lo, ip: outside, prefix: 32, scope: 0 }).unwrap();
    })
    .unwrap();
    netns::inside_file(&node1.namespace, || {
        let mut rt = Rt::open().unwrap();
        let up = rt.link("up0").unwrap().unwrap().index;
        rt.add_route(&Route { via: Some(node2.ip), ..Route::direct(skiff_network::Cidr::around(outside, 32), up, 4) })
            .unwrap();
    })
    .unwrap();

    serve(&node2.namespace, 9000, "outside");
    assert_eq!(request(&a.namespace, (outside, 9000)).unwrap(), format!("outside {}", node1.ip));

    for node in [&node1, &node2] {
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
    let [node1, node2] = two_nodes("reuse", Overlay::Auto).await;
    let a = pod(&node1, "pod-a", vec![]).await;
    let b = pod(&node1, "pod-b", vec![]).await;
    serve(&b.namespace, 8080, "b");

    let unassigned = IpAddr::from([10, 42, 2, 99]);
    node1.network.set_services(service(&[unassigned], Protocol::Tcp, None, None)).await.unwrap();
    request_from(&a.namespace, 40_000, (SERVICE, 80)).unwrap_err();

    node1.network.set_services(service(&[b.ip], Protocol::Tcp, None, None)).await.unwrap();
    node1.network.settle().await.unwrap();
    let response = request_from(&a.namespace, 40_000, (SERVICE, 80)).unwrap();
    assert!(response.starts_with("b "), "{response}");

    for node in [&node1, &node2] {
        node.network.teardown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs root"]
async fn pod_deletion_resets_connections_and_frees_ports() {
    let [node1, node2] = two_nodes("departed", Overlay::Auto).await;
    let client = pod(&node1, "pod-a", vec![]).await;
    let successor = pod(&node1, "pod-b", vec![]).await;
    serve(&successor.namespace, 8080, "heir");

    for node in [&node1, &node2] {
        let leaving = pod(node, "pod-c", vec![]).await;
        serve(&leaving.namespace, 8080, "leaving");
        node1.network.set_services(service(&[leaving.ip], Protocol::Tcp, None, None)).await.unwrap();
        let mut late = netns::inside_file(&client.namespace, || TcpStream::connect((SERVICE, 80))).unwrap().unwrap();
        late.read_to_end(&mut Vec::new()).unwrap();
        let port = late.local_addr().unwrap().port();

        node1.network.set_services(service(&[successor.ip], Protocol::Tcp, None, None)).await.unwrap();
        node1.network.settle().await.unwrap();
        node.network.detach("pod-c").await.unwrap();
        drop(late);
        let is_closed = || nodes::sh(&client.namespace, "ss -Htn state last-ack").is_empty();
        nodes::until("the client's FIN is acknowledged", is_closed);

        let response = request_from(&client.namespace, port, (SERVICE, 80)).unwrap();
        assert!(response.starts_with("heir "), "{response}");
    }

    for node in [&node1, &node2] {
        node.network.teardown().await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn udp_follows_endpoints_and_dns_stays_local() {
    let [node1, node2] = two_nodes("udp", Overlay::Auto).await;
    let a = pod(&node1, "pod-a", vec![]).await;
    let b = pod(&node1, "pod-b", vec![]).await;
    let c = pod(&node1, "pod-c", vec![]).await;

    let echo = |namespace: &File, address: (IpAddr, u16), name: &'static str| {
        let socket = netns::inside_file(namespace, || UdpSocket::bind(address).unwrap()).unwrap();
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
    let query = |to: (IpAddr, u16)| {
        let mut buffer = [0; 64];
        client.send_to(b"x", SocketAddr::from(to)).unwrap();
        let (length, from) = client.recv_from(&mut buffer).unwrap();
        assert_eq!(from, SocketAddr::from(to), "the reply comes from the request's destination");
        String::from_utf8_lossy(&buffer[..length]).into_owned()
    };

    node1.network.set_services(service(&[b.ip], Protocol::Udp, None, None)).await.unwrap();
    assert_eq!(query((SERVICE, 80)), "b");
    node1.network.set_services(service(&[c.ip], Protocol::Udp, None, None)).await.unwrap();
    assert_eq!(query((SERVICE, 80)), "c", "the flow to the old endpoint is forgotten");

    let dns = IpAddr::from([10, 43, 0, 10]);
    echo(&node1.namespace, (dns, 53), "dns");
    assert_eq!(query((dns, 53)), "dns");

    // This also applies when the address belongs to a Service (kube-dns) without endpoints.
    let mut services = service(&[c.ip], Protocol::Udp, None, None);
    let key =
        PortKey { namespace: "kube-system".into(), service: "kube-dns".into(), protocol: Protocol::Udp, port: 53 };
    services.insert(key, ServicePort { cluster_ips: vec![dns], ..Default::default() });
    node1.network.set_services(services).await.unwrap();
    assert_eq!((query((dns, 53)), query((SERVICE, 80))), ("dns".to_owned(), "c".to_owned()));

    for node in [&node1, &node2] {
        node.network.teardown().await.unwrap();
    }
}
