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
    let [one, _two] = two_nodes("sticky", Overlay::Auto).await;
    let (client, a, b) =
        (pod(&one, "client", vec![]).await, pod(&one, "a", vec![]).await, pod(&one, "b", vec![]).await);
    [&a, &b].iter().for_each(|pod| serve(&pod.namespace, 8080, &pod.ip.to_string()));
    let among = async |endpoints: &[IpAddr], seconds: u32| -> IpAddr {
        one.network.set_services(service(endpoints, Protocol::Tcp, Some(30080), Some(seconds))).await.unwrap();
        request(&client.namespace, (SERVICE, 80)).unwrap().split(' ').next().unwrap().parse().unwrap()
    };
    let first = among(&[a.ip, b.ip], 100).await;
    let other = if first == a.ip { b.ip } else { a.ip };
    assert_eq!(among(&[other], 100).await, other, "clients of a removed endpoint move to another");
    assert_eq!(among(&[a.ip, b.ip], 100).await, other, "a new endpoint takes no existing clients");
    assert!(request(&client.namespace, (one.ip, 30080)).unwrap().starts_with(&format!("{other} ")));
}

#[tokio::test]
#[ignore = "needs root"]
async fn affinity_survives_a_restart_and_expires() {
    let [one, _two] = two_nodes("expiry", Overlay::Auto).await;
    let (client, server) = (pod(&one, "client", vec![]).await, pod(&one, "server", vec![]).await);
    (1..=4).for_each(|port| serve(&server.namespace, port, &port.to_string()));
    // The client picks one of four endpoints for each of 16 ports, so two independent rounds agree once in 2^32.
    let services = |seconds| {
        let mut state = ServiceState::default();
        for port in 0..16 {
            let endpoints = (1..=4).map(|port| Endpoint { ip: server.ip, port }).collect();
            let (inside, cluster_ips) = (EndpointSet { endpoints, has_remote_endpoints: false }, vec![SERVICE]);
            let (outside, node_port, sticky) = (inside.clone(), Some(30_000 + port), Some(seconds));
            let key = PortKey { namespace: "d".into(), service: "s".into(), protocol: Protocol::Tcp, port: 80 + port };
            state.insert(key, ServicePort { cluster_ips, node_port, sticky, inside, outside, ..Default::default() });
        }
        state
    };
    let round =
        |ip, first: u16| (0..16).map(|n| request(&client.namespace, (ip, first + n)).unwrap()).collect::<Vec<_>>();
    one.network.set_services(services(100)).await.unwrap();
    let mut chosen = round(SERVICE, 80);
    let restart = || Network::start(one.config.clone()).unwrap();
    let network = netns::inside_file(&one.namespace, restart).unwrap();
    network.set_services(services(1)).await.unwrap();
    assert_eq!(round(one.ip, 30_000), chosen);
    for (ip, first) in [(SERVICE, 80), (one.ip, 30_000)] {
        // Any connection would renew the entry, so the test must sleep.
        tokio::time::sleep(Duration::from_millis(1200)).await;
        assert_ne!(std::mem::replace(&mut chosen, round(ip, first)), chosen, "{ip}");
    }
}

#[tokio::test]
#[ignore = "needs root and tc"]
async fn limits_bandwidth_and_ignores_pod_router_advertisements() {
    skiff_test_support::require_program("tc");

    let [one, _two] = of_families("rates", Overlay::Auto, "4", "4").await;
    let wishes = PodNetworkOptions {
        ingress_bandwidth: Some(16_000_000),
        egress_bandwidth: Some(8_000_000),
        ..PodNetworkOptions::default()
    };
    let (free, held) = (pod(&one, "free", vec![]).await, pod_with_options(&one, "held", wishes).await);
    let megabyte_ms = |from: &TestPod, to: &TestPod| {
        let listener = netns::inside_file(&to.namespace, || TcpListener::bind((to.ip, 80)).unwrap()).unwrap();
        let mut stream = netns::inside_file(&from.namespace, || TcpStream::connect((to.ip, 80)).unwrap()).unwrap();
        let begun = Instant::now();
        std::thread::spawn(move || stream.write_all(&vec![0; 1_000_000]));
        assert_eq!(listener.accept().unwrap().0.read_to_end(&mut Vec::new()).unwrap(), 1_000_000);
        begun.elapsed().as_millis()
    };
    let (received, sent) = (megabyte_ms(&free, &held), megabyte_ms(&held, &free));
    assert!(received >= 450 && sent >= 900, "{received} and {sent} ms");
    // A busy machine can slow a transfer down, so the kernel's settings show that the rates are not too low.
    let queues = [&one.namespace, &*held.namespace].map(|namespace| sh(namespace, "tc qdisc show")).concat();
    assert!(queues.contains("rate 16Mbit") && queues.contains("rate 8Mbit"), "{queues}");
    let hears = netns::inside_file(&one.namespace, || {
        let wires = std::fs::read_dir("/proc/sys/net/ipv6/conf").unwrap().flatten();
        let wires = wires.filter(|device| device.file_name().to_string_lossy().starts_with("sk"));
        wires.map(|device| std::fs::read_to_string(device.path().join("accept_ra")).unwrap()).collect::<String>()
    });
    assert_eq!(hears.unwrap(), "0\n0\n");
}

#[tokio::test]
#[ignore = "needs root"]
async fn probe_diagnoses_broken_path() {
    let [one, two] = of_families("probes", Overlay::Vxlan, "4", "46").await;
    let check = async |expect: &str| {
        let found = one.network.probe().await.unwrap();
        let fits =
            found.iter().filter(|way| way.node == "n2" && way.fault.as_ref().is_some_and(|said| said.contains(expect)));
        assert_eq!(fits.count(), 2, "{expect}: {found:?}");
    };
    // An MTU black hole: the other side silently drops large packets.
    let narrow = || std::process::Command::new("ip").args(["link", "set", "up0", "mtu", "1400"]).status().unwrap();
    assert!(netns::inside_file(&two.namespace, narrow).unwrap().success());
    check("1450 bytes are lost").await;
    let mut firewall = Batch::new(Family::Ipv4, "firewall");
    firewall.add_table();
    let hook = Hook { kind: Kind::Filter, number: 1, priority: 0, device: None, drop: false };
    firewall.add_chain(&Chain { name: "input".into(), hook: Some(hook) });
    firewall.add_rule(
        "input",
        &[Expr::Load(Load::Protocol, REG_1), Expr::Equal(REG_1, vec![17]), Expr::Verdict(Verdict::Drop)],
    );
    netns::inside_file(&two.namespace, || Nft::open().unwrap().commit("drop UDP", firewall).unwrap()).unwrap();
    check("open UDP port 4789").await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn announces_moved_address_to_neighbours() {
    let [one, two] = two_nodes("announce", Overlay::Auto).await;
    let ip = |at: &crate::nodes::Node, arguments: &str| {
        let run = || std::process::Command::new("ip").args(arguments.split(' ')).output().unwrap().stdout;
        String::from_utf8(netns::inside_file(&at.namespace, run).unwrap()).unwrap()
    };
    serve(&one.namespace, 80, "one");
    for address in ["172.31.9.200", "fd31::200"].map(|text| text.parse::<IpAddr>().unwrap()) {
        ip(&two, &format!("neighbour add {address} dev up0 lladdr 0e:00:00:00:00:07 nud reachable"));
        let is_misled = || ip(&two, "neighbour").contains("0e:00:00:00:00:07");
        assert!(is_misled());
        one.network.announce([address].into()).await.unwrap();
        assert!(request(&two.namespace, (address, 80)).is_ok() && !is_misled(), "{address}");
        assert!(ip(&one, "address show dynamic").contains(&address.to_string()), "it is only lent");
    }
    assert!(one.network.announce([one.ip].into()).await.is_err());
    assert!(!ip(&one, "address show dynamic").contains("200/"));
}

#[tokio::test]
#[ignore = "needs root"]
async fn first_packet_reaches_a_new_pod() {
    let [one, _two] = two_nodes("first", Overlay::Auto).await;
    let sender = netns::inside_file(&one.namespace, || UdpSocket::bind("0.0.0.0:0").unwrap()).unwrap();

    for number in 0..100 {
        let uid = format!("pod-{number}");
        let namespace = netns::create().unwrap();
        let receiver = netns::inside_file(&namespace, || UdpSocket::bind("0.0.0.0:80").unwrap()).unwrap();
        receiver.set_read_timeout(Some(Duration::from_secs(5))).unwrap();

        one.network.set_policies(open(&[&uid])).await.unwrap();
        let ips = one.network.attach(&uid, &path_of(&namespace), PodNetworkOptions::default()).await.unwrap();

        sender.send_to(b"x", (ips[0], 80)).unwrap();
        assert_eq!(receiver.recv(&mut [0; 8]).ok(), Some(1), "{uid}");
        one.network.detach(&uid).await.unwrap();
    }
}
