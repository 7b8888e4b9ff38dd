//! Dual-stack tests: rules for one IP family cannot be bypassed through the other.

use crate::nodes::{of_families, pod, request, serve, two_nodes, until};
use crate::policies::{allowed, group, policies, tcp};
use crate::{SERVICE6, service};
use skiff_netlink::netns;
use skiff_netlink::route::{Address, Rt};
use skiff_network::policies::allowed::{Peers, Ports};
use skiff_network::policies::state::Isolation;
use skiff_network::{HostPort, Overlay, Protocol};
use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

#[tokio::test]
#[ignore = "needs root"]
async fn policies_apply_in_each_family() {
    let [node1, node2] = two_nodes("both", Overlay::Auto).await;
    let a = pod(&node1, "pod-a", vec![]).await;
    let c = pod(&node2, "pod-c", vec![]).await;
    let [a_ips, c_ips] = [&node1, &node2].map(|node| node.network.pods().remove(0).ips);
    [&a, &c].iter().for_each(|pod| serve(&pod.namespace, 80, ""));
    until("the pods reach each other without a policy", || a_ips.iter().all(|ip| tcp(&c.namespace, (*ip, 80))));

    let check = async |line: (Peers, Ports), members: &[&str], inbound: &str, outbound: &str| {
        let both = allowed(std::slice::from_ref(&line));
        node1.network.set_policies(policies(Isolation { ingress: both.clone(), egress: both }, members)).await.unwrap();
        let passes = |from, to: &[IpAddr]| {
            to.iter()
                .zip(['4', '6'])
                .filter(|(ip, _)| tcp(from, (**ip, 80)))
                .map(|(_, family)| family)
                .collect::<String>()
        };
        assert_eq!(
            [passes(&c.namespace, &a_ips), passes(&a.namespace, &c_ips)],
            [inbound, outbound],
            "{line:?} {members:?}"
        );
    };
    let block = |text: &str, except: &[&str]| {
        (
            Peers::block(text.parse().unwrap(), &except.iter().map(|text| text.parse().unwrap()).collect::<Vec<_>>()),
            Ports::All,
        )
    };

    let ipv4 = c_ips[0].to_string();
    let ipv6 = c_ips[1].to_string();

    check((group(), Ports::All), &[&ipv4, &ipv6], "46", "46").await;
    check((group(), Ports::All), &[&ipv4], "4", "4").await;
    check(block("0.0.0.0/0", &[]), &[], "4", "4").await;
    check(block("::/0", &[]), &[], "6", "6").await;
    check(block("fd42::/56", &["fd42:0:0:2::/64"]), &[], "", "").await;
    check((Peers::Any, Ports::Named(Protocol::Tcp, "g".into())), &[&format!("[{ipv6}]:80")], "", "6").await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn host_ports_masquerade_and_flows_of_ipv6() {
    let [node1, node2] = of_families("six", Overlay::Auto, "64", "64").await;
    let port = |host_ip, host_port| HostPort { host_ip, host_port, container_port: 8080, protocol: Protocol::Tcp };
    let a = pod(&node1, "pod-a", vec![port(None, 81), port("0.0.0.0".parse().ok(), 82)]).await;
    serve(&a.namespace, 8080, "a");

    let open =
        [81, 82].map(|port| [[172, 31, 9, 1].into(), node1.ip].map(|ip| request(&node2.namespace, (ip, port)).is_ok()));
    assert_eq!(open, [[true, true], [true, false]]);

    serve(&node2.namespace, 9000, "outside");
    assert_eq!(request(&a.namespace, (node2.ip, 9000)).unwrap(), format!("outside {}", node1.ip));

    let b = pod(&node1, "pod-b", vec![]).await;
    let c = pod(&node1, "pod-c", vec![]).await;
    let [client, b_socket, c_socket] = [&a, &b, &c]
        .map(|pod| netns::inside_file(&pod.namespace, || UdpSocket::bind((pod.ip, 8080)).unwrap()).unwrap());

    let forger = netns::inside_file(&a.namespace, || {
        Rt::open().unwrap().add_address(Address::host(1, "fd42:0:0:1::99".parse().unwrap(), 0)).unwrap();
        UdpSocket::bind("[fd42:0:0:1::99]:0").unwrap()
    });
    forger.unwrap().send_to(b"forged", (b.ip, 8080)).unwrap();

    // The flow follows its endpoint, and no spoofed datagram arrived before it.
    for (ip, socket) in [(b.ip, b_socket), (c.ip, c_socket)] {
        node1.network.set_services(service(&[ip], Protocol::Udp, None, None)).await.unwrap();
        client.send_to(b"x", (SERVICE6, 80)).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        assert_eq!(socket.recv_from(&mut [0; 8]).unwrap().1.ip(), a.ip);
    }
}
