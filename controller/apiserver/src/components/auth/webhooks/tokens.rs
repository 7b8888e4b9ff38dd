//! The token authentication webhook, called with a TokenReview. Its responses are cached.
//!
//! Source: Kubernetes documentation, "Webhook Token Authentication".

use super::cache::TtlCache;
use crate::components::auth::oidc::AuthenticationOptions;
use crate::components::auth::user::{AUTHENTICATED, UserInfo};
use crate::outbound::dialer::{Dialer, ReloadingEndpoint, WebhookRequest};
use skiff_api::webhook;
use skiff_json::{Value, json};
use skiff_types::meta;
use std::time::Duration;

const VERSION: &str = "authentication.k8s.io/v1";
const TIMEOUT_SECONDS: u64 = 10;
const RESPONSE_BYTES_MAX: usize = 1 << 20;

#[derive(Debug)]
pub struct TokenWebhook {
    endpoint: ReloadingEndpoint,
    /// The cache TTL of both positive and negative responses.
    ttl: Duration,
    cache: TtlCache<Option<TokenUser>>,
}

/// A user, with the audiences that the token is for.
type TokenUser = (UserInfo, Vec<String>);

impl TokenWebhook {
    /// Loads the webhook, if one is configured.
    ///
    /// # Errors
    /// The kubeconfig is invalid.
    pub fn load(options: &AuthenticationOptions) -> anyhow::Result<Option<TokenWebhook>> {
        let Some((kubeconfig, ttl)) = &options.token_webhook else { return Ok(None) };
        let endpoint = ReloadingEndpoint::load(kubeconfig)?;
        Ok(Some(TokenWebhook { endpoint, ttl: *ttl, cache: TtlCache::default() }))
    }

    /// Authenticates a token for `audiences`. Returns `None` if the webhook rejects it or the call fails.
    pub async fn user(&self, dialer: &Dialer, token: &str, audiences: &[String]) -> Option<TokenUser> {
        if let Some(response) = self.cache.get(token) {
            return response;
        }

        let review = json!({"kind": "TokenReview", "apiVersion": VERSION, "metadata": {}, "spec": {"token": token, "audiences": audiences}});
        let request = WebhookRequest {
            body: review.to_string().into(),
            timeout_seconds: TIMEOUT_SECONDS,
            response_bytes_max: RESPONSE_BYTES_MAX,
        };
        let response = dialer.post(&self.endpoint.now(), &request).await.map_err(|error| error.reason);

        match response.and_then(|response| parse_review(&response, audiences)) {
            Ok(identity) => {
                self.cache.put(token, identity.clone(), self.ttl);
                identity
            }
            Err(reason) => {
                tracing::warn!(why = %reason, "token webhook call failed; rejecting the token");
                None
            }
        }
    }
}

fn parse_review(response: &[u8], audiences: &[String]) -> Result<Option<TokenUser>, String> {
    let review: Value =
        skiff_json::from_slice(response).map_err(|error| format!("the response is not valid JSON: {error}"))?;
    webhook::check_review(&review, VERSION, "TokenReview")?;

    let status = &review["status"];
    let user_info = &status["user"];
    let texts = |value: &Value| -> Vec<String> {
        value.as_array().into_iter().flatten().filter_map(Value::as_str).map(String::from).collect()
    };
    let name = meta::str_at(user_info, &["username"]);
    if status["authenticated"] != true || name.is_empty() {
        return Ok(None);
    }

    let mut user = UserInfo::new(name, []);
    user.uid = meta::str_at(user_info, &["uid"]).into();
    user.groups = texts(&user_info["groups"]);
    user.extra = user_info["extra"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(key, values)| (key.clone(), texts(values)))
        .collect();
    if !user.is_in(AUTHENTICATED) {
        user.groups.push(AUTHENTICATED.into());
    }

    // If the webhook returns no audiences, the token is valid for the requested ones.
    let granted = texts(&status["audiences"]);
    Ok(Some((user, if granted.is_empty() { audiences.to_vec() } else { granted })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_token_review_response() {
        for (status, expected) in [
            (json!({"authenticated": true, "user": {"username": "ann"}}), Some(("ann", "ours"))),
            (json!({"authenticated": true, "user": {"username": "ann"}, "audiences": ["x"]}), Some(("ann", "x"))),
            (json!({"authenticated": true, "user": {}}), None),
            (json!({"user": {"username": "ann"}}), None),
        ] {
            let review = json!({"kind": "TokenReview", "apiVersion": VERSION, "status": status});
            let found = parse_review(review.to_string().as_bytes(), &["ours".into()]).unwrap();
            let found = found.map(|(user, audiences)| (user.name, audiences.join(" ")));
            assert_eq!(found, expected.map(|(name, audience)| (name.to_owned(), audience.to_owned())), "{status}");
        }

        assert!(parse_review(b"{}", &[]).is_err());
        assert!(parse_review(b"", &[]).is_err());
    }
}
