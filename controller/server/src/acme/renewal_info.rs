//! ACME Renewal Information (RFC 9773). A CA moves a certificate's renewal window forward before it revokes it.

use super::retry_after;
use anyhow::{Context as _, ensure};
use instant_acme::{BodyWrapper, CertificateIdentifier, HttpClient};
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use skiff_view::Key;
use std::collections::BTreeMap;
use std::ops::Range;

/// The time between two queries, unless the CA specifies it, and the limits of what it may specify.
const INTERVAL: SignedDuration = SignedDuration::from_hours(6);
const INTERVAL_MIN: SignedDuration = SignedDuration::from_mins(1);
const INTERVAL_MAX: SignedDuration = SignedDuration::from_hours(24);
/// No certificate is queried for this long once the CA is unreachable, because each query would wait for its timeout.
const OUTAGE_PAUSE: SignedDuration = SignedDuration::from_hours(1);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Directory {
    renewal_info: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Info {
    suggested_window: Range<Timestamp>,
}

/// What the CA has suggested for one certificate.
#[derive(Clone, Debug)]
pub struct Suggestion {
    id: CertificateIdentifier<'static>,
    pub window: Option<Range<Timestamp>>,
    pub next_query: Timestamp,
}

/// The leader's cache of suggestions, by Secret.
#[derive(Default)]
pub struct RenewalInfo {
    suggestions: BTreeMap<Key, Suggestion>,
    paused_until: Timestamp,
}

impl RenewalInfo {
    /// The cached suggestion, unless it is time for a query.
    pub fn cached(&self, key: &Key, id: &CertificateIdentifier<'static>, now: Timestamp) -> Option<Suggestion> {
        let mut known = self.cached_suggestion(key, id);
        known.next_query = known.next_query.max(self.paused_until);
        Some(known).filter(|known| now < known.next_query)
    }

    fn cached_suggestion(&self, key: &Key, id: &CertificateIdentifier<'static>) -> Suggestion {
        let known = self.suggestions.get(key).filter(|known| known.id == *id).cloned();
        known.unwrap_or(Suggestion { id: id.clone(), window: None, next_query: Timestamp::MIN })
    }

    /// Queries the CA. After an error, the previous window still applies.
    pub async fn query(
        &mut self,
        (http, directory): (&dyn HttpClient, &str),
        key: &Key,
        id: &CertificateIdentifier<'static>,
        now: Timestamp,
    ) -> Suggestion {
        let mut suggestion = Suggestion { next_query: now + INTERVAL, ..self.cached_suggestion(key, id) };

        match get(http, directory, now).await {
            Ok((Directory { renewal_info: None }, _)) => {}
            Ok((Directory { renewal_info: Some(base) }, _)) => update(&mut suggestion, http, &base, now)
                .await
                .unwrap_or_else(|error| tracing::info!(secret = %key, "no renewal information: {error:#}")),
            Err(error) => {
                tracing::info!("no renewal information: {error:#}");
                self.paused_until = now + OUTAGE_PAUSE;
                suggestion.next_query = self.paused_until;
            }
        }

        self.suggestions.insert(key.clone(), suggestion.clone());
        suggestion
    }

    /// Delays the first query about a renewed certificate. A CA whose windows are all in the past would otherwise cause
    /// one order after the other.
    pub fn renewed(&mut self, key: &Key, id: CertificateIdentifier<'static>, now: Timestamp) {
        self.suggestions.insert(key.clone(), Suggestion { id, window: None, next_query: now + INTERVAL });
    }

    pub fn prune(&mut self, is_requested: impl Fn(&Key) -> bool) {
        self.suggestions.retain(|key, _| is_requested(key));
    }
}

async fn update(suggestion: &mut Suggestion, http: &dyn HttpClient, base: &str, now: Timestamp) -> anyhow::Result<()> {
    let url = format!("{}/{}", base.trim_end_matches('/'), suggestion.id);
    let (Info { suggested_window }, wait) = get(http, &url, now).await?;
    ensure!(!suggested_window.is_empty(), "the ACME server suggests an empty window");

    suggestion.window = Some(suggested_window);
    suggestion.next_query = now + wait.unwrap_or(INTERVAL).clamp(INTERVAL_MIN, INTERVAL_MAX);
    Ok(())
}

/// Returns a JSON document and its `Retry-After`.
async fn get<T: DeserializeOwned>(
    http: &dyn HttpClient,
    url: &str,
    now: Timestamp,
) -> anyhow::Result<(T, Option<SignedDuration>)> {
    let request = http::Request::get(url).body(BodyWrapper::from(Vec::new()))?;
    let mut response = http.request(request).await.with_context(|| format!("requesting {url}"))?;
    ensure!(response.parts.status.is_success(), "{url} returned {}", response.parts.status);

    let body = response.body.into_bytes().await.map_err(anyhow::Error::from_boxed)?;
    let document = skiff_json::from_slice(&body).with_context(|| format!("reading {url}"))?;
    Ok((document, retry_after::parse(&response.parts.headers, now)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use futures_util::future::BoxFuture;
    use instant_acme::{BytesResponse, Error};
    use skiff_json::{Value, json};

    /// The directory, and the window for the certificate `issuer.serial`.
    struct Ca(Value, Value);

    impl HttpClient for Ca {
        fn request(
            &self,
            request: http::Request<BodyWrapper<Bytes>>,
        ) -> BoxFuture<'static, Result<BytesResponse, Error>> {
            let body = match request.uri().path() {
                "/directory" => self.0.clone(),
                "/info/issuer.serial" => json!({"suggestedWindow": self.1}),
                _ => Value::Null,
            };
            let head = http::Response::builder().status(if body.is_null() { 503 } else { 200 });
            let response = head.header("retry-after", "7200").body(body.to_string()).unwrap();
            Box::pin(async { Ok(response.into()) })
        }
    }

    fn hour(number: i64) -> Timestamp {
        Timestamp::from_second(3600 * number).unwrap()
    }

    fn id(serial: &'static str) -> CertificateIdentifier<'static> {
        CertificateIdentifier { authority_key_identifier: "issuer".into(), serial: serial.into() }
    }

    #[tokio::test]
    async fn a_window_stands_until_the_ca_suggests_another() {
        let key = Key::new("d", "s");
        let directory = json!({"renewalInfo": "/info/"});
        let window = |start, end| json!({"start": hour(start).to_string(), "end": hour(end).to_string()});
        let mut info = RenewalInfo::default();

        for (ca, expect, next_hour) in [
            (Ca(json!({}), Value::Null), None, 6),
            (Ca(directory.clone(), window(60, 62)), Some(60), 2),
            (Ca(directory.clone(), window(9, 8)), Some(60), 6),
            (Ca(Value::Null, Value::Null), Some(60), 1),
            (Ca(directory.clone(), window(-2, -1)), Some(-2), 2),
        ] {
            let found = info.query((&ca, "/directory"), &key, &id("serial"), hour(0)).await;
            assert_eq!(
                (found.window.map(|window| window.start), found.next_query),
                (expect.map(hour), hour(next_hour))
            );
        }

        let is_cached = |info: &RenewalInfo, serial, now| info.cached(&key, &id(serial), hour(now)).is_some();
        assert!(is_cached(&info, "serial", 1) && !is_cached(&info, "serial", 2));
        assert!(is_cached(&info, "other", 0) && !is_cached(&info, "other", 1), "the outage pauses all queries");

        info.renewed(&key, id("other"), hour(1));
        assert!(is_cached(&info, "other", 6));
    }
}
