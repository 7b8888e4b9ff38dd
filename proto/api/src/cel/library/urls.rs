//! Kubernetes' CEL library for parsing URLs.

use super::{function_error, opaque_type, text, texts};
use cel::common::types::{CelBool, CelMap, CelMapKey, CelString};
use cel::common::value::Val;
use cel::{DeclarationError, Env, ExecutionError, add_member_overload, add_overload};
use std::collections::HashMap;

opaque_type!(
    /// The components of a URL: scheme, host, port, path, query.
    Url([String; 5]) = "kubernetes.URL"
);

pub(super) fn declare(env: &mut Env) -> Result<(), DeclarationError> {
    fn is_url(value: &CelString<'_>) -> CelBool {
        split_url(value.inner()).is_some().into()
    }

    fn url(value: &CelString<'_>) -> Result<Url, ExecutionError> {
        split_url(value.inner()).map(Url).ok_or_else(|| function_error("url", format!("not a URL: {}", value.inner())))
    }

    fn get_scheme(url: &Url) -> CelString<'static> {
        text(&*url.0[0])
    }

    fn get_hostname(url: &Url) -> CelString<'static> {
        text(url.0[1].trim_matches(['[', ']']))
    }

    fn get_host(url: &Url) -> CelString<'static> {
        let [_, host, port, ..] = &url.0;
        text(if port.is_empty() { host.clone() } else { format!("{host}:{port}") })
    }

    fn get_port(url: &Url) -> CelString<'static> {
        text(&*url.0[2])
    }

    fn get_escaped_path(url: &Url) -> CelString<'static> {
        text(&*url.0[3])
    }

    /// Maps each query parameter to all of its values.
    fn get_query(url: &Url) -> CelMap<'static> {
        let mut parameters: HashMap<CelMapKey<'static>, Vec<String>> = HashMap::new();
        for pair in url.0[4].split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            parameters.entry(percent_decode(name).into()).or_default().push(percent_decode(value));
        }
        let entries = parameters.into_iter().map(|(name, values)| (name, Box::new(texts(values)) as Box<dyn Val>));
        CelMap::from(entries.collect::<HashMap<_, _>>())
    }

    add_overload!(env, fn is_url: (CelString) -> CelBool, name = "isURL")?;
    add_overload!(env, fn url: (CelString) -> Result<Url>)?;
    add_member_overload!(env, fn get_scheme: (Url) -> CelString)?;
    add_member_overload!(env, fn get_hostname: (Url) -> CelString)?;
    add_member_overload!(env, fn get_host: (Url) -> CelString)?;
    add_member_overload!(env, fn get_port: (Url) -> CelString)?;
    add_member_overload!(env, fn get_escaped_path: (Url) -> CelString)?;
    add_member_overload!(env, fn get_query: (Url) -> CelMap)
}

/// Parses an absolute URL or an absolute path.
pub(super) fn split_url(text: &str) -> Option<[String; 5]> {
    if text.is_empty() || text.contains(|character: char| character.is_control() || character == ' ') {
        return None;
    }

    let (scheme, rest) = match text.split_once(':') {
        Some((scheme, rest)) if !text.starts_with('/') => {
            let is_scheme_char = |character: char| character.is_ascii_alphanumeric() || "+-.".contains(character);
            let starts_with_letter = scheme.starts_with(|character: char| character.is_ascii_alphabetic());
            (starts_with_letter && scheme.chars().all(is_scheme_char)).then_some((scheme, rest))?
        }
        _ => text.starts_with('/').then_some(("", text))?,
    };

    let rest = rest.split('#').next().unwrap_or_default();
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (authority, path) = match rest.strip_prefix("//") {
        Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
        None => ("", rest),
    };

    let host = authority.rsplit('@').next().unwrap_or_default();
    let (host, port) = match host.rsplit_once(':') {
        Some((name, port)) if !port.contains(']') => (name, port),
        _ => (host, ""),
    };

    port.bytes().all(|byte| byte.is_ascii_digit()).then(|| [scheme, host, port, path, query].map(String::from))
}

/// Decodes a query component: `+` is a space, and `%41` is a percent-encoded byte.
fn percent_decode(part: &str) -> String {
    percent_encoding::percent_decode_str(&part.replace('+', " ")).decode_utf8_lossy().into_owned()
}
