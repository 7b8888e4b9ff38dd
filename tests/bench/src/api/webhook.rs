//! Admission webhook overhead benchmark: one client creates pods without and with a webhook, then calls the webhook
//! directly.

use super::drive::ClientPool;
use super::requests::{PodRequests, Request};
use crate::samples::ResultTable;
use base64::Engine as _;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use skiff_client::{Api, kubeconfig};
use skiff_identity::{Ca, Subject};
use skiff_json::{Value, json};
use std::net::Ipv4Addr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_util::task::AbortOnDropHandle;

const REQUESTS: usize = 1000;
const CONFIGURATIONS: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";

/// The first AdmissionReview that the webhook received.
type FirstReview = Arc<OnceLock<Bytes>>;

/// The server must run on this host, because the webhook listens on loopback.
pub async fn measure(api: &Api, pods: &PodRequests, table: &mut ResultTable) -> anyhow::Result<()> {
    let ca = Ca::generate()?;
    let first_review = FirstReview::default();
    let cert_pair =
        ca.issue(&Subject::Server { name: "hook".into(), names: vec![], addresses: vec![Ipv4Addr::LOCALHOST.into()] })?;

    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let url = format!("https://{}", listener.local_addr()?);
    let mut tls = (*skiff_identity::server(ca.certificate(), &cert_pair)?).clone();
    tls.alpn_protocols.clear();
    let _serving = AbortOnDropHandle::new(tokio::spawn(serve(listener, Arc::new(tls).into(), first_review.clone())));

    let client = ClientPool::connect(api, 1).await?;
    let without_webhook = client.all(REQUESTS, |n| pods.dry_run_create(n)).await?;

    api.post(CONFIGURATIONS, &configuration(pods.namespace(), &url, ca.certificate())).await?;
    let with_webhook = async {
        let start = Instant::now();
        while first_review.get().is_none() {
            anyhow::ensure!(start.elapsed() < Duration::from_secs(10), "the server does not call the webhook at {url}");
            client.all(1, |n| pods.dry_run_create(n)).await?;
        }
        client.all(REQUESTS, |n| pods.dry_run_create(n)).await
    };
    let with_webhook = with_webhook.await;

    api.delete(&format!("{CONFIGURATIONS}/{}", pods.namespace()), &json!({})).await?;
    let with_webhook = with_webhook?;

    let webhook_api = Api::from_text(&kubeconfig(&url, ca.certificate(), &cert_pair), "of the webhook".as_ref())?;
    let body = first_review.get().cloned().unwrap_or_default();
    let review = |_| Request { method: "POST", path: "/".into(), media: "application/json", body: body.clone() };
    let webhook_only = ClientPool::connect(&webhook_api, 1).await?.all(REQUESTS, review).await?;

    for (label, elapsed) in [
        ("dry-run create, one client", without_webhook),
        ("the same with a webhook", with_webhook),
        ("the webhook alone", webhook_only),
    ] {
        table.once(label, format!("{:.3} ms each", elapsed.as_secs_f64() * 1000.0 / REQUESTS as f64));
    }
    Ok(())
}

/// Builds a webhook configuration that matches the pods of one namespace only.
fn configuration(namespace: &str, url: &str, ca: &str) -> Value {
    json!({"metadata": {"name": namespace}, "webhooks": [{
        "name": "bench.skiff.example", "admissionReviewVersions": ["v1"], "sideEffects": "None",
        "clientConfig": {"url": url, "caBundle": base64::engine::general_purpose::STANDARD.encode(ca)},
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}},
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"], "operations": ["CREATE"]}],
    }]})
}

async fn serve(listener: TcpListener, tls: TlsAcceptor, first_review: FirstReview) {
    while let Ok((socket, _)) = listener.accept().await {
        let tls = tls.clone();
        let first_review = first_review.clone();
        tokio::spawn(async move {
            socket.set_nodelay(true)?;
            let stream = hyper_util::rt::TokioIo::new(tls.accept(socket).await?);
            let service = hyper::service::service_fn(move |request| allow(request, first_review.clone()));
            anyhow::Ok(hyper::server::conn::http1::Builder::new().serve_connection(stream, service).await?)
        });
    }
}

/// Reads an AdmissionReview and allows it.
async fn allow(
    request: http::Request<hyper::body::Incoming>,
    first_review: FirstReview,
) -> anyhow::Result<http::Response<Full<Bytes>>> {
    let body = request.into_body().collect().await?.to_bytes();
    let review: Value = skiff_json::from_slice(&body)?;
    first_review.get_or_init(|| body);

    let response = json!({"uid": review["request"]["uid"], "allowed": true});
    let reply = json!({"apiVersion": review["apiVersion"], "kind": review["kind"], "response": response});
    Ok(http::Response::builder().header("content-type", "application/json").body(reply.to_string().into())?)
}
