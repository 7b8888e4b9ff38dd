//! A connection to the server behind an APIService, and small questions of this server's own over it.

use super::Aggregator;
use crate::auth::remote;
use crate::auth::user::{MASTERS, UserInfo};
use crate::reach::{Connection, Place};
use crate::relay;
use axum::body::Body;
use bytes::Bytes;
use http::header::{ACCEPT, HOST, HeaderValue};
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use rustls::pki_types::ServerName;
use skiff_api::aggregation::{ApiService, Behind};
use std::time::Duration;

/// How long a question of this server's own may take.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// The largest document that is taken of another server.
const DOCUMENT_BYTES_MAX: usize = 16 << 20;
/// Where systems keep the authorities that they trust.
const SYSTEM_ROOTS: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// The name that the server's certificate must have.
pub fn host(behind: &Behind) -> String {
    format!("{}.{}.svc", behind.name, behind.namespace)
}

fn system_roots() -> Result<String, String> {
    let named = std::env::var("SSL_CERT_FILE").ok();
    let mut places = named.as_deref().into_iter().chain(SYSTEM_ROOTS);
    places.find_map(|place| std::fs::read_to_string(place).ok()).ok_or_else(|| {
        "this machine has no file of authorities that it trusts: give the APIService a caBundle".to_owned()
    })
}

/// Connects, and shows that it is a server of this cluster that asks.
pub async fn connect(aggregator: &Aggregator, service: &ApiService) -> Result<Connection, String> {
    let behind = service.behind.as_ref().ok_or("this server answers for the group itself")?;
    let shown = aggregator.front_proxy.shown(&aggregator.context.store).await.map_err(|status| status.message)?;
    let config = match (service.is_unchecked, service.ca.as_str()) {
        (true, _) => skiff_identity::client_of_anyone(Some(&shown.own)),
        (false, "") => skiff_identity::Trust::new(&system_roots()?)
            .and_then(|trust| skiff_identity::client_with(&trust, Some(&shown.own))),
        (false, ca) => {
            skiff_identity::Trust::new(ca).and_then(|trust| skiff_identity::client_with(&trust, Some(&shown.own)))
        }
    };
    let config = config.map_err(|error| format!("the caBundle of the APIService {}: {error}", service.name))?;
    let name = ServerName::try_from(host(behind)).map_err(|error| error.to_string())?;
    let place = Place::Service {
        namespace: behind.namespace.clone(),
        name: behind.name.clone(),
        port: behind.port.to_string(),
    };
    let connection = aggregator.reach.dial(&place).await.map_err(|status| status.message)?;
    relay::secure(connection, config, name).await
}

/// Asks for a document, as somebody who may see everything.
pub async fn get(
    aggregator: &Aggregator,
    service: &ApiService,
    path: &str,
    accept: &'static str,
) -> Result<Bytes, String> {
    let user = UserInfo::new("system:kube-aggregator", [MASTERS]);
    send(aggregator, service, &user, (Method::GET, path), accept).await
}

/// Sends a request without a body in the name of a user, and gives what it is answered with.
///
/// # Errors
/// Any answer but a 200.
pub async fn send(
    aggregator: &Aggregator,
    service: &ApiService,
    user: &UserInfo,
    (method, path): (Method, &str),
    accept: &'static str,
) -> Result<Bytes, String> {
    let url = || format!("https://{}{path}", service.behind.as_ref().map(host).unwrap_or_default());
    let asked = async {
        let request = Request::builder().method(method).uri(path).body(Body::empty());
        let mut request = request.map_err(|error| error.to_string())?;
        let headers = request.headers_mut();
        headers.insert(ACCEPT, HeaderValue::from_static(accept));
        let host = service.behind.as_ref().map(host).unwrap_or_default();
        headers.insert(HOST, HeaderValue::from_str(&host).map_err(|error| error.to_string())?);
        remote::write(headers, user)?;
        let answer = relay::exchange(connect(aggregator, service).await?, request).await?;
        if answer.status() != StatusCode::OK {
            return Err(format!("bad status from {}: {}", url(), answer.status().as_u16()));
        }
        let body = Limited::new(answer.into_body(), DOCUMENT_BYTES_MAX).collect().await;
        Ok(body.map_err(|error| error.to_string())?.to_bytes())
    };
    match tokio::time::timeout(ANSWER_MAX, asked).await {
        Ok(answered) => answered.map_err(|why| format!("failing or missing response from {}: {why}", url())),
        Err(_) => Err(format!("timed out waiting for {}", url())),
    }
}
