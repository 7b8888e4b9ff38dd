//! Serves `GET /skiff/timeline` and `GET /skiff/servers`, limited to what the requester may list in the API.
//!
//! With `watch=true`, the timeline's response is a line with a report, and then another for each change.

use super::servers::ServerProbe;
use super::stored::{self, now_ms};
use crate::ServerState;
use crate::messaging::response::error_response;
use axum::Json;
use axum::body::Body;
use axum::extract::Query;
use axum::response::{IntoResponse as _, Response};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt as _};
use http::header::CONTENT_TYPE;
use http::{Method, Request, Uri};
use skiff_api::status::Status;
use skiff_apiserver::{ExtraService, Permission, PermissionCheck, Service};
use skiff_store::Watcher;
use skiff_timeline::{PATH, Report};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const SERVERS: &str = "/skiff/servers";
/// Until this long after its last Ingress counts, an incident's rates may not be stored yet.
const STORE_DELAY_MS: i64 = 2000;
/// A watch sends the rates that are not stored yet this often.
const RATES_PERIOD: Duration = Duration::from_millis(250);
/// A watch then ends. The next one authenticates again, and omits the incidents that were removed.
const WATCH_TIME: Duration = Duration::from_secs(60);

pub fn service(server: &Arc<ServerState>) -> Service {
    Service(Arc::new(TimelineService(server.clone(), Arc::default())))
}

struct TimelineService(Arc<ServerState>, Arc<ServerProbe>);

#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct Filter {
    /// Empty for all namespaces.
    namespace: String,
    after: u64,
    watch: bool,
}

fn list_permission(group: &str, resource: &str, namespace: &str) -> Permission {
    let group = group.into();
    let resource = resource.into();
    let namespace = namespace.into();
    Permission { verb: "list".into(), group, resource, namespace, ..Permission::default() }
}

impl ExtraService for TimelineService {
    fn handles(&self, path: &str) -> bool {
        path == PATH || path == SERVERS
    }

    /// The timeline's permissions depend on the query.
    fn required_permission(&self, _: &Method, path: &str) -> Option<Permission> {
        (path == SERVERS).then(|| list_permission("", "nodes", ""))
    }

    fn error_response(&self, status: &Status) -> Response {
        error_response(status)
    }

    fn handle(&self, request: Request<Body>, permission_check: PermissionCheck) -> BoxFuture<'static, Response> {
        let server = self.0.clone();
        let probe = self.1.clone();
        let (request, _) = request.into_parts();

        Box::pin(async move {
            let response = match (request.method, request.uri.path()) {
                (Method::GET, SERVERS) => Ok(Json(probe.report(&server).await).into_response()),
                (Method::GET, _) => timeline(server, &request.uri, permission_check).await,
                _ => Err(Status::failure(405, "MethodNotAllowed", "this path is read-only; use GET")),
            };
            response.unwrap_or_else(|status| error_response(&status))
        })
    }
}

async fn timeline(server: Arc<ServerState>, uri: &Uri, permission_check: PermissionCheck) -> Result<Response, Status> {
    let Query(filter) = Query::try_from_uri(uri).map_err(|error| Status::bad_request(error.body_text()))?;
    let mut reader = ReportReader { server, filter, permission_check, has_unstored_rates: false };
    if !reader.filter.watch {
        return Ok(Json(reader.read().await?).into_response());
    }

    let changes =
        stored::watch(&reader.server).await.map_err(|error| Status::service_unavailable(error.to_string()))?;
    let first = reader.read().await?;
    let updates = stream::unfold((reader, changes), |(mut reader, mut changes)| async move {
        Some((reader.next_change(&mut changes).await?, (reader, changes)))
    });

    let reports = stream::iter([first]).chain(updates.take_until(sleep(WATCH_TIME)));
    let lines = reports.map(|report| skiff_json::to_string(&report).map(|json| json + "\n"));
    Ok(([(CONTENT_TYPE, "application/json")], Body::from_stream(lines)).into_response())
}

/// Reads one request's reports. Each has the incidents that changed since the one before.
struct ReportReader {
    server: Arc<ServerState>,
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
