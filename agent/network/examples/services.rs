//! Measures what a change of one service costs a node among 5,000 of them, up to the transaction for the kernel, which is not sent:
//! `cargo run --release -p skiff-network --example services`

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde_json::json;
use skiff_netlink::nft::{Batch, Family};
use skiff_network::change::change;
use skiff_network::program::Program;
use skiff_network::{Cidr, Protected, ServiceState, rules};
use std::sync::Arc;
use std::time::Instant;

const SERVICES: usize = 5_000;
const CHANGES: usize = 1_000;

/// A service of three endpoints, of which the last is the `turn`th.
fn service(number: usize, turn: usize) -> (Service, [Arc<EndpointSlice>; 1]) {
    let (high, low) = (number / 250, number % 250);
    let service = json!({"metadata": {"name": format!("s{number}"), "namespace": format!("n{}", number % 50)},
        "spec": {"clusterIP": format!("10.43.{high}.{low}"), "ports": [{"name": "http", "port": 80}]}});
    let endpoint = |last: usize| json!({"addresses": [format!("10.42.{}.{last}", number % 250)], "nodeName": "n1"});
    let slice = json!({"metadata": {"name": "x"}, "addressType": "IPv4", "ports": [{"name": "http", "port": 8080}],
        "endpoints": [endpoint(1), endpoint(2), endpoint(3 + turn % 200)]});
    let parsed = (serde_json::from_value(service), serde_json::from_value(slice));
    (parsed.0.unwrap_or_default(), [Arc::new(parsed.1.unwrap_or_default())])
}

pub fn main() -> anyhow::Result<()> {
    let cluster: Cidr = "10.42.0.0/16".parse().map_err(|error| anyhow::anyhow!("{error}"))?;
    let (mut state, mut program) = (ServiceState::default(), Program::default());
    let mut take = |numbers: &[usize], turn: usize| {
        let services: Vec<_> = numbers.iter().map(|number| service(*number, turn)).collect();
        let began = Instant::now();
        for (service, slices) in &services {
            let name = |name: &Option<String>| name.clone().unwrap_or_default();
            let (namespace, name) = (name(&service.metadata.namespace), name(&service.metadata.name));
            state.set(
                &namespace,
                &name,
                rules::ports(service, slices, &rules::Here::node("n1"), &Protected::default()),
            );
        }
        let next = program.next(&state, [], &[cluster]);
        let mut batch = Batch::new(Family::Ipv4, "measured");
        change(&mut batch, &program, &next);
        program = next;
        began.elapsed()
    };
    let all: Vec<usize> = (0..SERVICES).collect();
    println!("{SERVICES} services at once: {:?}", take(&all, 0));
    let changes = (0..CHANGES).map(|turn| take(&[turn * 7 % SERVICES], turn + 1));
    println!("one of them changes: {:?}", changes.sum::<std::time::Duration>() / CHANGES as u32);
    Ok(())
}
