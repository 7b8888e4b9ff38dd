//! Benchmarks the kernel cost of Services and policies on a flow's first packet, and the cost of one endpoint update.
//! As root: `cargo run --release -p skiff-network --example services`

#[path = "../tests/packets/nodes.rs"]
#[expect(dead_code, reason = "the tests use more of it")]
mod nodes;

use nodes::{TestPod, open, pod, two_nodes};
use skiff_netlink::netns;
use skiff_network::policies::allowed::{AllowList, AllowRule, Peers, Ports};
use skiff_network::policies::state::{Isolation, Member};
use skiff_network::rules::{Endpoint, EndpointSet, PortKey, ServicePort};
use skiff_network::{Overlay, Protocol, ServiceState};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

fn address(range: u8, number: u16) -> IpAddr {
    let [high, low] = (number + 256).to_be_bytes();
    IpAddr::from([10, range, high, low])
}

fn add_service(state: &mut ServiceState, number: u16, ip: IpAddr, ports: &[u16]) {
    let key = PortKey { namespace: "d".into(), service: format!("s{number}"), protocol: Protocol::Tcp, port: 80 };
    let inside = EndpointSet {
        endpoints: ports.iter().map(|&port| Endpoint { ip, port }).collect(),
        has_remote_endpoints: false,
    };
    state.insert(key, ServicePort { cluster_ips: vec![address(43, number)], inside, ..ServicePort::default() });
}

fn median(mut all: Vec<Duration>) -> Duration {
    all.sort();
    all[all.len() / 2]
}

/// Median TCP handshake time to each of two addresses, measured alternately. The kernel completes it within `connect`,
/// so this is also CPU time.
fn handshakes(from: &TestPod, listeners: &[TcpListener], to: [IpAddr; 2]) -> anyhow::Result<[Duration; 2]> {
    netns::inside_file(&from.namespace, || {
        let mut took = [Vec::new(), Vec::new()];
        for turn in 0..2000 {
            let begun = Instant::now();
            let _stream = TcpStream::connect((to[turn % 2], 80))?;
            took[turn % 2].push(begun.elapsed());
            listeners.iter().for_each(|listener| drop(listener.accept()));
        }
        Ok(took.map(median))
    })?
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let [node, _other] = two_nodes("measured", Overlay::Auto).await;
    let (a, b, c) = (pod(&node, "a", vec![]).await, pod(&node, "b", vec![]).await, pod(&node, "c", vec![]).await);
    let mut listeners = Vec::new();
    for (pod, port) in [(&b, 80), (&b, 81), (&b, 82), (&c, 80)] {
        let listener = netns::inside_file(&pod.namespace, || TcpListener::bind((pod.ip, port)))??;
        listener.set_nonblocking(true)?;
        listeners.push(listener);
    }
    let mut state = ServiceState::default();
    for count in [10, 1000, 10_000] {
        (0..count).for_each(|number| add_service(&mut state, number, b.ip, &[80, 81, 82]));
        let begun = Instant::now();
        node.network.set_services(state.clone()).await?;
        let (all, mut changes) = (begun.elapsed(), Vec::new());
        let [direct, led] = handshakes(&a, &listeners, [b.ip, address(43, count - 1)])?;
        for turn in 0..50 {
            add_service(&mut state, turn / 2 * 199 % count, b.ip, &[80, 81, 82][..2 + usize::from(turn % 2)]);
            let begun = Instant::now();
            node.network.set_services(state.clone()).await?;
            changes.push(begun.elapsed());
        }
        println!(
            "{count} Services in {all:.1?}; handshake {led:.1?}, direct {direct:.1?}; adding or removing one endpoint takes {:.1?}",
            median(changes)
        );
    }
    for count in [1, 1000] {
        let line = AllowRule { peers: Peers::Group("g".into()), ports: Ports::numbers(Protocol::Tcp, 80, 80) };
        let peers = (1..count).map(|number| address(50, number)).chain([a.ip]).map(|ip| Member { ip, port: 0 });
        let mut policies = open(&["a", "c"]);
        policies.set_pod("b", Some(Isolation { ingress: AllowList::union([line]).map(Into::into), egress: None }));
        policies.change_group("g", &Default::default(), &peers.collect());
        node.network.set_policies(policies).await?;
        let [free, isolated] = handshakes(&a, &listeners, [c.ip, b.ip])?;
        println!("policy with {count} peers: handshake {isolated:.1?}, without a policy {free:.1?}");
    }
    node.network.teardown().await
}
