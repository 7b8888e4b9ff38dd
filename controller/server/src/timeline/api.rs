//! Serves `GET /skiff/timeline` and `GET /skiff/servers`, limited to what the requester may list in the API.

use super::servers::ServerProbe;
use super::stored::{self, now_ms};
use crate::ServerState;
use crate::admin::error_response;
use axum::Json;
use axum::body::Body;
use axum::extract::Query;
use axum::response::{IntoResponse as _, Response};
use futures_util::future::BoxFuture;
use http::{Method, Request, Uri};
use skiff_api::status::Status;
use skiff_apiserver::{ExtraService, Permission, PermissionCheck, Service};
use skiff_timeline::{PATH, Report};
use std::sync::Arc;

const SERVERS: &str = "/skiff/servers";
/// Until this long after its last Ingress counts, an incident's rates may not be stored yet.
const STORE_DELAY_MS: i64 = 2000;

pub fn service(shared: &Arc<ServerState>) -> Service {
    Service(Arc::new(TimelineService(shared.clone(), Arc::default())))
}

struct TimelineService(Arc<ServerState>, Arc<ServerProbe>);

#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct Filter {
    /// Empty for all namespaces.
    namespace: String,
    after: u64,
}

fn list(group: &str, resource: &str, namespace: &str) -> Permission {
    let (group, resource, namespace) = (group.into(), resource.into(), namespace.into());
    Permission { verb: "list".into(), group, resource, namespace, ..Permission::default() }
}

impl ExtraService for TimelineService {
    fn handles(&self, path: &str) -> bool {
        path == PATH || path == SERVERS
    }

    /// The timeline's permissions depend on the query.
    fn required_permission(&self, _: &Method, path: &str) -> Option<Permission> {
        (path == SERVERS).then(|| list("", "nodes", ""))
    }

    fn error_response(&self, status: &Status) -> Response {
        error_response(status)
    }

    fn handle(&self, request: Request<Body>, may: PermissionCheck) -> BoxFuture<'static, Response> {
        let (shared, probe, (request, _)) = (self.0.clone(), self.1.clone(), request.into_parts());
        Box::pin(async move {
            let response = match (request.method, request.uri.path()) {
                (Method::GET, SERVERS) => Ok(Json(probe.report(&shared).await).into_response()),
                (Method::GET, _) => report(&shared, &request.uri, may).await.map(|report| Json(report).into_response()),
                _ => Err(Status::failure(405, "MethodNotAllowed", "this path is read-only; use GET")),
            };
            response.unwrap_or_else(|status| error_response(&status))
        })
    }
}

async fn report(shared: &ServerState, uri: &Uri, may: PermissionCheck) -> Result<Report, Status> {
    let Query(Filter { namespace, after }) =
        Query::try_from_uri(uri).map_err(|e| Status::bad_request(e.body_text()))?;
    let only = Some(namespace.as_str()).filter(|namespace| !namespace.is_empty());
    if !may(list("", "pods", &namespace)).await {
        let scope = only.map_or("all namespaces; choose one".into(), |name| format!("the namespace {name:?}"));
        return Err(Status::forbidden(
            "",
            "",
            "",
            &format!("the timeline requires permission to list pods in {scope}"),
        ));
    }
    let may_list_nodes = may(list("", "nodes", "")).await;
    // The rates are those of the whole cluster.
    let has_traffic_access = may(list("networking.k8s.io", "ingresses", "")).await;
    let (revision, found) =
        stored::read(shared, after).await.map_err(|e| Status::service_unavailable(e.to_string()))?;
    let mut report = Report { now_ms: now_ms(), revision, has_traffic_access, incidents: Vec::new() };
    for (changed, mut incident) in found.into_iter().rev() {
        if !has_traffic_access {
            incident.traffic = None;
        } else if incident.awaits_traffic(report.now_ms - STORE_DELAY_MS) {
            stored::with_traffic(shared, |traffic| incident.update_traffic(traffic, report.now_ms));
            report.revision = report.revision.min(changed - 1);
        }
        report.incidents.extend(incident.restricted(only, may_list_nodes));
    }
    Ok(report)
}
