//! Whether the servers behind APIServices answer. A task looks after each, so that one that is silent delays no word of the others.

use super::ask;
use crate::client::Client;
use crate::storage::keys;
use crate::storage::read::Fresh;
use futures_util::future::select_ok;
use skiff_api::aggregation::{self, ApiService, Verdict};
use skiff_api::kinds::{self, Kind};
use skiff_api::status::Status;
use skiff_store::Term;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::task::AbortOnDropHandle;

/// How often who answers is asked whether they still do.
pub const EVERY: Duration = Duration::from_secs(30);
/// The same for who does not, at first; each time twice as long.
pub const AGAIN_MIN: Duration = Duration::from_millis(500);
pub const AGAIN_MAX: Duration = Duration::from_secs(2);
/// How often it is tried once more, all at the same time, before a group is said to be unavailable: one of several pods may be ill, and each attempt is at any of them.
const FURTHER_ATTEMPTS: usize = 4;

pub fn kind() -> Result<Arc<Kind>, Status> {
    let found = kinds::by_resource(aggregation::FIRST, "v1", "apiservices");
    found.ok_or_else(|| Status::internal_error("APIServices are no kind of this server"))
}

struct Judge {
    term: Term,
    service: Arc<ApiService>,
    _task: AbortOnDropHandle<()>,
}

/// By the APIService's name.
#[derive(Default)]
pub struct Judges(BTreeMap<String, Judge>);

impl Judges {
    /// From now on these are looked after, and no others. `client` writes in this term.
    pub fn attend(&mut self, client: &Client, term: Term, services: Vec<Arc<ApiService>>) {
        self.0.retain(|_, judge| judge.term == term && services.contains(&judge.service));
        for service in services {
            self.0.entry(service.name.clone()).or_insert_with(|| {
                let task = tokio::spawn(attend(client.clone(), service.clone()));
                Judge { term, service, _task: AbortOnDropHandle::new(task) }
            });
        }
    }
}

async fn attend(client: Client, service: Arc<ApiService>) {
    let mut again = AGAIN_MIN;
    loop {
        let is_well = judge(&client, &service).await.unwrap_or_else(|status| {
            // Somebody else changed it meanwhile, or this server leads no longer: the next look tells.
            tracing::debug!(%status, service = service.name, "its condition could not be written");
            false
        });
        tokio::time::sleep(if is_well { EVERY } else { again }).await;
        again = if is_well { AGAIN_MIN } else { (again * 2).min(AGAIN_MAX) };
    }
}

/// Looks whether somebody answers for the group, and writes it down where that has changed; whether they do.
async fn judge(client: &Client, service: &ApiService) -> Result<bool, Status> {
    let verdict = look(client, service).await?;
    let kind = kind()?;
    if let Some(mut object) = client.find(&kind, "", &service.name).await?
        && let Some(status) = aggregation::judged(&object, &verdict, client.outside().now())
    {
        object["status"] = status;
        client.update_status(&kind, "", object).await?;
    }
    Ok(verdict.is_available)
}

async fn look(client: &Client, service: &ApiService) -> Result<Verdict, Status> {
    let state = &client.state;
    let Some(behind) = &service.behind else { return Ok(aggregation::local()) };
    let key = keys::object_of("", "services", &behind.namespace, &behind.name);
    let found = state.read_key(&key, Fresh::Local).await?.map(|service| service.decode());
    let slices = state.reach.slices(&behind.namespace, &behind.name).await?;
    if let Some(missing) = aggregation::missing(behind, found.as_ref(), &slices) {
        return Ok(missing);
    }
    let path = service.path();
    let attempt = || ask::get(&state.aggregator, service, &path, "application/json");
    if attempt().await.is_ok() {
        return Ok(Verdict::passed());
    }
    let further = (0..FURTHER_ATTEMPTS).map(|_| Box::pin(attempt()));
    Ok(select_ok(further).await.map_or_else(Verdict::unanswered, |_| Verdict::passed()))
}
