//! Forwards an administrator's request to another server.

use super::response::Reply;
use crate::ServerState;
use axum::body::Body;
use serde::Serialize;
use skiff_api::status::Status;
use skiff_client::Api;
use skiff_identity::Subject;
use skiff_routes::Route;

/// Calls a route of the server `name`, whose audit log records the request under `user`.
pub(crate) async fn request<Q: Serialize, R>(
    server: &ServerState,
    name: &str,
    user: &str,
    route: &Route<Q, R>,
    request: &Q,
) -> Result<Reply<R>, Status> {
    let json = skiff_json::to_vec(request).map_err(Status::internal_error)?;
    let response = client(server, name, user)?.send_json(&route.endpoint, json).await;
    Ok(Reply::encoded(response.map_err(unavailable)?.map(Body::new)))
}

/// Like [`request`], with a body that is encoded already.
pub(crate) async fn upload<Q, R>(
    server: &ServerState,
    name: &str,
    user: &str,
    route: &Route<Q, R>,
    body: Body,
) -> Result<Reply<R>, Status> {
    let response = client(server, name, user)?.send_body(&route.endpoint, body).await;
    Ok(Reply::encoded(response.map_err(unavailable)?.map(Body::new)))
}

fn unavailable(error: skiff_client::Error) -> Status {
    Status::service_unavailable(format!("{error:#}"))
}

pub(crate) fn client(server: &ServerState, name: &str, user: &str) -> Result<Api, Status> {
    let member = server.store.members().into_iter().find(|member| member.name == name);
    let member = member.ok_or_else(|| Status::bad_request(format!("the cluster has no server {name:?}")))?;

    // A server's own certificate has no permissions in the API. This one exists only for the request.
    let admin = Subject::User { name: user.into(), group: Some("system:masters".into()) };
    let pair = server.cluster_ca.ca().issue(&admin).map_err(Status::internal_error)?;
    let config =
        skiff_client::kubeconfig(&format!("https://{}", member.client_addr), &server.cluster_ca.bundle(), &pair);
    Api::from_text(&config, name.as_ref()).map_err(Status::internal_error)
}
