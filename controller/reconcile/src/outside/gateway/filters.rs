//! The filters of a rule or of a backend. All that nodes will write into a message is checked here.

use super::backends::Backends;
use super::verdict::{Verdict, fault, is_of, is_path, read, unsupported};
use serde::Deserialize;
use serde_json::Value;
use skiff_api::meta::str_at;
use skiff_routing::{Cors, Edits, Filters, Mirror, NewPath};

/// Where a message ends is not a tenant's to say: connections carry the requests of others too.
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

/// None where one of them is somebody's extension: it may be what keeps strangers out, so nothing is served without it.
pub fn of(all: &[Value], backends: &mut Backends<'_>) -> Verdict<Option<Filters>> {
    let mut found = Filters::default();
    for one in all {
        let is_second = match str_at(one, &["type"]) {
            "RequestHeaderModifier" => found.request.replace(edits(&one["requestHeaderModifier"])?).is_some(),
            "ResponseHeaderModifier" => found.response.replace(edits(&one["responseHeaderModifier"])?).is_some(),
            "RequestRedirect" => found.redirect.replace(read(&one["requestRedirect"])?).is_some(),
            "URLRewrite" => found.rewrite.replace(read(&one["urlRewrite"])?).is_some(),
            "CORS" => found.cors.replace(cors(&one["cors"])?).is_some(),
            "RequestMirror" => {
                found.mirrors.extend(mirror(&one["requestMirror"], backends)?);
                false
            }
            "ExtensionRef" => {
                backends.resolved =
                    fault("InvalidKind", "there are no extensions: requests that would pass an ExtensionRef fail");
                return Ok(None);
            }
            other => return unsupported(format!("filters of the type {other} are not supported")),
        };
        if is_second || found.redirect.is_some() && found.rewrite.is_some() {
            return fault("IncompatibleFilters", "a filter is there twice, or a redirect beside a rewrite; keep one");
        }
    }
    for NewPath::ReplaceFullPath { with } | NewPath::ReplacePrefixMatch { with } in new_paths(&found) {
        is_path(with)?;
    }
    Ok(Some(found))
}

pub fn new_paths(filters: &Filters) -> impl Iterator<Item = &NewPath> {
    filters.redirect.iter().flat_map(|to| &to.path).chain(filters.rewrite.iter().flat_map(|to| &to.path))
}

fn is_token(text: &str) -> bool {
    !text.is_empty() && is_of(text, "!#$%&'*+-.^_`|~")
}

fn edits(spec: &Value) -> Verdict<Edits> {
    let edits: Edits = read(spec)?;
    let written = edits.set.iter().chain(&edits.add).map(|pair| (&pair.name, pair.value.as_str()));
    for (name, value) in written.chain(edits.remove.iter().map(|name| (name, ""))) {
        if !is_token(name) || value.chars().any(|c| c.is_ascii_control() && c != '\t') {
            return unsupported(format!("the header {name:?} has signs that HTTP does not allow"));
        }
        if FRAMING.contains(&name.to_ascii_lowercase().as_str()) {
            return unsupported(format!("the header {name} is the proxy's own; leave it out"));
        }
    }
    Ok(edits)
}

fn cors(spec: &Value) -> Verdict<Cors> {
    let cors: Cors = read(spec)?;
    if let Some(odd) = cors.allow_origins.iter().find(|one| *one != "*" && Cors::origin(one).is_none()) {
        return unsupported(format!("{odd:?} is no origin such as https://*.example.com:8443, nor *"));
    }
    let mut words = cors.allow_methods.iter().chain(&cors.allow_headers).chain(&cors.expose_headers);
    if let Some(odd) = words.find(|word| !is_token(word)) {
        return unsupported(format!("{odd:?} is no name of a method or a header"));
    }
    Ok(cors)
}

/// None where its Service is not to be had: the requests themselves are served all the same.
fn mirror(spec: &Value, backends: &mut Backends<'_>) -> Verdict<Option<Mirror>> {
    let spec: MirrorSpec = read(spec)?;
    let (numerator, denominator) = match (spec.percent, spec.fraction) {
        (percent, None) => (percent.unwrap_or(100), 100),
        (None, Some(fraction)) => (fraction.numerator, fraction.denominator.unwrap_or(100)),
        (Some(_), Some(_)) => return unsupported("a mirror has a percent and a fraction; keep one"),
    };
    if numerator > denominator || denominator == 0 {
        return unsupported(format!("a mirror cannot get {numerator} of {denominator} requests"));
    }
    Ok(backends.find(&spec.backend_ref).map(|(target, tls)| Mirror { target, tls, numerator, denominator }))
}
