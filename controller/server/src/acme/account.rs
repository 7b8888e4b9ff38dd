//! The configured ACME server, and the cluster's account there. That is created once, and stored in a Secret.

use super::retry_after::RetryAfter;
use super::secrets;
use anyhow::{Context as _, ensure};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt as _, Limited};
use instant_acme::{Account, BodyWrapper, BytesResponse, Error, HttpClient, NewAccount};
use sha2::{Digest as _, Sha256};
use skiff_apiserver::Client;
use skiff_view::Key;
use std::time::Duration;

pub const SYSTEM: &str = "kube-system";
/// The ConfigMap that specifies the ACME server.
pub const CONFIG: &str = "skiff-acme";
const ACCOUNTS: &str = "skiff-acme-accounts";
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Names the program and its library (RFC 8555, section 6.1).
const USER_AGENT: &str = concat!("skiff/", env!("CARGO_PKG_VERSION"), " instant-acme");

pub struct Https(reqwest::Client, RetryAfter);

impl HttpClient for Https {
    fn request(&self, request: http::Request<BodyWrapper<Bytes>>) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let (mut head, body) = request.into_parts();
        head.headers.insert(http::header::USER_AGENT, http::HeaderValue::from_static(USER_AGENT));
        let request = self.0.request(head.method, head.uri.to_string()).headers(head.headers);
        let retry_after = self.1.clone();
        Box::pin(async move {
            let Ok(body) = body.collect().await;
            let response = request.body(body.to_bytes()).send().await.map_err(|error| Error::Other(error.into()))?;
            retry_after.record(response.status(), response.headers(), jiff::Timestamp::now());
            Ok(http::Response::from(response).map(|body| Limited::new(body, RESPONSE_BYTES_MAX)).into())
        })
    }
}

/// Builds an HTTPS client. With an empty `ca_bundle`, it trusts the host's root CAs.
fn https(ca_bundle: &str, retry_after: &RetryAfter) -> reqwest::Result<Https> {
    let mut builder = reqwest::Client::builder().https_only(true).timeout(Duration::from_secs(30));
    if !ca_bundle.is_empty() {
        builder = builder.tls_certs_only(reqwest::Certificate::from_pem_bundle(ca_bundle.as_bytes())?);
    }
    builder.build().map(|client| Https(client, retry_after.clone()))
}

pub struct AcmeServer {
    pub http: Https,
    pub directory: String,
    email: String,
}

impl AcmeServer {
    pub async fn configured(client: &Client, retry_after: &RetryAfter) -> anyhow::Result<AcmeServer> {
        let config = client.find(&*secrets::kind("configmaps")?, SYSTEM, CONFIG).await?.unwrap_or_default();
        let setting = |name: &str| config["data"][name].as_str().unwrap_or_default().trim();
        let directory = setting("directory");
        ensure!(
            directory.starts_with("https://")
                && directory.parse::<http::Uri>().is_ok()
                && setting("agree-to-terms") == "true",
            "no ACME server is configured; the ConfigMap {SYSTEM}/{CONFIG} needs directory=https://... and agree-to-terms=true"
        );

        let http = https(setting("ca.crt"), retry_after).context("reading the trusted CAs (ca.crt)")?;
        Ok(AcmeServer { http, directory: directory.into(), email: setting("email").into() })
    }

    pub async fn account(self, client: &Client) -> anyhow::Result<Account> {
        let AcmeServer { http, directory, email } = self;
        let builder = Account::builder_with_http(Box::new(http));

        // One account per directory and email, so switching back reuses the old account.
        let name: String = hex::encode(&Sha256::digest(format!("{directory} {email}"))[..8]);
        let key = Key::new(SYSTEM, ACCOUNTS);
        if let Some(stored) = secrets::read(client, &key).await?.and_then(|secret| secrets::entry(&secret, &name)) {
            // Drop the parser's error, which could quote the key in events that tenants read.
            let stored = skiff_json::from_slice(&stored).ok();
            let stored = stored.with_context(|| format!("the Secret {key} is damaged; delete it"))?;
            return builder.from_credentials(stored).await.with_context(|| format!("contacting {directory}"));
        }

        let contact = format!("mailto:{email}");
        let contact = (!email.is_empty()).then_some(contact.as_str());
        let new_account =
            NewAccount { contact: contact.as_slice(), terms_of_service_agreed: true, only_return_existing: false };
        let created = builder.create(&new_account, directory.clone(), None).await;
        let (account, credentials) = created.with_context(|| format!("creating an account with {directory}"))?;
        secrets::write(client, &key, "Opaque", &[(&name, &skiff_json::to_string(&credentials)?)]).await?;
        Ok(account)
    }
}
