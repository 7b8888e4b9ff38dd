//! The rules of a route as nodes go by them. A route with anything that is not done is refused whole; what names something that is not to be had fails its requests.

use super::references::Referrer;
use super::verdict::{Verdict, fault, read, unsupported};
use jiff::SignedDuration;
use serde::Deserialize;
use serde_json::{Value, json};
use skiff_api::meta::{list_at, str_at};
use skiff_routing::{Action, Edits, Filters, Match, NewPath, Pair, Rule, Share, Terms};
use std::collections::BTreeSet;
use std::time::Duration;

/// Where a message ends is not a tenant's to say: connections carry the requests of others too.
const FRAMING: [&str; 5] = ["connection", "content-length", "te", "transfer-encoding", "upgrade"];

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct RuleSpec {
    #[serde(rename = "name")]
    _name: String,
    matches: Vec<MatchSpec>,
    filters: Vec<Value>,
    backend_refs: Vec<Value>,
    timeouts: Timeouts,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct MatchSpec {
    path: Value,
    /// A word in HTTP, a service and a method in gRPC.
    method: Value,
    headers: Vec<Value>,
    query_params: Vec<Value>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Timeouts {
    request: Option<String>,
    backend_request: Option<String>,
}

/// `resolved` hears of what is named and not to be had.
pub fn of(from: &Referrer<'_>, spec: &Value, resolved: &mut Verdict) -> Verdict<Vec<Rule>> {
    let default = [json!({})];
    let rules = spec["rules"].as_array().map_or(&default[..], Vec::as_slice);
    if !from.speaks_http() && rules.len() > 1 {
        return unsupported("nothing tells its rules apart; put all backendRefs into one");
    }
    let numbered = rules.iter().enumerate().map(|(at, spec)| {
        rule(from, spec, resolved).or_else(|why| fault(why.reason, format!("spec.rules[{at}]: {}", why.message)))
    });
    numbered.collect()
}

fn rule(from: &Referrer<'_>, spec: &Value, resolved: &mut Verdict) -> Verdict<Rule> {
    let mut spec: RuleSpec = read(spec)?;
    if spec.matches.is_empty() {
        spec.matches.push(MatchSpec::default());
    }
    let matches: Vec<_> = spec.matches.iter().map(when).collect::<Verdict<_>>()?;
    let mut action = Action {
        source: format!("{} {}", from.kind, from.key),
        terms: terms(from, &spec.timeouts)?,
        ..Action::default()
    };
    let Some(own) = filters(&spec.filters, resolved)? else { return Ok(Rule { matches, action }) };
    action.filters = own;
    for backend in &spec.backend_refs {
        let filters = filters(list_at(backend, &["filters"]), resolved)?;
        let target = from.service(backend).map_err(|why| *resolved = Err(why)).ok().filter(|_| filters.is_some());
        let weight = read::<Option<u32>>(&backend["weight"])?.unwrap_or(1);
        action.shares.push(Share { weight, target, filters: filters.unwrap_or_default() });
    }
    Ok(Rule { matches, action })
}

fn when(spec: &MatchSpec) -> Verdict<Match> {
    let mut kinds = [&spec.path, &spec.method]
        .into_iter()
        .chain(&spec.headers)
        .chain(&spec.query_params)
        .filter_map(|one| one["type"].as_str());
    if let Some(kind) = kinds.find(|kind| !matches!(*kind, "Exact" | "PathPrefix")) {
        return unsupported(format!("matches of the type {kind} are not supported"));
    }
    let (path, is_exact, last) = match (spec.method["service"].as_str(), spec.method["method"].as_str()) {
        (Some(service), Some(method)) => (format!("/{service}/{method}"), true, None),
        (Some(service), None) => (format!("/{service}"), false, None),
        (None, last) => (spec.path["value"].as_str().unwrap_or("/").into(), spec.path["type"] == "Exact", last),
    };
    is_path(&path)?;
    // Of those with the same name the first counts.
    let pairs = |all: &[Value], name: fn(&str) -> String| {
        let mut seen = BTreeSet::new();
        let pairs =
            all.iter().map(|one| Pair { name: name(str_at(one, &["name"])), value: str_at(one, &["value"]).into() });
        pairs.filter(|pair| seen.insert(pair.name.clone())).collect()
    };
    let (headers, query) = (pairs(&spec.headers, str::to_ascii_lowercase), pairs(&spec.query_params, str::to_owned));
    Ok(Match {
        path,
        is_exact,
        last: last.map(Into::into),
        method: spec.method.as_str().map(Into::into),
        headers,
        query,
    })
}

fn is_of(text: &str, marks: &str) -> bool {
    text.chars().all(|letter| letter.is_ascii_alphanumeric() || marks.contains(letter))
}

fn is_path(path: &str) -> Verdict {
    match (path.is_empty() || path.starts_with('/')) && is_of(path, "-._~!$&'()*+,;=:@%/") {
        true => Ok(()),
        false => unsupported(format!("{path:?} is no path: begin with /, and write other signs with %")),
    }
}

/// None where one of them is somebody's extension: it may be what keeps strangers out, so nothing is served without it.
fn filters(all: &[Value], resolved: &mut Verdict) -> Verdict<Option<Filters>> {
    let mut found = Filters::default();
    for one in all {
        let is_second = match str_at(one, &["type"]) {
            "RequestHeaderModifier" => found.request.replace(edits(&one["requestHeaderModifier"])?).is_some(),
            "ResponseHeaderModifier" => found.response.replace(edits(&one["responseHeaderModifier"])?).is_some(),
            "RequestRedirect" => found.redirect.replace(read(&one["requestRedirect"])?).is_some(),
            "URLRewrite" => found.rewrite.replace(read(&one["urlRewrite"])?).is_some(),
            "ExtensionRef" => {
                *resolved =
                    fault("InvalidKind", "there are no extensions: requests that would pass an ExtensionRef fail");
                return Ok(None);
            }
            other => return unsupported(format!("filters of the type {other} are not supported")),
        };
        if is_second || found.redirect.is_some() && found.rewrite.is_some() {
            return fault("IncompatibleFilters", "a filter is there twice, or a redirect beside a rewrite; keep one");
        }
    }
    for new in found.redirect.iter().flat_map(|to| &to.path).chain(found.rewrite.iter().flat_map(|to| &to.path)) {
        let (NewPath::ReplaceFullPath { with } | NewPath::ReplacePrefixMatch { with }) = new;
        is_path(with)?;
    }
    Ok(Some(found))
}

fn edits(spec: &Value) -> Verdict<Edits> {
    let edits: Edits = read(spec)?;
    let written = edits.set.iter().chain(&edits.add).map(|pair| (&pair.name, pair.value.as_str()));
    for (name, value) in written.chain(edits.remove.iter().map(|name| (name, ""))) {
        if name.is_empty()
            || !is_of(name, "!#$%&'*+-.^_`|~")
            || value.chars().any(|c| c.is_ascii_control() && c != '\t')
        {
            return unsupported(format!("the header {name:?} has signs that HTTP does not allow"));
        }
        if FRAMING.contains(&name.to_ascii_lowercase().as_str()) {
            return unsupported(format!("the header {name} is the proxy's own; leave it out"));
        }
    }
    Ok(edits)
}

/// There are no retries that a route could ask for, so both times are for the same, and the shorter holds. Zero is none.
fn terms(from: &Referrer<'_>, timeouts: &Timeouts) -> Verdict<Terms> {
    let said = timeouts.request.iter().chain(&timeouts.backend_request).map(|text| {
        let time = text.parse::<SignedDuration>().and_then(Duration::try_from);
        time.or_else(|_| unsupported(format!("{text:?} is no time such as 1m30s")))
    });
    let said: Vec<_> = said.collect::<Verdict<_>>()?;
    // A stream of gRPC may have nothing to say for long, and calls bring their own deadlines.
    if said.is_empty() && from.kind != "GRPCRoute" {
        return Ok(Terms::default());
    }
    let whole_timeout = said.into_iter().filter(|time| !time.is_zero()).min().map(|time| time.min(Terms::TIMEOUT_MAX));
    Ok(Terms { answer_timeout: Terms::TIMEOUT_MAX, whole_timeout, ..Terms::default() })
}
