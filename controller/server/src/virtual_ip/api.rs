//! Serves the cluster's addresses to any authenticated client. It needs no quorum.

use crate::ServerState;
use crate::messaging::response::error_response;
use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use futures_util::future::BoxFuture;
use http::{Method, Request};
use skiff_api::status::Status;
use skiff_apiserver::{ExtraService, Permission, PermissionCheck, Service};
use skiff_client::addresses::{ClusterAddresses, PATH, VirtualIpStatus};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

pub fn service(server: &Arc<ServerState>) -> Service {
    Service(Arc::new(AddressService(server.clone())))
}

struct AddressService(Arc<ServerState>);

impl ExtraService for AddressService {
    fn handles(&self, path: &str) -> bool {
        path == PATH
    }

    fn required_permission(&self, _: &Method, _: &str) -> Option<Permission> {
        None
    }

    fn error_response(&self, status: &Status) -> Response {
        error_response(status)
    }

    fn handle(&self, request: Request<Body>, _: PermissionCheck) -> BoxFuture<'static, Response> {
        let server = &self.0;
        let response = if request.method() == Method::GET {
            let virtual_ip = server.virtual_ip.get().map(|ip| status(server, ip));
            axum::Json(ClusterAddresses { servers: server.servers(), virtual_ip }).into_response()
        } else {
            error_response(&Status::failure(405, "MethodNotAllowed", "this path is read-only; use GET"))
        };
        Box::pin(std::future::ready(response))
    }
}

pub fn status(server: &ServerState, ip: IpAddr) -> VirtualIpStatus {
    let mut claims = server.virtual_ip.others(ip);
    claims.insert(server.store.id(), server.virtual_ip.own.borrow().clone());
    let mut members = server.store.members();
    members.sort_by(|a, b| a.name.cmp(&b.name));

    let api = SocketAddr::new(ip, server.options.listen.port()).to_string();
    let mut status = VirtualIpStatus { address: ip.to_string(), api, ..Default::default() };
    for member in members {
        let Some(claim) = claims.get(&member.id).filter(|claim| claim.address == status.address) else { continue };
        if claim.holds {
            status.holders.push(member.name.clone());
        }
        if !claim.problem.is_empty() {
            status.problems.push(format!("{}: {}", member.name, claim.problem));
        }
        if claim.rank > 0 {
            status.candidates.push(member.name);
        }
    }
    status
}
