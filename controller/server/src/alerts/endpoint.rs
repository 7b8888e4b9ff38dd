//! The HTTP client of one receiver. No error from here contains its URL or its host name.

use crate::ServerState;
use crate::acme::retry_after;
use jiff::Timestamp;
use reqwest::{Certificate, Client, Url, redirect};
use skiff_alerts::{Protocol as _, Rejection};
use skiff_routes::alerts::{Message, Receiver};
use std::time::Duration;
use tokio::sync::OnceCell;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(6);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);
const RESPONSE_BYTES_MAX: usize = 4096;
const URL_BYTES_MAX: usize = 4096;
/// A test waits this long for a rate limit, since several servers test at once.
const TEST_RETRY_MAX: Duration = Duration::from_secs(5);

/// The error does not quote the text.
pub fn parse_url(text: &str) -> Result<Url, &'static str> {
    let is_one_word = text.len() <= URL_BYTES_MAX && !text.contains(|c: char| c.is_whitespace() || c.is_control());
    let url = Url::parse(text).ok().filter(|url| is_one_word && matches!(url.scheme(), "http" | "https"));
    url.ok_or("the URL is invalid; it must be one word of at most 4096 bytes that starts with https:// or http://")
}

/// The last two labels of the host name, or the IP address.
pub fn domain(url: &str) -> String {
    let Ok(url) = parse_url(url) else { return String::new() };
    let Some(name) = url.domain() else { return url.host_str().unwrap_or_default().to_owned() };

    name.rmatch_indices('.').nth(1).map_or(name, |(dot, _)| &name[dot + 1..]).to_owned()
}

pub struct Endpoint {
    pub receiver: Receiver,
    cluster: String,
    client: OnceCell<Client>,
}

impl Endpoint {
    pub fn new(server: &ServerState, receiver: Receiver) -> Endpoint {
        Endpoint { receiver, cluster: format!("{:x}", server.store.cluster_id()), client: OnceCell::new() }
    }

    /// The first call reads the host's root CAs. Make it early, since the disk may hang when an alert is due.
    pub async fn client(&self) -> Result<&Client, Rejection> {
        let build = || async {
            let ca_bundle = self.receiver.ca_bundle.clone();
            let built = tokio::task::spawn_blocking(move || build_client(&ca_bundle)).await;

            let built = built.map_err(|error| Rejection::Unreachable(error.to_string()))?;
            built.map_err(|error| Rejection::Unreachable(format!("cannot load the trusted CAs: {}", innermost(&error))))
        };
        self.client.get_or_try_init(build).await
    }

    pub async fn send(&self, messages: &[Message]) -> Result<(), Rejection> {
        let format = self.receiver.format;
        let url = self.url()?;
        let content = format.request(messages, &self.cluster, Timestamp::now());

        let client = self.client().await?;
        let mut request = match content.body {
            Some(body) => client.post(url.clone()).body(body),
            None => client.get(url.clone()),
        };
        for (name, value) in content.headers {
            request = request.header(name, value);
        }

        let mut response = request.send().await.map_err(|error| unreachable(error, &url))?;
        let retry_after =
            retry_after::parse(response.headers(), Timestamp::now()).and_then(|wait| wait.try_into().ok());

        // The status decides if the body breaks off. Sending again would repeat an accepted message.
        let mut body = Vec::new();
        while body.len() < RESPONSE_BYTES_MAX
            && let Ok(Some(chunk)) = response.chunk().await
        {
            body.extend_from_slice(&chunk);
        }
        format.check(response.status().as_u16(), retry_after, &String::from_utf8_lossy(&body), &self.receiver.url)
    }

    /// Sends a test message from the server `name`.
    pub async fn test(&self, name: &str) -> Result<(), Rejection> {
        let messages = [Message::test(name, Timestamp::now())];
        let outcome = self.send(&messages).await;

        let wait = outcome.as_ref().err().and_then(Rejection::retry_after);
        let Some(wait) = wait.filter(|wait| *wait <= TEST_RETRY_MAX) else { return outcome };
        tokio::time::sleep(wait).await;
        self.send(&messages).await
    }

    fn url(&self) -> Result<Url, Rejection> {
        let format = self.receiver.format;
        let mut url = parse_url(&self.receiver.url).map_err(|error| Rejection::Unreachable(error.into()))?;
        url.set_path(&format.path(url.path()));

        if let Some((name, value)) = format.parameter() {
            let others: Vec<_> = url.query_pairs().into_owned().filter(|(other, _)| other != name).collect();
            url.query_pairs_mut().clear().extend_pairs(others).append_pair(name, value);
        }
        Ok(url)
    }
}

/// It uses the proxy of the server's environment. A redirect would turn a POST into a GET that delivers nothing, or
/// take the message to another host.
fn build_client(ca_bundle: &str) -> reqwest::Result<Client> {
    let builder = || {
        Client::builder()
            .redirect(redirect::Policy::none())
            .http1_only()
            .pool_max_idle_per_host(0)
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(REQUEST_TIMEOUT)
            .user_agent(concat!("skiff/", env!("CARGO_PKG_VERSION")))
    };

    if !ca_bundle.is_empty() {
        return builder().tls_certs_only(Certificate::from_pem_bundle(ca_bundle.as_bytes())?).build();
    }
    // The default fails on a machine without CA certificates, which a receiver without TLS does not need.
    builder().build().or_else(|_| builder().tls_certs_only([]).build())
}

fn innermost(error: &reqwest::Error) -> String {
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    causes.last().map(ToString::to_string).unwrap_or_default()
}

fn unreachable(error: reqwest::Error, url: &Url) -> Rejection {
    const NETWORK: &str = "check the address, and that firewalls and the proxy let the servers reach it";
    if error.is_timeout() {
        return Rejection::Unreachable(format!("the receiver did not respond in time; {NETWORK}"));
    }

    let cause = innermost(&error.without_url()).replace(url.host_str().unwrap_or(url.as_str()), "HOST");
    let advice =
        if cause.contains("certificate") { "for a private CA, add the receiver with --ca-file" } else { NETWORK };
    Rejection::Unreachable(format!("cannot reach the receiver: {cause}; {advice}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_domain_of_a_url_is_shown() {
        let cases = [
            ("https://hooks.slack.com/services/secret", "slack.com"),
            ("https://user:secret@secret.m.example.net:8443/?secret", "example.net"),
            ("http://alertmanager:9093", "alertmanager"),
            ("http://10.0.0.1/secret", "10.0.0.1"),
        ];
        for (url, expected) in cases {
            assert_eq!(domain(url), expected);
        }
    }

    #[test]
    fn invalid_urls_are_rejected() {
        for url in ["", "ntfy.sh/topic", "file:///tmp/x", "https://", "https://a.test/x\nhttps://b.test/y"] {
            assert!(parse_url(url).is_err(), "{url}");
        }
    }
}
