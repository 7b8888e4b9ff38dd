//! Forwards an administrator's request to another server.

use crate::ServerState;
use axum::body::Body;
use axum::response::Response;
use skiff_api::status::Status;
use skiff_client::Api;
use skiff_identity::Subject;

/// Posts `body` to `path` on the server `name`, whose audit log records the request under `user`.
pub(crate) async fn to_server(
    server: &ServerState,
    name: &str,
    user: &str,
    path: &str,
    body: Body,
) -> Result<Response, Status> {
    let member = server.store.members().into_iter().find(|member| member.name == name);
    let member = member.ok_or_else(|| Status::bad_request(format!("the cluster has no server {name:?}")))?;

    // A server's own certificate has no permissions in the API. This one exists only for the request.
    let admin = Subject::User { name: user.into(), group: Some("system:masters".into()) };
    let pair = server.cluster_ca.ca().issue(&admin).map_err(Status::internal_error)?;
    let config =
        skiff_client::kubeconfig(&format!("https://{}", member.client_addr), &server.cluster_ca.bundle(), &pair);
    let api = Api::from_text(&config, name.as_ref()).map_err(Status::internal_error)?;

    let response = api.upload(path, body).await;
    Ok(response.map_err(|error| Status::service_unavailable(format!("{error:#}")))?.map(Body::new))
}
