//! Decides when a pod's service account token is renewed.

/// Tokens are renewed after four fifths of their lifetime, as in the kubelet.
const RENEW_FRACTION: (u64, u64) = (4, 5);
/// A token that was issued further ahead than this would be rejected for too long after a correction of the clock.
const AHEAD_MAX_MS: u64 = 60_000;
const SKEWED_RENEW_MS: u64 = 20_000;

/// The Unix milliseconds at which to renew a token that has just arrived.
///
/// A token from a server with a wrong clock becomes invalid when that clock is corrected, which this node cannot see.
/// It is therefore renewed often for as long as the clocks disagree.
pub fn renew_at_ms(token: &str, life_ms: u64, now_ms: u64) -> u64 {
    let usual_ms = life_ms / RENEW_FRACTION.1 * RENEW_FRACTION.0;
    let plausible = now_ms.saturating_sub(life_ms - usual_ms)..=now_ms.saturating_add(AHEAD_MAX_MS);
    let is_skewed = issued_ms(token).is_some_and(|issued_ms| !plausible.contains(&issued_ms));

    now_ms.saturating_add(if is_skewed { usual_ms.min(SKEWED_RENEW_MS) } else { usual_ms })
}

/// The `iat` claim of a JWT (RFC 7519), whose parts are in base64url without padding.
fn issued_ms(token: &str) -> Option<u64> {
    let mut payload = token.split('.').nth(1)?.replace('-', "+").replace('_', "/");
    payload.push_str(&"=".repeat(payload.len().next_multiple_of(4) - payload.len()));

    let claims: skiff_json::Value = skiff_json::from_slice(&skiff_types::base64::decode(&payload)?).ok()?;
    claims["iat"].as_u64()?.checked_mul(1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_from_a_wrong_clock_is_renewed_soon() {
        for (issued, expect_seconds) in [(50_000, 2880), (50_030, 2880), (49_500, 2880), (60_000, 20), (4000, 20)] {
            let payload = skiff_types::base64::encode(format!(r#"{{"iat":{issued}}}"#).as_bytes());
            let token = format!("header.{}.signature", payload.trim_end_matches('='));
            assert_eq!(renew_at_ms(&token, 3_600_000, 50_000_000) / 1000 - 50_000, expect_seconds, "{issued}");
        }
        assert_eq!(renew_at_ms("opaque", 1000, 0), 800);
    }
}
