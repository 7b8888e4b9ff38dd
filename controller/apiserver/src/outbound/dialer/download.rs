//! Downloads a small document from outside the cluster, such as an OIDC issuer's keys. It follows redirects and honours
//! `HTTPS_PROXY` and `NO_PROXY`.

use super::post::cause;
use super::trust;
use reqwest::{Client, Url};
use skiff_api::webhook::Credentials;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);
const BYTES_MAX: usize = 1 << 20;

/// `ca` is PEM; if it is empty, the machine's CAs are trusted.
///
/// # Errors
/// The URL and the cause. A URL or a redirect that is not HTTPS is an error.
pub async fn download(url: &str, ca: &[u8]) -> Result<Vec<u8>, String> {
    let describe_error = |reason: String| format!("GET {url}: {reason}");
    let parsed = Url::parse(url).map_err(|error| describe_error(error.to_string()))?;
    let tls = trust::client(ca, &Credentials::default()).map_err(describe_error)?;
    let mut builder = Client::builder().tls_backend_preconfigured(tls).https_only(true).timeout(TIMEOUT);
    let host = parsed.host_str().unwrap_or_default().trim_matches(['[', ']']);
    if skiff_tls::proxy::is_loopback(host) {
        builder = builder.no_proxy();
    }

    let fetch = async {
        let mut response = builder.build()?.get(parsed).send().await?.error_for_status()?;
        let mut body = Vec::new();
        while body.len() <= BYTES_MAX
            && let Some(chunk) = response.chunk().await?
        {
            body.extend_from_slice(&chunk);
        }
        Ok::<_, reqwest::Error>(body)
    };
    match fetch.await {
        Ok(body) if body.len() > BYTES_MAX => {
            Err(describe_error(format!("the response has more than {BYTES_MAX} bytes")))
        }
        result => result.map_err(|error| describe_error(cause(&error))),
    }
}
