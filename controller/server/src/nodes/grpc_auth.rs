//! Authenticates and authorizes gRPC calls before the request body is read.
//!
//! Every call except `Join` needs the certificate of a node, an administrator or a server; a node's name is attached to
//! the request. `Join` is unauthenticated, so its message size, concurrency and duration are limited.

use crate::credentials::{cert_check, holder};
use crate::nodes::join_limiter::JoinLimiter;
use axum::body::Body;
use http::{HeaderValue, Request, Response};
use skiff_apiserver::{GrpcService, PeerCertificate, PeerSource};
use skiff_fleet::{FleetService, NodeName, Trusted};
use skiff_health::placement::SOURCE_HEADER;
use skiff_identity::Trust;
use skiff_proto::fleet::fleet_server::FleetServer;
use skiff_store::Store;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use tower::Service as _;

/// The only call that needs no client certificate.
const JOIN: &str = "/skiff.fleet.v1.Fleet/Join";
/// A token, name, CSR and address are well below this for any common key type.
const JOIN_BYTES_MAX: usize = 64 << 10;
/// A node's snapshot includes all of its pods and the cluster's Services.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// Wraps `fleet` with authentication.
pub fn grpc_service(fleet: FleetService, members: Store, trust: Trust) -> GrpcService {
    let view = fleet.sessions.view.clone();
    let anonymous = FleetServer::new(fleet.clone()).max_decoding_message_size(JOIN_BYTES_MAX);
    let authenticated = FleetServer::new(fleet)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let joins = JoinLimiter::default();

    Arc::new(move |mut request| {
        let certificate = request.extensions().get::<Option<PeerCertificate>>().cloned().flatten();
        let certificate = certificate.or_else(|| request.extensions().get::<PeerCertificate>().cloned());
        let validity = certificate
            .as_ref()
            .map_or(Ok(()), |certificate| cert_check::check(&view, &members, &trust, &certificate.der));
        let is_authenticated = certificate.is_some_and(|certificate| attach_identity(&mut request, &certificate.der));

        let source_address = request.extensions().get::<PeerSource>();
        let client_ip = source_address.map(|source| source.address.to_canonical());
        let source_address = source_address.map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |source| source.network);
        let mut anonymous = anonymous.clone();
        let mut authenticated = authenticated.clone();
        let joins = joins.clone();
        Box::pin(async move {
            // A removed node may rejoin under the same limits as any other caller.
            if request.uri().path() == JOIN {
                let call = async { anonymous.call(request).await.map(|response| response.map(Body::new)) };
                return joins.bounded(source_address, call).await;
            }

            if let Err(reason) = validity {
                return unauthenticated(&reason);
            }
            if !is_authenticated {
                return unauthenticated("a node certificate is required; join the cluster first");
            }
            match authenticated.call(request).await {
                Ok(mut response) => {
                    // A node learns from it whether it is behind NAT.
                    if let Some(address) = client_ip.and_then(|ip| HeaderValue::try_from(ip.to_string()).ok()) {
                        response.headers_mut().insert(SOURCE_HEADER, address);
                    }
                    response.map(Body::new)
                }
                Err(never) => match never {},
            }
        })
    })
}

/// Attaches the identity from a DER certificate to the request. Returns whether it may make fleet calls.
fn attach_identity(request: &mut Request<Body>, der: &[u8]) -> bool {
    let name = holder::node_name(der);
    let is_trusted = holder::is_trusted(der);
    let is_authenticated = name.is_some() || is_trusted;
    if let Some(name) = name {
        request.extensions_mut().insert(NodeName(name));
    }
    if is_trusted {
        request.extensions_mut().insert(Trusted);
    }
    is_authenticated
}

fn unauthenticated(reason: &str) -> Response<Body> {
    tonic::Status::unauthenticated(reason).into_http()
}
