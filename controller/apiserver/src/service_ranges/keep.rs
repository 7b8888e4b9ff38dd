//! ServiceCIDRs and IPAddresses, looked after by the server where the store is led: ranges become ready, and end when their addresses are gone; an address that somebody
//! took out of the store comes back.

use super::plan::{self, FINALIZER, Step};
use super::{GROUP, OWN, ServiceRanges};
use crate::allocation;
use crate::client::Client;
use crate::storage::encode::Stored;
use crate::storage::keys;
use crate::verbs::deletion::DeleteOptions;
use serde_json::{Value, json};
use skiff_api::kinds::{self, Kind};
use skiff_api::meta;
use skiff_api::status::Status;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// How often it is looked whether addresses and Services fit each other, as upstream does.
const REPAIR_EVERY: Duration = Duration::from_secs(180);
/// How often a range is looked at that waits for its end.
const AGAIN: Duration = Duration::from_secs(1);

fn kind(group: &str, resource: &str) -> Result<Arc<Kind>, Status> {
    kinds::by_resource(group, "v1", resource).ok_or_else(Status::no_such_resource)
}

async fn all(client: &Client, group: &str, resource: &str) -> Result<Vec<Value>, Status> {
    let found = client.state.scan(&keys::prefix_of(group, resource)).await?;
    Ok(found.kvs.iter().map(|kv| Stored::of(kv).decode()).collect())
}

/// Makes the ServiceCIDR of the server's own range where it is missing.
pub async fn ensure(client: &Client) -> Result<(), Status> {
    let kind = kind(GROUP, "servicecidrs")?;
    if client.find(&kind, "", OWN).await?.is_some() {
        return Ok(());
    }
    let ranges: Vec<_> = client.state.config.service_cidrs().iter().map(ToString::to_string).collect();
    let object = json!({"metadata": {"name": OWN, "finalizers": [FINALIZER]}, "spec": {"cidrs": ranges}});
    let mut made = match client.create(&kind, "", object).await {
        Err(status) if status.reason == "AlreadyExists" => return Ok(()),
        made => made?,
    };
    let at = meta::format_time(client.outside().now());
    made["status"] = json!({"conditions": [{
        "type": super::READY, "status": "True", "lastTransitionTime": at, "reason": "",
        "message": "Kubernetes default Service CIDR is ready",
    }]});
    client.update_status(&kind, "", made).await.map(drop)
}

/// Keeps all that, while this server leads the store.
pub async fn keep(client: Client, ranges: ServiceRanges) {
    let state = client.state.clone();
    let mut leadership = state.store.store().leadership();
    let mut changes = ranges.0.reached();
    let mut repair_at = Instant::now();
    loop {
        let leading = leadership.borrow_and_update().clone();
        changes.mark_unchanged();
        let is_ready = state.ready.load(Ordering::Acquire);
        let mut wait = if is_ready { REPAIR_EVERY } else { AGAIN };
        if is_ready && leading.is_leader() {
            let client = client.fenced(leading.term);
            if Instant::now() >= repair_at && repair(&client).await.is_ok() {
                repair_at = Instant::now() + REPAIR_EVERY;
            }
            if !matches!(tend(&client).await, Ok(true)) {
                wait = AGAIN;
            }
        } else {
            repair_at = Instant::now();
        }
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() { return },
            Ok(()) = changes.changed(), if is_ready => {}
            () = tokio::time::sleep(wait) => {}
        }
    }
}

/// Does what is to be done about each range; whether nothing is left to wait for.
async fn tend(client: &Client) -> Result<bool, Status> {
    ensure(client).await?;
    let (kind, there) = (kind(GROUP, "servicecidrs")?, all(client, GROUP, "servicecidrs").await?);
    let taken: Vec<IpAddr> = match there.iter().any(meta::is_being_deleted) {
        true => {
            let addresses = all(client, GROUP, "ipaddresses").await?;
            let ours =
                addresses.iter().filter(|one| meta::label(one, allocation::MANAGED_BY) == Some(allocation::MANAGER));
            ours.filter_map(|one| meta::name(one).parse().ok()).collect()
        }
        false => Vec::new(),
    };
    let mut is_done = !there.iter().any(meta::is_being_deleted);
    for object in &there {
        let step = plan::step(object, &there, &taken, client.outside().now());
        if matches!(step, Step::Nothing | Step::Later) {
            continue;
        }
        is_done = false;
        match carry_out(client, &kind, object.clone(), step).await {
            Err(status) if !matches!(status.code(), 404 | 409) => return Err(status),
            _ => {}
        }
    }
    Ok(is_done)
}

async fn carry_out(client: &Client, kind: &Kind, mut object: Value, step: Step) -> Result<(), Status> {
    let mut finalizers: Vec<String> = meta::finalizers(&object).into_iter().map(String::from).collect();
    match step {
        Step::Nothing | Step::Later => return Ok(()),
        Step::Say(condition) => {
            object["status"]["conditions"] = json!([condition]);
            return client.update_status(kind, "", object).await.map(drop);
        }
        Step::Hold => finalizers.push(FINALIZER.into()),
        Step::LetGo => finalizers.retain(|one| one != FINALIZER),
    }
    meta::set(&mut object, "finalizers", json!(finalizers));
    client.update(kind, "", object).await.map(drop)
}

/// What is noted, and then the Services: an address that is taken meanwhile is not seen without the Service that has it.
async fn read<N, S>(
    noted: impl Future<Output = Result<N, Status>>,
    services: impl Future<Output = Result<S, Status>>,
) -> Result<(N, S), Status> {
    let noted = noted.await?;
    Ok((noted, services.await?))
}

/// Notes addresses that are not, and forgets those that no Service has.
async fn repair(client: &Client) -> Result<(), Status> {
    let kind = kind(GROUP, "ipaddresses")?;
    let noted = async { Ok((all(client, GROUP, "ipaddresses").await?, allocation::earlier(&client.state).await?)) };
    let ((addresses, earlier), services) = read(noted, all(client, "", "services")).await?;
    allocation::forget(&client.state, &earlier, &services).await?;
    let (missing, left) = plan::misfits(&services, &addresses, allocation::MANAGER);
    for (ip, service) in missing {
        match client.create(&kind, "", allocation::address_of(&ip, &service)).await {
            // The Service was made while we looked, with its address.
            Err(status) if status.reason == "AlreadyExists" => {}
            made => {
                made?;
                tracing::warn!(%ip, service = meta::name(&service), "the address of a Service was not noted; it is now");
            }
        }
    }
    for ip in left {
        // It may belong to a Service that was made since.
        let version = addresses.iter().find(|one| meta::name(one) == ip).map(|one| meta::uid(one).to_owned());
        let options = DeleteOptions { uid: version, ..Default::default() };
        match client.delete(&kind, "", &ip, &options).await {
            Err(status) if !matches!(status.code(), 404 | 409) => return Err(status),
            _ => tracing::warn!(%ip, "an address that no Service has was noted; it is free now"),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    /// Between the first look and the second, a Service was made with its address.
    #[tokio::test]
    async fn who_comes_while_it_is_looked_keeps_its_address() {
        let is_made = Cell::new(false);
        let look = async |object: Value| Ok(if is_made.replace(true) { vec![object] } else { Vec::new() });
        let service = json!({"metadata": {"name": "s"}, "spec": {"clusterIPs": ["10.0.0.1"]}});
        let address = allocation::address_of("10.0.0.1", &service);
        let (addresses, services) = read(look(address), look(service)).await.unwrap();
        let (_, left) = plan::misfits(&services, &addresses, allocation::MANAGER);
        assert_eq!(left, Vec::<String>::new());
    }
}
