//! Serves `skiff member` and `skiff ca`. COMPAT(0.4): those clients reach the same handlers by gRPC.

use crate::ServerState;
use crate::credentials::ca::RotationHandler;
use crate::membership::members;
use crate::messaging::router::Router;
use skiff_api::status::Status;
use skiff_client::members::{members_of, rotation_of};
use skiff_fleet::NodeApiError;
use skiff_routes::ca::{ROTATE, Rotation, STATUS, Step};
use skiff_routes::members::{LIST, REMOVE};

pub(super) fn routes(router: &mut Router<ServerState>) {
    router.json(&LIST, async |call| Ok(members_of(members::list(&call.server).await)));
    router.json(&REMOVE, async |call| {
        members::remove(&call.server, &call.request).await.map(members_of).map_err(status_of)
    });
    router.json(&STATUS, async |call| rotate(&call.server, None).await);
    router.json(&ROTATE, async |call| rotate(&call.server, Some(call.request)).await);
}

async fn rotate(server: &ServerState, step: Option<Step>) -> Result<Rotation, Status> {
    let rotation = RotationHandler::of(server).handle(step.map_or("", Step::as_str), &server.cluster_ca).await;
    rotation.map(rotation_of).map_err(status_of)
}

fn status_of(error: NodeApiError) -> Status {
    match error {
        NodeApiError::Unavailable(message) => Status::service_unavailable(message),
        NodeApiError::Rejected(message) | NodeApiError::Duplicate(message) => Status::failure(409, "Conflict", message),
    }
}
