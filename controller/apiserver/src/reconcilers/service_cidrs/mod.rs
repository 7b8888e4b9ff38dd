//! The leader's ServiceCIDR and IPAddress controller. It marks ranges as ready, finalizes them once they are unused,
//! and repairs missing or leaked IPAddresses.

mod plan;

use crate::client::Client;
use crate::components::call::delete_options::DeleteOptions;
use crate::components::service_ranges;
use crate::components::service_ranges::{DEFAULT_NAME, GROUP, ServiceRanges};
use crate::context::tasks::report_round;
use crate::handlers::verbs::allocation;
use crate::storage::encode::Stored;
use crate::storage::keys;
use plan::{FINALIZER, Step};
use skiff_api::kinds;
use skiff_api::registry::Kind;
use skiff_api::status::Status;
use skiff_daemon::tasks::TaskResult;
use skiff_json::{Value, json};
use skiff_types::meta;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// Interval of the IPAddress repair loop, as upstream.
const REPAIR_INTERVAL: Duration = Duration::from_secs(180);
/// Polling interval for terminating ranges.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

fn kind(group: &str, resource: &str) -> Result<Arc<Kind>, Status> {
    kinds::by_resource(group, "v1", resource).ok_or_else(Status::no_such_resource)
}

async fn list_all(client: &Client, group: &str, resource: &str) -> Result<Vec<Value>, Status> {
    let response = client.state.scan(&keys::prefix_of(group, resource)).await?;
    Ok(response.kvs.iter().map(|kv| Stored::of(kv).decode()).collect())
}

/// Creates the default ServiceCIDR if it is missing.
pub async fn ensure(client: &Client) -> Result<(), Status> {
    let kind = kind(GROUP, "servicecidrs")?;
    if client.find(&kind, "", DEFAULT_NAME).await?.is_some() {
        return Ok(());
    }

    let ranges: Vec<_> = client.state.config.service_cidrs().iter().map(ToString::to_string).collect();
    let object = json!({"metadata": {"name": DEFAULT_NAME, "finalizers": [FINALIZER]}, "spec": {"cidrs": ranges}});
    let mut created = match client.create(&kind, "", object).await {
        Err(status) if status.reason == "AlreadyExists" => return Ok(()),
        created => created?,
    };

    let now = meta::format_time(client.outside().now());
    created["status"] = json!({"conditions": [{
        "type": service_ranges::READY, "status": "True", "lastTransitionTime": now, "reason": "",
        "message": "Services can use this default range",
    }]});
    client.update_status(&kind, "", created).await.map(drop)
}

/// Runs the controller while this server is the leader.
pub async fn run(client: Client, ranges: ServiceRanges) -> TaskResult {
    let state = client.state.clone();
    let mut leadership = state.store.store().leadership();
    let mut changes = ranges.changes();
    let mut repair_at = Instant::now();

    loop {
        let leader_state = leadership.borrow_and_update().clone();
        changes.mark_unchanged();
        let is_ready = state.ready.load(Ordering::Acquire);
        let mut wait = if is_ready { REPAIR_INTERVAL } else { RETRY_INTERVAL };
        if is_ready && leader_state.is_leader() {
            let client = client.fenced(leader_state.term);
            let mut repaired = Ok(());
            if Instant::now() >= repair_at {
                repaired = repair(&client).await;
                if repaired.is_ok() {
                    repair_at = Instant::now() + REPAIR_INTERVAL;
                }
            }

            let reconciled = repaired.and(reconcile_ranges(&client).await);
            if report_round("reconciling ServiceCIDRs and IPAddresses", reconciled) != Some(true) {
                wait = RETRY_INTERVAL;
            }
        } else {
            repair_at = Instant::now();
        }
        tokio::select! {
            changed = leadership.changed() => changed?,
            Ok(()) = changes.changed(), if is_ready => {}
            () = tokio::time::sleep(wait) => {}
        }
    }
}

/// Reconciles each ServiceCIDR. Returns whether nothing is pending.
async fn reconcile_ranges(client: &Client) -> Result<bool, Status> {
    ensure(client).await?;
    let kind = kind(GROUP, "servicecidrs")?;
    let existing = list_all(client, GROUP, "servicecidrs").await?;
    let allocated: Vec<IpAddr> = if existing.iter().any(meta::is_being_deleted) {
        let addresses = list_all(client, GROUP, "ipaddresses").await?;
        let managed = addresses
            .iter()
            .filter(|address| meta::label(address, allocation::MANAGED_BY) == Some(allocation::MANAGER));
        managed.filter_map(|address| meta::name(address).parse().ok()).collect()
    } else {
        Vec::new()
    };

    let mut is_done = !existing.iter().any(meta::is_being_deleted);
    for object in &existing {
        let step = plan::step(object, &existing, &allocated, client.outside().now());
        if matches!(step, Step::Nothing | Step::Wait) {
            continue;
        }
        is_done = false;
        match apply_step(client, &kind, object.clone(), step).await {
            Err(status) if !matches!(status.code(), 404 | 409) => return Err(status),
            _ => {}
        }
    }
    Ok(is_done)
}

async fn apply_step(client: &Client, kind: &Kind, mut object: Value, step: Step) -> Result<(), Status> {
    let mut finalizers: Vec<String> = meta::finalizers(&object).into_iter().map(String::from).collect();
    match step {
        Step::Nothing | Step::Wait => return Ok(()),
        Step::SetCondition(condition) => {
            object["status"]["conditions"] = json!([condition]);
            return client.update_status(kind, "", object).await.map(drop);
        }
        Step::AddFinalizer => finalizers.push(FINALIZER.into()),
        Step::RemoveFinalizer => finalizers.retain(|finalizer| finalizer != FINALIZER),
    }

    meta::set(&mut object, "finalizers", json!(finalizers));
    client.update(kind, "", object).await.map(drop)
}

/// Reads the allocations before the Services, so that a concurrent allocation is never seen without its Service.
async fn read<N, S>(
    allocations: impl Future<Output = Result<N, Status>>,
    services: impl Future<Output = Result<S, Status>>,
) -> Result<(N, S), Status> {
    let allocations = allocations.await?;
    Ok((allocations, services.await?))
}

/// Creates missing IPAddresses and deletes leaked ones.
async fn repair(client: &Client) -> Result<(), Status> {
    let kind = kind(GROUP, "ipaddresses")?;
    let allocations =
        async { Ok((list_all(client, GROUP, "ipaddresses").await?, allocation::legacy_records(&client.state).await?)) };
    let ((addresses, legacy_records), services) = read(allocations, list_all(client, "", "services")).await?;
    allocation::delete_orphaned_records(&client.state, &legacy_records, &services).await?;

    let (missing, unused) = plan::mismatches(&services, &addresses, allocation::MANAGER);
    for (ip, service) in missing {
        match client.create(&kind, "", allocation::address_of(&ip, &service)).await {
            // The Service and its IPAddress were created between the two reads.
            Err(status) if status.reason == "AlreadyExists" => {}
            created => {
                created?;
                tracing::warn!(%ip, service = meta::name(&service), "recreated the missing IPAddress of a Service");
            }
        }
    }

    for ip in unused {
        // Delete by UID, because a newer Service may have taken the address.
        let address = addresses.iter().find(|address| meta::name(address) == ip);
        let uid = address.map(|address| meta::uid(address).to_owned());
        let options = DeleteOptions { uid, ..Default::default() };
        match client.delete(&kind, "", &ip, &options).await {
            Err(status) if !matches!(status.code(), 404 | 409) => return Err(status),
            _ => tracing::warn!(%ip, "deleted an IPAddress that no Service uses"),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    /// A Service and its IPAddress are created between the two reads.
    #[tokio::test]
    async fn repair_spares_concurrently_created_service() {
        let is_created = Cell::new(false);
        let list = async |object: Value| Ok(if is_created.replace(true) { vec![object] } else { Vec::new() });
        let service = json!({"metadata": {"name": "s"}, "spec": {"clusterIPs": ["10.0.0.1"]}});
        let address = allocation::address_of("10.0.0.1", &service);
        let (addresses, services) = read(list(address), list(service)).await.unwrap();
        let (_, leaked) = plan::mismatches(&services, &addresses, allocation::MANAGER);

        assert_eq!(leaked, Vec::<String>::new());
    }
}
