//! Tests of session affinity, bandwidth limits, path probes and address announcements.

use crate::nodes::{TestPod, of_families, open, path_of, pod, pod_with_options, request, serve, sh, two_nodes};
use crate::{SERVICE, service};
use skiff_netlink::netns;
use skiff_netlink::nft::{Batch, Chain, Expr, Family, Hook, Kind, Load, Nft, REG_1, Verdict};
use skiff_network::rules::{Endpoint, EndpointSet, PortKey, ServicePort};
use skiff_network::{Network, Overlay, PodNetworkOptions, Protocol, ServiceState};
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, TcpListener, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

#[tokio::test]
#[ignore = "needs root"]
async fn affinity_survives_added_endpoints() {
    let [node1, _node2] = two_nodes("sticky", Overlay::Auto).await;
    let client = pod(&node1, "client", vec![]).await;
    let a = pod(&node1, "a", vec![]).await;
    let b = pod(&node1, "b", vec![]).await;
    [&a, &b].iter().for_each(|pod| serve(&pod.namespace, 8080, &pod.ip.to_string()));

    let pick_endpoint = async |endpoints: &[IpAddr], seconds: u32| -> IpAddr {
        node1.network.set_services(service(endpoints, Protocol::Tcp, Some(30080), Some(seconds))).await.unwrap();
        request(&client.namespace, (SERVICE, 80)).unwrap().split(' ').next().unwrap().parse().unwrap()
    };

    let first = pick_endpoint(&[a.ip, b.ip], 100).await;
    let other = if first == a.ip { b.ip } else { a.ip };
    assert_eq!(pick_endpoint(&[other], 100).await, other, "clients of a removed endpoint move to another");
    assert_eq!(pick_endpoint(&[a.ip, b.ip], 100).await, other, "a new endpoint takes no existing clients");
    assert!(request(&client.namespace, (node1.ip, 30080)).unwrap().starts_with(&format!("{other} ")));
}

#[tokio::test]
#[ignore = "needs root"]
async fn affinity_survives_a_restart_and_expires() {
    let [node1, _node2] = two_nodes("expiry", Overlay::Auto).await;
    let client = pod(&node1, "client", vec![]).await;
    let server = pod(&node1, "server", vec![]).await;
    (1..=4).for_each(|port| serve(&server.namespace, port, &port.to_string()));

    // The client picks one of four endpoints for each of 16 ports, so two independent rounds agree once in 2^32.
    let services = |seconds| {
        let mut state = ServiceState::default();
        for port in 0..16 {
            let endpoints = (1..=4).map(|port| Endpoint { ip: server.ip, port }).collect();
            let inside = EndpointSet { endpoints, has_remote_endpoints: false };
            let cluster_ips = vec![SERVICE];
            let outside = inside.clone();
            let node_port = Some(30_000 + port);
            let sticky = Some(seconds);
            let key = PortKey { namespace: "d".into(), service: "s".into(), protocol: Protocol::Tcp, port: 80 + port };
            state.insert(key, ServicePort { cluster_ips, node_port, sticky, inside, outside, ..Default::default() });
        }
        state
    };

    let round =
        |ip, first: u16| (0..16).map(|n| request(&client.namespace, (ip, first + n)).unwrap()).collect::<Vec<_>>();

    node1.network.set_services(services(100)).await.unwrap();
    let mut chosen = round(SERVICE, 80);

    let restart = || Network::start(node1.config.clone()).unwrap();
    let network = netns::inside_file(&node1.namespace, restart).unwrap();
    network.set_services(services(1)).await.unwrap();
    assert_eq!(round(node1.ip, 30_000), chosen);

    for (ip, first) in [(SERVICE, 80), (node1.ip, 30_000)] {
        // Any connection would renew the entry, so the test must sleep.
        tokio::time::sleep(Duration::from_millis(1200)).await;
        assert_ne!(std::mem::replace(&mut chosen, round(ip, first)), chosen, "{ip}");
    }
}

#[tokio::test]
#[ignore = "needs root and tc"]
async fn limits_bandwidth_and_ignores_pod_router_advertisements() {
    skiff_test_support::require_program("tc");

    let [node1, _node2] = of_families("rates", Overlay::Auto, "4", "4").await;
    let options = PodNetworkOptions {
        ingress_bandwidth: Some(16_000_000),
        egress_bandwidth: Some(8_000_000),
        ..PodNetworkOptions::default()
    };
    let unlimited = pod(&node1, "free", vec![]).await;
    let limited = pod_with_options(&node1, "held", options).await;

    let megabyte_ms = |from: &TestPod, to: &TestPod| {
        let listener = netns::inside_file(&to.namespace, || TcpListener::bind((to.ip, 80)).unwrap()).unwrap();
        let mut stream = netns::inside_file(&from.namespace, || TcpStream::connect((to.ip, 80)).unwrap()).unwrap();
        let started = Instant::now();
        std::thread::spawn(move || stream.write_all(&vec![0; 1_000_000]));
        assert_eq!(listener.accept().unwrap().0.read_to_end(&mut Vec::new()).unwrap(), 1_000_000);
        started.elapsed().as_millis()
    };

    let received = megabyte_ms(&unlimited, &limited);
    let sent = megabyte_ms(&limited, &unlimited);
    assert!(received >= 450 && sent >= 900, "{received} and {sent} ms");

    // A busy machine can slow a transfer down, so the kernel's settings show that the rates are not too low.
    let queues = [&node1.namespace, &*limited.namespace].map(|namespace| sh(namespace, "tc qdisc show")).concat();
    assert!(queues.contains("rate 16Mbit") && queues.contains("rate 8Mbit"), "{queues}");

    let accept_ra = netns::inside_file(&node1.namespace, || {
        let devices = std::fs::read_dir("/proc/sys/net/ipv6/conf").unwrap().flatten();
        let devices = devices.filter(|device| device.file_name().to_string_lossy().starts_with("sk"));
        devices.map(|device| std::fs::read_to_string(device.path().join("accept_ra")).unwrap()).collect::<String>()
    });
    assert_eq!(accept_ra.unwrap(), "0\n0\n");
}

#[tokio::test]
#[ignore = "needs root"]
async fn probe_diagnoses_broken_path() {
    let [node1, node2] = of_families("probes", Overlay::Vxlan, "4", "46").await;

    let check = async |expect: &str| {
        let paths = node1.network.probe().await.unwrap();
        let matching = paths
            .iter()
            .filter(|path| path.node == "n2" && path.fault.as_ref().is_some_and(|fault| fault.contains(expect)));
        assert_eq!(matching.count(), 2, "{expect}: {paths:?}");
    };

    // An MTU black hole: the other side silently drops large packets.
    let narrow = || std::process::Command::new("ip").args(["link", "set", "up0", "mtu", "1400"]).status().unwrap();
    assert!(netns::inside_file(&node2.namespace, narrow).unwrap().success());
    check("1450 bytes are lost").await;

    let mut firewall = Batch::new(Family::Ipv4, "firewall");
    firewall.add_table();
    let hook = Hook { kind: Kind::Filter, number: 1, priority: 0, device: None, drop: false };
    firewall.add_chain(&Chain { name: "input".into(), hook: Some(hook) });
    firewall.add_rule(
        "input",
        &[Expr::Load(Load::Protocol, REG_1), Expr::Equal(REG_1, vec![17]), Expr::Verdict(Verdict::Drop)],
    );
    netns::inside_file(&node2.namespace, || Nft::open().unwrap().commit("drop UDP", firewall).unwrap()).unwrap();
    check("open UDP port 4789").await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn announces_moved_address_to_neighbours() {
    let [node1, node2] = two_nodes("announce", Overlay::Auto).await;
    let ip = |node: &crate::nodes::Node, arguments: &str| {
        let run = || std::process::Command::new("ip").args(arguments.split(' ')).output().unwrap().stdout;
        String::from_utf8(netns::inside_file(&node.namespace, run).unwrap()).unwrap()
    };
    serve(&node1.namespace, 80, "one");

    for address in ["172.31.9.200", "fd31::200"].map(|text| text.parse::<IpAddr>().unwrap()) {
        ip(&node2, &format!("neighbour add {address} dev up0 lladdr 0e:00:00:00:00:07 nud reachable"));
        let is_misled = || ip(&node2, "neighbour").contains("0e:00:00:00:00:07");
        assert!(is_misled());
        node1.network.announce([address].into()).await.unwrap();
        assert!(request(&node2.namespace, (address, 80)).is_ok() && !is_misled(), "{address}");
        assert!(ip(&node1, "address show dynamic").contains(&address.to_string()), "it is only lent");
    }

    assert!(node1.network.announce([node1.ip].into()).await.is_err());
    assert!(!ip(&node1, "address show dynamic").contains("200/"));
}

#[tokio::test]
#[ignore = "needs root"]
async fn first_packet_reaches_a_new_pod() {
    let [node1, _node2] = two_nodes("first", Overlay::Auto).await;
    let sender = netns::inside_file(&node1.namespace, || UdpSocket::bind("[::]:0").unwrap()).unwrap();

    for number in 0..100 {
        let uid = format!("pod-{number}");
        let namespace = netns::create().unwrap();
        let receiver = netns::inside_file(&namespace, || UdpSocket::bind("[::]:80").unwrap()).unwrap();
        receiver.set_read_timeout(Some(Duration::from_secs(5))).unwrap();

        node1.network.set_policies(open(&[&uid])).await.unwrap();
        let ips = node1.network.attach(&uid, &path_of(&namespace), PodNetworkOptions::default()).await.unwrap();
        assert_eq!(ips.len(), 2);

        for ip in ips.into_iter().rev() {
            sender.send_to(b"x", (ip, 80)).unwrap();
            assert_eq!(receiver.recv(&mut [0; 8]).ok(), Some(1), "{uid} at {ip}");
        }
        node1.network.detach(&uid).await.unwrap();
    }
}
