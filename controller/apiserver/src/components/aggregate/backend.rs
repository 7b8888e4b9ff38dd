//! Connects to the extension server behind an APIService, and sends this server's own requests to it.

use super::Aggregator;
use crate::components::auth::remote;
use crate::components::auth::user::{MASTERS, UserInfo};
use crate::outbound::dialer::{Connection, DialTarget};
use crate::outbound::relay;
use axum::body::Body;
use bytes::Bytes;
use http::header::{ACCEPT, HOST, HeaderValue};
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use rustls::pki_types::ServerName;
use skiff_api::aggregation::{ApiService, ServiceBackend};
use skiff_tls::trust::ServerTrust;
use std::time::Duration;

/// Timeout for this server's own requests.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a response from an extension server.
const DOCUMENT_BYTES_MAX: usize = 16 << 20;

/// The name that the server's certificate must have.
pub fn host(backend: &ServiceBackend) -> String {
    format!("{}.{}.svc", backend.name, backend.namespace)
}

fn system_trust() -> Result<ServerTrust, String> {
    let roots = skiff_tls::roots::system();
    if roots.is_empty() {
        return Err("no system CA bundle found; set caBundle in the APIService".into());
    }
    Ok(ServerTrust::Cas(roots.into()))
}

/// Connects with TLS, using the front proxy client certificate.
pub async fn connect(aggregator: &Aggregator, service: &ApiService) -> Result<Connection, String> {
    let backend = service.backend.as_ref().ok_or("the API group is served locally")?;
    let credentials =
        aggregator.front_proxy.credentials(&aggregator.context.store).await.map_err(|status| status.message)?;
    let config = match (service.skips_tls_verify, service.ca.as_str()) {
        (true, _) => skiff_identity::insecure_client(Some(&credentials.own)),
        (false, "") => Ok(skiff_identity::client_trusting(system_trust()?, Some(&credentials.own))),
        (false, ca) => {
            skiff_identity::Trust::new(ca).and_then(|trust| skiff_identity::client_with(&trust, Some(&credentials.own)))
        }
    };
    let config = config.map_err(|error| format!("invalid caBundle in APIService {}: {error}", service.name))?;
    let name = ServerName::try_from(host(backend)).map_err(|error| error.to_string())?;

    let target = DialTarget::Service {
        namespace: backend.namespace.clone(),
        name: backend.name.clone(),
        port: backend.port.to_string(),
    };
    let connection = aggregator.dialer.dial(&target).await.map_err(|status| status.message)?;
    relay::secure(connection, config, name).await
}

/// Fetches a document as a member of `system:masters`.
pub async fn get(
    aggregator: &Aggregator,
    service: &ApiService,
    path: &str,
    accept: &'static str,
) -> Result<Bytes, String> {
    let user = UserInfo::new("system:kube-aggregator", [MASTERS]);
    send(aggregator, service, &user, (Method::GET, path), accept).await
}

/// Sends a request without a body on behalf of a user, and returns the response body.
///
/// # Errors
/// The request fails, or the status is not 200.
pub async fn send(
    aggregator: &Aggregator,
    service: &ApiService,
    user: &UserInfo,
    (method, path): (Method, &str),
    accept: &'static str,
) -> Result<Bytes, String> {
    let url = || format!("https://{}{path}", service.backend.as_ref().map(host).unwrap_or_default());

    let exchange = async {
        let request = Request::builder().method(method).uri(path).body(Body::empty());
        let mut request = request.map_err(|error| error.to_string())?;
        let headers = request.headers_mut();
        headers.insert(ACCEPT, HeaderValue::from_static(accept));
        let host = service.backend.as_ref().map(host).unwrap_or_default();
        headers.insert(HOST, HeaderValue::from_str(&host).map_err(|error| error.to_string())?);
        remote::write(headers, user)?;

        let response = relay::exchange(connect(aggregator, service).await?, request).await?;
        if response.status() != StatusCode::OK {
            return Err(format!("bad status from {}: {}", url(), response.status().as_u16()));
        }
        let body = Limited::new(response.into_body(), DOCUMENT_BYTES_MAX).collect().await;
        Ok(body.map_err(|error| error.to_string())?.to_bytes())
    };

    match tokio::time::timeout(REQUEST_TIMEOUT, exchange).await {
        Ok(result) => result.map_err(|reason| format!("{} did not respond successfully: {reason}", url())),
        Err(_) => Err(format!("timed out waiting for {}", url())),
    }
}
