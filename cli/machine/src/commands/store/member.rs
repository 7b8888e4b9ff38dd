//! Client connection flags for a running store member: its endpoint and TLS certificates.

use super::address;
use anyhow::Context as _;
use std::path::PathBuf;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

#[derive(clap::Args)]
pub struct MemberArgs {
    /// Client endpoint of the member
    #[arg(long, default_value = "http://127.0.0.1:2379")]
    endpoint: String,
    /// CA certificate (PEM) that verifies the member, for https
    #[arg(long)]
    cacert: Option<PathBuf>,
    /// Client certificate (PEM); requires --key
    #[arg(long, requires = "key")]
    cert: Option<PathBuf>,
    #[arg(long, requires = "cert")]
    key: Option<PathBuf>,
}

impl MemberArgs {
    fn url(&self) -> anyhow::Result<String> {
        if self.endpoint.starts_with("https://") {
            Ok(self.endpoint.clone())
        } else {
            Ok(format!("http://{}", address(&self.endpoint)?))
        }
    }

    pub async fn connect(&self) -> anyhow::Result<Channel> {
        let url = self.url()?;
        let mut endpoint = Endpoint::from_shared(url.clone())?;
        if url.starts_with("https://") {
            let read = |file: &PathBuf| std::fs::read(file).with_context(|| format!("reading {}", file.display()));
            let mut tls = ClientTlsConfig::new();
            if let Some(ca) = &self.cacert {
                tls = tls.ca_certificate(Certificate::from_pem(read(ca)?));
            }
            if let (Some(certificate), Some(key)) = (&self.cert, &self.key) {
                tls = tls.identity(Identity::from_pem(read(certificate)?, read(key)?));
            }
            endpoint = endpoint.tls_config(tls)?;
        }

        endpoint.connect().await.with_context(|| format!("connecting to {url}"))
    }

    /// Formats a failed call with its cause chain. The endpoint is appended to `action`.
    pub fn failed(&self, action: &str, status: &tonic::Status) -> anyhow::Error {
        let mut text = skiff_daemon::errors::with_causes(status.message().to_owned(), status);
        // In TLS 1.3, a rejected client often sees only a closed connection.
        if std::error::Error::source(status).is_some() && self.endpoint.starts_with("https://") {
            text.push_str(" (if the member rejected the client certificate, its log has the reason)");
        }
        anyhow::anyhow!("{action} {}: {text}", self.endpoint)
    }
}
