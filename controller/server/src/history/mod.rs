//! Serves the history of sites, workloads and machines, from all nodes. See [`skiff_routes::history`].

mod merge;
pub mod problems;

use crate::messaging::router::{Call, Router};
use crate::messaging::tunnel;
use crate::state::features::History;
use axum::body::to_bytes;
use futures_util::stream::{self, StreamExt as _};
use http::StatusCode;
use merge::Merger;
use skiff_api::status::Status;
use skiff_apiserver::{Account, ApiServer, Permission, PermissionCheck};
use skiff_routes::agent::kubelet::HISTORY;
use skiff_routes::history::{Filter, InvalidQuery, NodeQuery, NodeReport, REPORT, Report};
use skiff_types::meta;
use std::time::{Duration, UNIX_EPOCH};

const NODES_AT_ONCE: usize = 16;
const NODE_TIMEOUT: Duration = Duration::from_secs(8);
/// Charged to the requester for each node that is being read, which limits their concurrent queries.
const NODE_BYTES: usize = 1 << 20;
const RESPONSE_BYTES_MAX: usize = 16 << 20;

pub(crate) fn routes(router: &mut Router<History>) {
    router.json(&REPORT, respond);
}

async fn authorize(filter: &Filter, may: &PermissionCheck) -> Result<(), Status> {
    let namespace = filter.namespace.clone();
    let (resource, scope) = match (filter.machines, namespace.is_empty()) {
        (true, true) => ("nodes", String::new()),
        (true, false) => return Err(Status::bad_request("machines belong to no namespace; omit it".to_owned())),
        (false, true) => ("pods", " in all namespaces".to_owned()),
        (false, false) => ("pods", format!(" in the namespace {namespace:?}")),
    };

    if may(Permission { verb: "list".into(), resource: resource.into(), namespace, ..Permission::default() }).await {
        return Ok(());
    }
    Err(Status::forbidden("", "", "", &format!("this history requires permission to list {resource}{scope}")))
}

fn invalid(error: InvalidQuery) -> Status {
    Status::bad_request(error.to_string())
}

async fn respond(call: Call<History, Filter>) -> Result<Report, Status> {
    let Call { server, request: filter, may, head, .. } = call;
    authorize(&filter, &may).await?;

    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let window = filter.window(now).map_err(invalid)?;
    let api = server.api.get().ok_or_else(|| Status::service_unavailable("this server is starting; try again"))?;
    let mut query = NodeQuery { filter, now, not_before: 0 };
    if !query.filter.namespace.is_empty() {
        // COMPAT(0.5): to those clients, 404 means that the server is older than this route.
        let found = api.namespace_with_origin(&query.filter.namespace).await;
        let (namespace, _) =
            found.map_err(|status| if status.code == 404 { Status::bad_request(status.message) } else { status })?;
        query.not_before = meta::creation_timestamp(&namespace).map_or(now, |time| time.as_second().unsigned_abs());
    }

    let nodes: Vec<String> = server.view.read().nodes.iter().map(|(key, _)| key.name.clone()).collect();
    let account = Account::of(&head.extensions)?;
    account.hold(nodes.len().min(NODES_AT_ONCE) * NODE_BYTES).await?;

    let requests: Vec<_> = nodes.into_iter().map(|node| query_node(api.clone(), node, query.clone())).collect();
    let mut responses = stream::iter(requests).buffer_unordered(NODES_AT_ONCE);
    let mut merger = Merger::new(window, now);
    while let Some((node, response)) = responses.next().await {
        match response {
            Ok(report) => merger.include(report).map_err(invalid)?,
            Err(Failure::TooLarge) => return Err(invalid(InvalidQuery::TooLarge)),
            Err(Failure::Missing(reason)) => merger.miss(node, reason),
        }
    }

    let path = problems::path(&server);
    let report = tokio::task::spawn_blocking(move || {
        problems::read(&path, &query, window.from).map(|problems| Report { problems, ..merger.finish() })
    });
    let report = report.await.map_err(std::io::Error::other).flatten();
    report.map_err(|error| Status::service_unavailable(format!("this server cannot read its past problems: {error}")))
}

enum Failure {
    TooLarge,
    Missing(String),
}

fn missing(reason: impl std::fmt::Display) -> Failure {
    Failure::Missing(reason.to_string())
}

async fn query_node(api: ApiServer, node: String, query: NodeQuery) -> (String, Result<NodeReport, Failure>) {
    let response = tokio::time::timeout(NODE_TIMEOUT, exchange(&api, &node, &query)).await;
    (node, response.unwrap_or_else(|_| Err(missing("its agent does not respond"))))
}

async fn exchange(api: &ApiServer, node: &str, query: &NodeQuery) -> Result<NodeReport, Failure> {
    let request = tunnel::encode(&HISTORY.endpoint, query).map_err(|status| missing(status.message))?;
    let response = api.request_node(node, request).await.map_err(|status| missing(status.message))?;
    let status = response.status();
    let body = to_bytes(response.into_body(), RESPONSE_BYTES_MAX).await.map_err(missing)?;

    match status {
        StatusCode::OK => skiff_json::from_slice(&body).map_err(missing),
        // The window was valid here, which leaves only this reason.
        StatusCode::BAD_REQUEST => Err(Failure::TooLarge),
        StatusCode::NOT_FOUND => {
            Err(missing("it runs an older version, which records no history; run `skiff upgrade`"))
        }
        _ => Err(missing(format!("it cannot read its history: {:.200}", String::from_utf8_lossy(&body)))),
    }
}
