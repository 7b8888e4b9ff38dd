//! Benchmarks one Service update in a zone of 5,000 Services: `cargo run --release -p skiff-dns --example zone`

use k8s_openapi::api::core::v1::Service;
use skiff_dns::Zone;
use skiff_json::json;
use std::time::{Duration, Instant};

const SERVICES: usize = 5_000;
const CHANGES: usize = 1_000;

pub fn main() {
    let mut zone = Zone::new("cluster.local", None);
    let mut take = |number: usize, turn: usize| {
        let spec = json!({"clusterIP": format!("10.43.{}.{}", number / 250, number % 250),
            "ports": [{"name": "http", "port": 80 + turn}]});
        let service: Service = skiff_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap_or_default();
        let began = Instant::now();
        // Simulates a server task that holds the previous snapshot.
        let _held = zone.clone();
        zone.set(&format!("n{}", number % 50), &format!("s{number}"), Some(&service), &[]);
        began.elapsed()
    };
    let all: Duration = (0..SERVICES).map(|number| take(number, 0)).sum();
    println!("{SERVICES} services, one after the other: {all:?}");
    let changes: Duration = (0..CHANGES).map(|turn| take(turn * 7 % SERVICES, turn + 1)).sum();
    println!("one of them changes: {:?}", changes / CHANGES as u32);
}
