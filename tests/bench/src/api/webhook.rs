//! What a webhook on the path costs a write, beside what its own answer takes: one client creates pods without it and with it, then asks it directly.

use super::drive::Drivers;
use super::requests::{Pods, Request};
use crate::samples::Table;
use base64::Engine as _;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use serde_json::{Value, json};
use skiff_client::{Api, kubeconfig};
use skiff_identity::{Ca, Subject};
use std::net::Ipv4Addr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_util::task::AbortOnDropHandle;

const REQUESTS: usize = 1000;
const CONFIGURATIONS: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";

/// The first review that the webhook was sent.
type Heard = Arc<OnceLock<Bytes>>;

/// The server must be on this machine: the webhook listens on the loopback.
pub async fn measure(api: &Api, pods: &Pods, table: &mut Table) -> anyhow::Result<()> {
    let (ca, heard) = (Ca::generate()?, Heard::default());
    let own =
        ca.issue(&Subject::Server { name: "hook".into(), names: vec![], addresses: vec![Ipv4Addr::LOCALHOST.into()] })?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let url = format!("https://{}", listener.local_addr()?);
    let mut tls = (*skiff_identity::server(ca.certificate(), &own)?).clone();
    tls.alpn_protocols.clear();
    let _serving = AbortOnDropHandle::new(tokio::spawn(serve(listener, Arc::new(tls).into(), heard.clone())));

    let one = Drivers::connect(api, 1).await?;
    let without = one.all(REQUESTS, |n| pods.try_create(n)).await?;
    api.post(CONFIGURATIONS, &configuration(pods.namespace(), &url, ca.certificate())).await?;
    let with = async {
        let begun = Instant::now();
        while heard.get().is_none() {
            anyhow::ensure!(begun.elapsed() < Duration::from_secs(10), "the server does not ask the webhook at {url}");
            one.all(1, |n| pods.try_create(n)).await?;
        }
        one.all(REQUESTS, |n| pods.try_create(n)).await
    };
    let with = with.await;
    api.delete(&format!("{CONFIGURATIONS}/{}", pods.namespace()), &json!({})).await?;
    let with = with?;

    let hook = Api::from_text(&kubeconfig(&url, ca.certificate(), &own), "of the webhook".as_ref())?;
    let body = heard.get().cloned().unwrap_or_default();
    let review = |_| Request { method: "POST", path: "/".into(), media: "application/json", body: body.clone() };
    let alone = Drivers::connect(&hook, 1).await?.all(REQUESTS, review).await?;
    for (what, took) in
        [("create, dry, one client", without), ("the same with a webhook", with), ("the webhook alone", alone)]
    {
        table.once(what, format!("{:.3} ms each", took.as_secs_f64() * 1000.0 / REQUESTS as f64));
    }
    Ok(())
}

/// Asked for the pods of one namespace, and of no other.
fn configuration(namespace: &str, url: &str, ca: &str) -> Value {
    json!({"metadata": {"name": namespace}, "webhooks": [{
        "name": "bench.skiff.example", "admissionReviewVersions": ["v1"], "sideEffects": "None",
        "clientConfig": {"url": url, "caBundle": base64::engine::general_purpose::STANDARD.encode(ca)},
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}},
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"], "operations": ["CREATE"]}],
    }]})
}

async fn serve(listener: TcpListener, tls: TlsAcceptor, heard: Heard) {
    while let Ok((socket, _)) = listener.accept().await {
        let (tls, heard) = (tls.clone(), heard.clone());
        tokio::spawn(async move {
            socket.set_nodelay(true)?;
            let stream = hyper_util::rt::TokioIo::new(tls.accept(socket).await?);
            let service = hyper::service::service_fn(move |request| allow(request, heard.clone()));
            anyhow::Ok(hyper::server::conn::http1::Builder::new().serve_connection(stream, service).await?)
        });
    }
}

/// Reads a review, and says yes.
async fn allow(
    request: http::Request<hyper::body::Incoming>,
    heard: Heard,
) -> anyhow::Result<http::Response<Full<Bytes>>> {
    let body = request.into_body().collect().await?.to_bytes();
    let review: Value = serde_json::from_slice(&body)?;
    heard.get_or_init(|| body);
    let response = json!({"uid": review["request"]["uid"], "allowed": true});
    let answer = json!({"apiVersion": review["apiVersion"], "kind": review["kind"], "response": response});
    Ok(http::Response::builder().header("content-type", "application/json").body(answer.to_string().into())?)
}
