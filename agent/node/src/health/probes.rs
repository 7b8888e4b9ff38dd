//! Connects to addresses of the cluster for a server. It sends no request, so nothing reaches a pod.

use crate::network::placement::is_foreign;
use crate::serve::Serve as _;
use axum::{Json, Router};
use futures_util::future::join_all;
use rustls::AlertDescription::AccessDenied;
use rustls::client::verify_server_name;
use rustls::pki_types::ServerName;
use rustls::server::ParsedCertificate;
use skiff_health::probe::{NO_CERTIFICATE, Outcome, PROBES_MAX, Probe, TIMEOUT};
use skiff_routes::agent::PROBES;
use skiff_tls::trust::ServerTrust;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

pub fn routes() -> Router {
    Router::new().serve(&PROBES, run_all)
}

async fn run_all(Json(probes): Json<Vec<Probe>>) -> Json<Vec<Outcome>> {
    Json(join_all(probes.into_iter().take(PROBES_MAX).map(run)).await)
}

async fn run(Probe { address, server_name, .. }: Probe) -> Outcome {
    if let Some(name) = server_name {
        return timeout(TIMEOUT, handshake(address, name)).await.unwrap_or(Outcome::Untested);
    }
    // The connection would not leave this machine.
    if !is_foreign(address.ip()) {
        return Outcome::Untested;
    }

    match timeout(TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => Outcome::Passed,
        Ok(Err(error)) => Outcome::Failed(error.kind().to_string()),
        Err(_) => Outcome::Failed("no response".into()),
    }
}

/// Only visitors know which CAs they trust. In TLS 1.3, a client's handshake ends before its own certificate is judged.
async fn handshake(address: SocketAddr, name: String) -> Outcome {
    let Ok(name) = ServerName::try_from(name) else { return Outcome::Untested };
    let Ok(stream) = TcpStream::connect(address).await else { return Outcome::Untested };

    let connector = TlsConnector::from(Arc::new(ServerTrust::Anyone.client(None)));
    let stream = match connector.connect(name.clone(), stream).await {
        Ok(stream) => stream,
        Err(error) => {
            return match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
                Some(rustls::Error::AlertReceived(AccessDenied)) => Outcome::Failed(NO_CERTIFICATE.into()),
                // The proxy may expect the PROXY protocol from this address, or be at a limit.
                _ => Outcome::Untested,
            };
        }
    };

    let leaf = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    match leaf.map(ParsedCertificate::try_from) {
        Some(Ok(leaf)) if verify_server_name(&leaf, &name).is_err() => {
            Outcome::Failed("the certificate is for other names".into())
        }
        _ => Outcome::Passed,
    }
}
