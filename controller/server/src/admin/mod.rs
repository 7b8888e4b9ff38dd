//! Routes the administration API under `/skiff/admin/`, such as backups, upgrades and volumes.
//!
//! These requests hand out the cluster's keys or run code on every machine, so they need every permission, as the role
//! `cluster-admin` has. A rule for non-resource URLs is not enough.

mod debug;
pub mod upgrade;

use crate::credentials::token_keys;
use crate::messaging::response::error_response;
use crate::{ServerState, alerts, backup, images, reboots, settings, storage, volumes};
use axum::body::Body;
use axum::response::Response;
use futures_util::future::BoxFuture;
use http::{Method, Request};
use skiff_api::status::Status;
use skiff_apiserver::{ExtraService, Permission, PermissionCheck, Service};
use std::sync::Arc;

const PREFIX: &str = "/skiff/admin/";

pub fn service(server: &Arc<ServerState>) -> Service {
    Service(Arc::new(AdminService(server.clone())))
}

struct AdminService(Arc<ServerState>);

impl ExtraService for AdminService {
    fn handles(&self, path: &str) -> bool {
        path.starts_with(PREFIX)
    }

    fn required_permission(&self, _: &Method, _: &str) -> Option<Permission> {
        Some(Permission { verb: "*".into(), group: "*".into(), resource: "*".into(), ..Permission::default() })
    }

    fn error_response(&self, status: &Status) -> Response {
        error_response(status)
    }

    fn handle(&self, request: Request<Body>, _: PermissionCheck) -> BoxFuture<'static, Response> {
        let server = self.0.clone();
        Box::pin(async move { route(server, request).await.unwrap_or_else(|status| error_response(&status)) })
    }
}

async fn route(server: Arc<ServerState>, request: Request<Body>) -> Result<Response, Status> {
    match request.uri().path()[PREFIX.len()..].split('/').next() {
        Some("alerts") => alerts::handle(&server, request).await,
        Some("backup") => backup::handle(server, request).await,
        Some("debug") => debug::handle(&server, request).await,
        Some("reboot") => reboots::handle(&server, request).await,
        Some("settings") => settings::sync::handle(&server).await,
        Some("storage") => storage::handle(&server, request).await,
        Some("token-keys") => token_keys::handle(server, request).await,
        Some("uncopied-images") => images::copies::handle(&server).await,
        Some("upgrade") => upgrade::handle(server, request).await,
        Some("volumes") => volumes::handle(&server, request).await,
        _ => Err(Status::failure(404, "NotFound", "this server does not support the request; upgrade it")),
    }
}
