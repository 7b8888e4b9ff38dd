//! Reads Traefik's labels, and converts a router's middlewares. One that may restrict access and has no equivalent
//! closes the route.

use crate::fields::scalar;
use skiff_json::Value;
use std::collections::BTreeMap;

/// Types that do not decide who has access.
const HARMLESS: [&str; 8] =
    ["compress", "buffering", "retry", "circuitbreaker", "ratelimit", "inflightreq", "contenttype", "errors"];
const CHAIN_DEPTH_MAX: usize = 8;

/// By key in lower case.
pub type Labels = BTreeMap<String, String>;

pub fn labels(labels: &Value) -> Labels {
    let entries = labels.as_object().into_iter().flatten();
    entries.map(|(key, value)| (key.to_lowercase(), scalar(value).unwrap_or_default())).collect()
}

/// The labels `traefik.http.SECTION.NAME.KEY`, by name and key.
pub fn section(labels: &Labels, section: &str) -> BTreeMap<String, Labels> {
    let prefix = format!("traefik.http.{section}.");
    let mut found = BTreeMap::<String, Labels>::new();
    for (key, value) in labels {
        if let Some((name, key)) = key.strip_prefix(&prefix).and_then(|rest| rest.split_once('.')) {
            found.entry(name.to_owned()).or_default().insert(key.to_owned(), value.clone());
        }
    }
    found
}

/// The combined effect of middlewares.
#[derive(Clone, Default)]
pub struct Effects {
    /// Why every request is denied.
    pub closed_by: Option<String>,
    /// Comma-separated htpasswd lines.
    pub users: Option<String>,
    pub source_ranges: Option<String>,
    pub stripped_prefixes: Vec<String>,
    pub redirects_to_https: bool,
    pub ignored: Vec<String>,
}

impl Effects {
    pub fn is_restricted(&self) -> bool {
        self.closed_by.is_some() || self.users.is_some() || self.source_ranges.is_some()
    }

    /// Adds the middlewares of a comma-separated list.
    pub fn add(&mut self, names: &str, defined: &BTreeMap<String, Labels>, depth: usize) {
        for name in names.to_lowercase().split(',').map(str::trim).filter(|name| !name.is_empty()) {
            let Some(settings) = defined.get(name.trim_end_matches("@docker")).filter(|_| depth < CHAIN_DEPTH_MAX)
            else {
                self.closed_by = Some(format!("the middleware {name} is not defined in the project's labels"));
                continue;
            };

            for (key, value) in settings {
                let is_free =
                    |slot: &Option<String>| !value.trim().is_empty() && slot.as_ref().is_none_or(|set| set == value);
                match key.split_once('.').unwrap_or((key, "")) {
                    ("chain", "middlewares") => self.add(value, defined, depth + 1),
                    ("basicauth", "users") if is_free(&self.users) => self.users = Some(value.clone()),
                    ("basicauth", "realm" | "removeheader") if settings.contains_key("basicauth.users") => {}
                    ("ipallowlist" | "ipwhitelist", "sourcerange") if is_free(&self.source_ranges) => {
                        self.source_ranges = Some(value.clone());
                    }
                    ("redirectscheme", _) => self.redirects_to_https = true,
                    ("stripprefix", "prefixes") => {
                        self.stripped_prefixes.extend(value.split(',').map(|prefix| prefix.trim().to_owned()))
                    }
                    ("headers", option) if is_harmless_header(option) => self.ignored.push(name.to_owned()),
                    (kind, _) if HARMLESS.contains(&kind) => self.ignored.push(name.to_owned()),
                    _ => self.closed_by = Some(format!("{key} of the middleware {name} is not supported")),
                }
            }
        }
    }
}

/// A request header may be cleared so that clients cannot forge it.
fn is_harmless_header(option: &str) -> bool {
    let request_header = option.strip_prefix("customrequestheaders.");
    !option.starts_with("allowedhosts") && request_header.is_none_or(|name| name == "x-forwarded-proto")
}
