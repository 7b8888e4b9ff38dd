//! Serves the timeline and the servers' progress, limited to what the requester may list in the API.

use super::servers::ServerProbe;
use super::stored::{self, now_ms};
use crate::messaging::response::Reply;
use crate::messaging::router::{Call, Router};
use crate::state::features::Timeline;
use axum::body::Body;
use futures_util::stream::{self, StreamExt as _};
use skiff_api::status::Status;
use skiff_apiserver::{Permission, PermissionCheck};
use skiff_routes::timeline::{Filter, REPORT, Report};
use skiff_store::Watcher;
use skiff_timeline::IncidentTraffic as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// Until this long after its last Ingress counts, an incident's rates may not be stored yet.
const STORE_DELAY_MS: i64 = 2000;
/// A watch sends the rates that are not stored yet this often.
const RATES_PERIOD: Duration = Duration::from_millis(250);
/// A watch then ends. The next one authenticates again, and omits the incidents that were removed.
const WATCH_TIME: Duration = Duration::from_secs(60);

pub(crate) fn routes(router: &mut Router<Timeline>) {
    router.reply(&REPORT, timeline);

    let probe = Arc::new(ServerProbe::default());
    router.json(&skiff_routes::members::PROGRESS, move |call| {
        let probe = probe.clone();
        async move { Ok(probe.report(&call.server).await) }
    });
}

fn list_permission(group: &str, resource: &str, namespace: &str) -> Permission {
    let group = group.into();
    let resource = resource.into();
    let namespace = namespace.into();
    Permission { verb: "list".into(), group, resource, namespace, ..Permission::default() }
}

async fn timeline(call: Call<Timeline, Filter>) -> Result<Reply<Report>, Status> {
    let Call { server, request: filter, may: permission_check, .. } = call;
    let mut reader = ReportReader { server, filter, permission_check, has_unstored_rates: false };
    if !reader.filter.watch {
        return Ok(Reply::json(&reader.read().await?));
    }

    let changes =
        stored::watch(&reader.server).await.map_err(|error| Status::service_unavailable(error.to_string()))?;
    let first = reader.read().await?;
    let updates = stream::unfold((reader, changes), |(mut reader, mut changes)| async move {
        Some((reader.next_change(&mut changes).await?, (reader, changes)))
    });

    let reports = stream::iter([first]).chain(updates.take_until(sleep(WATCH_TIME)));
    let lines = reports.map(|report| skiff_json::to_string(&report).map(|json| json + "\n"));
    Ok(Reply::stream("application/json", Body::from_stream(lines)))
}

/// Reads one request's reports. Each has the incidents that changed since the one before.
struct ReportReader {
    server: Arc<Timeline>,
    filter: Filter,
    permission_check: PermissionCheck,
    has_unstored_rates: bool,
}

impl ReportReader {
    /// Waits for a change that the requester may see. Returns `None` if the watch cannot continue.
    async fn next_change(&mut self, changes: &mut Watcher) -> Option<Report> {
        loop {
            tokio::select! {
                batch = changes.next() => if batch.ok()?.events.is_empty() { continue },
                () = sleep(RATES_PERIOD), if self.has_unstored_rates => {}
            }
            while changes.try_next().is_some() {}
            let report = self.read().await.ok()?;
            if !report.incidents.is_empty() {
                return Some(report);
            }
        }
    }

    async fn read(&mut self) -> Result<Report, Status> {
        let server = &self.server;
        let permission_check = &self.permission_check;
        let namespace = self.filter.namespace.as_str();
        let only_namespace = Some(namespace).filter(|namespace| !namespace.is_empty());

        if !permission_check(list_permission("", "pods", namespace)).await {
            let scope =
                only_namespace.map_or("all namespaces; choose one".into(), |name| format!("the namespace {name:?}"));
            let message = format!("the timeline requires permission to list pods in {scope}");
            return Err(Status::forbidden("", "", "", &message));
        }

        let may_list_nodes = permission_check(list_permission("", "nodes", "")).await;
        // The rates are those of the whole cluster.
        let has_traffic_access = permission_check(list_permission("networking.k8s.io", "ingresses", "")).await;

        let (revision, incidents) = stored::read(server, self.filter.after)
            .await
            .map_err(|error| Status::service_unavailable(error.to_string()))?;
        let mut report = Report { now_ms: now_ms(), revision, has_traffic_access, incidents: Vec::new() };
        for (mod_revision, mut incident) in incidents.into_iter().rev() {
            if !has_traffic_access {
                incident.traffic = None;
            } else if incident.awaits_traffic(report.now_ms - STORE_DELAY_MS) {
                stored::with_traffic(server, |traffic| incident.update_traffic(traffic, report.now_ms));
                report.revision = report.revision.min(mod_revision - 1);
            }
            report.incidents.extend(incident.restricted(only_namespace, may_list_nodes));
        }

        self.filter.after = report.revision;
        self.has_unstored_rates = report.revision < revision;
        Ok(report)
    }
}
