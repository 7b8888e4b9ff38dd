//! Parses the filters of a Gateway API route rule or backend. Everything that nodes will write into an HTTP message is
//! validated here.

use super::backends::Backends;
use super::verdict::{Verdict, fault, has_only, is_path, read, unsupported};
use serde::Deserialize;
use skiff_json::Value;
use skiff_routing::{Cors, Filters, HeaderEdits, Mirror, NewPath};
use skiff_types::meta::str_at;

/// Tenants must not control message framing, because connections are shared with other tenants' requests.
const FRAMING: [&str; 5] = ["connection", "content-length", "te", "transfer-encoding", "upgrade"];

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct MirrorSpec {
    backend_ref: Value,
    percent: Option<u32>,
    fraction: Option<Fraction>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fraction {
    numerator: u32,
    denominator: Option<u32>,
}

/// Returns None if a filter is an `ExtensionRef`. It might enforce access control, so nothing is served without it.
pub fn parse(filters: &[Value], backends: &mut Backends<'_>) -> Verdict<Option<Filters>> {
    let mut parsed = Filters::default();
    for filter in filters {
        let is_duplicate = match str_at(filter, &["type"]) {
            "RequestHeaderModifier" => parsed.request.replace(edits(&filter["requestHeaderModifier"])?).is_some(),
            "ResponseHeaderModifier" => parsed.response.replace(edits(&filter["responseHeaderModifier"])?).is_some(),
            "RequestRedirect" => parsed.redirect.replace(read(&filter["requestRedirect"])?).is_some(),
            "URLRewrite" => parsed.rewrite.replace(read(&filter["urlRewrite"])?).is_some(),
            "CORS" => parsed.cors.replace(cors(&filter["cors"])?).is_some(),
            "RequestMirror" => {
                parsed.mirrors.extend(mirror(&filter["requestMirror"], backends)?);
                false
            }
            "ExtensionRef" => {
                backends.resolved = fault(
                    "InvalidKind",
                    "ExtensionRef filters are not supported: requests that would pass through one fail",
                );
                return Ok(None);
            }
            other => return unsupported(format!("filters of the type {other} are not supported")),
        };
        if is_duplicate || parsed.redirect.is_some() && parsed.rewrite.is_some() {
            return fault(
                "IncompatibleFilters",
                "a filter is repeated, or a redirect is combined with a rewrite; remove one",
            );
        }
    }

    for NewPath::ReplaceFullPath { with } | NewPath::ReplacePrefixMatch { with } in new_paths(&parsed) {
        is_path(with)?;
    }
    Ok(Some(parsed))
}

pub fn new_paths(filters: &Filters) -> impl Iterator<Item = &NewPath> {
    filters.redirect.iter().flat_map(|to| &to.path).chain(filters.rewrite.iter().flat_map(|to| &to.path))
}

fn is_token(text: &str) -> bool {
    !text.is_empty() && has_only(text, "!#$%&'*+-.^_`|~")
}

fn edits(spec: &Value) -> Verdict<HeaderEdits> {
    let edits: HeaderEdits = read(spec)?;

    let headers = edits.set.iter().chain(&edits.add).map(|pair| (&pair.name, pair.value.as_str()));
    for (name, value) in headers.chain(edits.remove.iter().map(|name| (name, ""))) {
        if !is_token(name) || value.chars().any(|c| c.is_ascii_control() && c != '\t') {
            return unsupported(format!("the header {name:?} has characters that HTTP does not allow"));
        }
        if FRAMING.contains(&name.to_ascii_lowercase().as_str()) {
            return unsupported(format!("the header {name} is managed by the proxy; remove it"));
        }
    }

    Ok(edits)
}

fn cors(spec: &Value) -> Verdict<Cors> {
    let cors: Cors = read(spec)?;
    if let Some(invalid) = cors.allow_origins.iter().find(|origin| *origin != "*" && Cors::origin(origin).is_none()) {
        return unsupported(format!("{invalid:?} is not * or an origin such as https://*.example.com:8443"));
    }
    let mut names = cors.allow_methods.iter().chain(&cors.allow_headers).chain(&cors.expose_headers);
    if let Some(invalid) = names.find(|name| !is_token(name)) {
        return unsupported(format!("{invalid:?} is not a valid method or header name"));
    }
    Ok(cors)
}

/// Returns None if the mirror's Service is unresolvable. The requests themselves are still served.
fn mirror(spec: &Value, backends: &mut Backends<'_>) -> Verdict<Option<Mirror>> {
    let spec: MirrorSpec = read(spec)?;
    let (numerator, denominator) = match (spec.percent, spec.fraction) {
        (percent, None) => (percent.unwrap_or(100), 100),
        (None, Some(fraction)) => (fraction.numerator, fraction.denominator.unwrap_or(100)),
        (Some(_), Some(_)) => return unsupported("a mirror has both percent and fraction; remove one"),
    };
    if numerator > denominator || denominator == 0 {
        return unsupported(format!("invalid mirror fraction: {numerator} of {denominator} requests"));
    }
    Ok(backends.find(&spec.backend_ref).map(|(target, tls)| Mirror { target, tls, numerator, denominator }))
}
