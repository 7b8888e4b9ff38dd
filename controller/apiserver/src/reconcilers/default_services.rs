//! The built-in Services `default/kubernetes` and `kube-system/kube-dns`.
//!
//! `kubernetes` has the first IP of the Service range and leads to the API servers. The leader maintains its endpoints:
//! the API addresses of the voting members that respond to its Raft heartbeats.
//!
//! `kube-dns` exists because charts use it as their resolver. It has no endpoints: each node serves that IP itself,
//! before any Service rule applies.

use crate::client::{Client, PatchType, Select};
use crate::components::call::delete_options::DeleteOptions;
use crate::context::tasks::report_round;
use crate::handlers::state::State;
use skiff_api::kinds;
use skiff_api::status::Status;
use skiff_daemon::tasks::TaskResult;
use skiff_json::{Value, json};
use skiff_types::meta;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// How often the members are checked, unless the leadership changes earlier.
const PERIOD: Duration = Duration::from_millis(250);
/// A member that misses heartbeats for this long is removed from the endpoints.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(1000);
/// After this many periods the endpoints are written again, in case they were deleted.
const REPAIR_PERIODS: u32 = 120;
const SLICE_SELECTOR: &str = "kubernetes.io/service-name=kubernetes";

/// Creates the Services if they are missing.
pub async fn ensure_services(state: &State, client: &Client) -> Result<(), Status> {
    ensure_api(state, client).await?;
    match state.config.cluster_dns {
        Some(address) => ensure_dns(client, address).await,
        None => Ok(()),
    }
}

async fn ensure_dns(client: &Client, address: IpAddr) -> Result<(), Status> {
    let Some(services) = kinds::by_resource("", "v1", "services") else { return Ok(()) };
    if client.find(&services, "kube-system", "kube-dns").await?.is_some() {
        return Ok(());
    }

    let service = json!({
        "metadata": {"name": "kube-dns", "namespace": "kube-system", "labels": {"k8s-app": "kube-dns", "kubernetes.io/cluster-service": "true"}},
        "spec": {
            "type": "ClusterIP",
            "clusterIP": address.to_string(),
            "ports": [{"name": "dns", "protocol": "UDP", "port": 53}, {"name": "dns-tcp", "protocol": "TCP", "port": 53}],
        },
    });
    match client.create(&services, "kube-system", service).await {
        Err(status) if status.reason == "AlreadyExists" => Ok(()),
        // COMPAT(0.1): in a cluster from format 1, another Service may already have this IP. DNS still works.
        Err(status) if status.reason == "Invalid" => {
            tracing::warn!(%address, "failed to create Service kube-system/kube-dns; delete the Service that uses its IP and restart a server: {}", status.message);
            Ok(())
        }
        other => other.map(|_| ()),
    }
}

async fn ensure_api(state: &State, client: &Client) -> Result<(), Status> {
    let Some(services) = kinds::by_resource("", "v1", "services") else { return Ok(()) };
    if client.find(&services, "default", "kubernetes").await?.is_some() {
        return Ok(());
    }

    let port = servers(state).first().map_or(6443, SocketAddr::port);
    let service = json!({
        "metadata": {"name": "kubernetes", "namespace": "default", "labels": {"component": "apiserver", "provider": "kubernetes"}},
        "spec": {
            "type": "ClusterIP",
            "clusterIP": state.config.service_cidr.nth(1).to_string(),
            "sessionAffinity": "None",
            "ports": [{"name": "https", "protocol": "TCP", "port": 443, "targetPort": port}],
        },
    });
    match client.create(&services, "default", service).await {
        Err(status) if status.reason == "AlreadyExists" => Ok(()),
        other => other.map(|_| ()),
    }
}

/// The sorted API addresses that live members advertise, or this server's own addresses if there are none.
fn servers(state: &State) -> Vec<SocketAddr> {
    let store = state.store.store();
    let members = store.members();
    let advertised = members
        .iter()
        .filter(|member| !member.learner && store.is_recently_active(member.id, HEARTBEAT_TIMEOUT))
        .filter_map(|member| member.client_addr.parse().ok());
    let mut addresses: Vec<SocketAddr> = advertised.collect();
    if addresses.is_empty() {
        addresses.clone_from(&state.config.endpoints);
    }

    // Pods cannot reach a loopback address, and Endpoints validation rejects it.
    addresses.retain(|address| !address.ip().is_loopback());
    addresses.sort();
    addresses.dedup();

    addresses
}

/// Reconciles the endpoints while this server is the leader. Runs until the store stops.
pub async fn reconcile_endpoints(state: Arc<State>) -> TaskResult {
    let mut leadership = state.store.store().leadership();
    let mut written: Option<Vec<SocketAddr>> = None;
    let mut periods_since_write = 0;

    loop {
        let leader_state = leadership.borrow_and_update().clone();
        if leader_state.is_leader() {
            let desired = servers(&state);
            if written.as_ref() != Some(&desired) || periods_since_write >= REPAIR_PERIODS {
                let client = Client::new(state.clone(), super::bootstrap::user())
                    .with_manager("skiff")
                    .fenced(leader_state.term);
                let result = write(&client, &desired).await;
                if report_round("updating the endpoints of the kubernetes Service", result).is_some() {
                    written = Some(desired);
                    periods_since_write = 0;
                }
            }
        } else {
            written = None;
        }

        periods_since_write += 1;
        let check_at = skiff_daemon::polling::round_after(tokio::time::Instant::now(), PERIOD);
        if let Ok(changed) = tokio::time::timeout_at(check_at, leadership.changed()).await {
            changed?;
        }
    }
}

async fn write(client: &Client, servers: &[SocketAddr]) -> Result<(), Status> {
    let Some(endpoints) = kinds::by_resource("", "v1", "endpoints") else { return Ok(()) };
    let Some(slices) = kinds::by_resource("discovery.k8s.io", "v1", "endpointslices") else { return Ok(()) };
    if servers.is_empty() {
        return Ok(());
    }

    let force = PatchType::Apply { force: true };
    client.patch(&endpoints, "default", "kubernetes", "", force, &endpoints_of(servers)).await?;
    let desired = slices_of(servers);
    for slice in &desired {
        client.patch(&slices, "default", meta::name(slice), "", force, slice).await?;
    }

    let existing = client.list(&slices, &Select::labels("default", SLICE_SELECTOR)).await?;
    for slice in existing
        .items
        .iter()
        .filter(|slice| desired.iter().all(|desired_slice| meta::name(desired_slice) != meta::name(slice)))
    {
        let options = DeleteOptions::default();
        match client.delete(&slices, "default", meta::name(slice), &options).await {
            Err(status) if status.code() != 404 => return Err(status),
            _ => {}
        }
    }
    Ok(())
}

fn by_port(servers: &[SocketAddr]) -> BTreeMap<u16, Vec<String>> {
    let mut ports: BTreeMap<u16, Vec<String>> = BTreeMap::new();
    for server in servers {
        ports.entry(server.port()).or_default().push(server.ip().to_string());
    }
    ports
}

fn port_named(port: u16) -> Value {
    json!([{"name": "https", "port": port, "protocol": "TCP"}])
}

fn endpoints_of(servers: &[SocketAddr]) -> Value {
    let subset = |(port, ips): (u16, Vec<String>)| {
        let addresses: Vec<Value> = ips.iter().map(|ip| json!({"ip": ip})).collect();
        json!({"addresses": addresses, "ports": port_named(port)})
    };
    json!({
        "kind": "Endpoints", "apiVersion": "v1",
        "metadata": {"name": "kubernetes", "namespace": "default", "labels": {"endpointslice.kubernetes.io/skip-mirror": "true"}},
        "subsets": by_port(servers).into_iter().map(subset).collect::<Vec<_>>(),
    })
}

/// One EndpointSlice for each port that a server listens on. The first has the Service's name.
fn slices_of(servers: &[SocketAddr]) -> Vec<Value> {
    let slice = |(index, (port, ips)): (usize, (u16, Vec<String>))| {
        let endpoint = |ip: &String| json!({"addresses": [ip], "conditions": {"ready": true}});
        let name = if index == 0 { "kubernetes".to_string() } else { format!("kubernetes-{port}") };
        json!({
            "kind": "EndpointSlice", "apiVersion": "discovery.k8s.io/v1",
            "metadata": {"name": name, "namespace": "default", "labels": {"kubernetes.io/service-name": "kubernetes"}},
            "addressType": if ips.iter().any(|ip| ip.contains(':')) { "IPv6" } else { "IPv4" },
            "endpoints": ips.iter().map(endpoint).collect::<Vec<_>>(),
            "ports": port_named(port),
        })
    };
    by_port(servers).into_iter().enumerate().map(slice).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_become_endpoints() {
        let check = |servers: &[&str], expected: &[(&str, u64, &[&str])]| {
            let servers: Vec<SocketAddr> = servers.iter().map(|s| s.parse().unwrap()).collect();
            let slices = slices_of(&servers);
            let found = slices.iter().map(|s| {
                let ips = meta::list_at(s, &["endpoints"]).iter().map(|e| e["addresses"][0].as_str().unwrap());
                (meta::name(s), s["ports"][0]["port"].as_u64().unwrap(), ips.collect::<Vec<_>>())
            });

            let expected: Vec<_> = expected.iter().map(|(name, port, ips)| (*name, *port, ips.to_vec())).collect();
            assert_eq!(found.collect::<Vec<_>>(), expected);
            assert_eq!(endpoints_of(&servers)["subsets"].as_array().unwrap().len(), expected.len());
        };

        check(&["10.0.0.1:6443", "10.0.0.2:6443"], &[("kubernetes", 6443, &["10.0.0.1", "10.0.0.2"])]);
        check(
            &["10.0.0.1:6443", "10.0.0.1:7443"],
            &[("kubernetes", 6443, &["10.0.0.1"]), ("kubernetes-7443", 7443, &["10.0.0.1"])],
        );
    }
}
