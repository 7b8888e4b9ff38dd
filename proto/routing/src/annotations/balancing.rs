//! The annotations that choose a backend and a pod: canaries, cookie affinity and retries.

use super::reader::{Parsed, Reader, boolean, number, one_of, token};
use crate::pattern::Pattern;

/// Which requests a canary Ingress takes from the Ingress with the same namespace, host and path.
#[derive(Debug, Clone, PartialEq)]
pub struct Canary {
    pub header: Option<String>,
    /// Without these two, the header's values are `always` and `never`.
    pub header_value: Option<String>,
    pub header_pattern: Option<Pattern>,
    pub cookie: Option<String>,
    pub weight: u32,
    /// Never 0.
    pub weight_total: u32,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Affinity {
    pub cookie: String,
    /// `None` for the path of the rule.
    pub path: Option<String>,
    /// Each begins with `; `.
    pub attributes: String,
    /// Set `Secure` on plain HTTP too.
    pub is_secure: bool,
    /// The cookie also keeps a client on or off a canary.
    pub covers_canaries: bool,
}

/// When a request goes to another pod.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Retries {
    pub pods_max: usize,
    pub after_error: bool,
    pub after_timeout: bool,
}

impl Default for Retries {
    fn default() -> Retries {
        Retries { pods_max: 3, after_error: true, after_timeout: true }
    }
}

impl Retries {
    const PODS_MAX: usize = 10;

    pub(super) fn read(reader: &mut Reader<'_>) -> Retries {
        const CASES: &[&str] = &["error", "timeout", "off"];
        let cases = |text: &str| -> Parsed<Vec<&str>> {
            text.split_whitespace().map(|word| Ok(CASES[one_of(CASES)(word)?])).collect()
        };

        let mut retries = Retries::default();
        if let Some(cases) = reader.get("proxy-next-upstream", cases) {
            retries.after_error = cases.contains(&"error") && !cases.contains(&"off");
            retries.after_timeout = cases.contains(&"timeout") && !cases.contains(&"off");
        }
        if let Some(tries) = reader.get("proxy-next-upstream-tries", number) {
            retries.pods_max = if tries == 0 { Retries::PODS_MAX } else { Retries::PODS_MAX.min(tries as usize) };
        }
        retries
    }
}

impl Canary {
    pub(super) fn read(reader: &mut Reader<'_>) -> Option<Canary> {
        reader.get("canary", boolean).filter(|is_canary| *is_canary)?;
        let unanchored = |text: &str| Pattern::new(text).and_then(|_| Pattern::new(&format!(".*(?:{text}).*")));
        Some(Canary {
            header: reader.get("canary-by-header", token),
            header_value: reader.get("canary-by-header-value", |text| Ok(text.to_owned())),
            header_pattern: reader
                .get("canary-by-header-pattern", |text| unanchored(text).map_err(|reason| reason.to_string())),
            cookie: reader.get("canary-by-cookie", token),
            weight: reader.get("canary-weight", number).unwrap_or(0),
            weight_total: reader.get("canary-weight-total", number).filter(|total| *total > 0).unwrap_or(100),
        })
    }
}

/// The value of a cookie attribute, which must not begin another.
pub fn attribute(text: &str) -> Parsed<String> {
    let is_valid = text.len() <= 1024 && text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b';');
    is_valid.then(|| text.to_owned()).ok_or_else(|| "the value must be ASCII without spaces and semicolons".into())
}

impl Affinity {
    pub(super) fn read(reader: &mut Reader<'_>) -> Option<Affinity> {
        const SAME_SITE: &[&str] = &["None", "Lax", "Strict"];
        reader.get("affinity", one_of(&["cookie"]))?;
        // A session always stays on its pod while that accepts connections.
        reader.get("affinity-mode", one_of(&["persistent"]));
        reader.get("session-cookie-change-on-failure", one_of(&["true"]));

        let [max_age, expires] =
            ["session-cookie-max-age", "session-cookie-expires"].map(|name| reader.get(name, number));
        let attributes = [
            max_age.or(expires).map(|seconds| format!("; Max-Age={seconds}")),
            reader.get("session-cookie-domain", attribute).map(|domain| format!("; Domain={domain}")),
            reader
                .get("session-cookie-samesite", one_of(SAME_SITE))
                .map(|index| format!("; SameSite={}", SAME_SITE[index])),
        ];

        Some(Affinity {
            cookie: reader.get("session-cookie-name", token).unwrap_or_else(|| "INGRESSCOOKIE".into()),
            path: reader.get("session-cookie-path", attribute),
            attributes: attributes.into_iter().flatten().collect(),
            is_secure: reader.get("session-cookie-secure", boolean) == Some(true),
            covers_canaries: reader.get("affinity-canary-behavior", one_of(&["sticky", "legacy"])) != Some(1),
        })
    }
}
