//! Converts HTTPRoute and GRPCRoute matches into one common form.

use super::verdict::{Verdict, is_path, unsupported};
use serde::Deserialize;
use skiff_json::Value;
use skiff_routing::{Match, Pair, Pattern, Subject};
use skiff_types::meta::str_at;
use std::collections::BTreeSet;

const PATTERN: &str = "RegularExpression";

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct MatchSpec {
    path: Value,
    /// A string for HTTP, and a service and method for gRPC.
    method: Value,
    headers: Vec<Value>,
    query_params: Vec<Value>,
}

pub fn parse(spec: &MatchSpec) -> Verdict<Match> {
    let parts = [&spec.path, &spec.method].into_iter().chain(&spec.headers).chain(&spec.query_params);
    let mut kinds = parts.filter_map(|part| part["type"].as_str());
    if let Some(kind) = kinds.find(|kind| !matches!(*kind, "Exact" | "PathPrefix" | PATTERN)) {
        return unsupported(format!("matches of the type {kind} are not supported"));
    }
    let mut route_match = Match { method: spec.method.as_str().map(Into::into), ..path(spec)? };
    route_match.headers = values(&spec.headers, str::to_ascii_lowercase, Subject::Header, &mut route_match.patterns)?;
    route_match.query = values(&spec.query_params, str::to_owned, Subject::Query, &mut route_match.patterns)?;
    Ok(route_match)
}

fn pattern(text: &str) -> Verdict<Pattern> {
    Pattern::new(text).or_else(|error| unsupported(format!("invalid regular expression, {error}: {text}")))
}

fn path(spec: &MatchSpec) -> Verdict<Match> {
    let service = spec.method["service"].as_str();
    let method = spec.method["method"].as_str();
    let path = spec.path["value"].as_str().unwrap_or("/");

    if spec.path["type"] == PATTERN {
        return Ok(Match { patterns: vec![(Subject::Path, pattern(path)?)], ..Match::default() });
    }
    if spec.method["type"] == PATTERN {
        let subjects = [(Subject::Service, service), (Subject::Method, method)].into_iter();
        let patterns = subjects.filter_map(|(subject, text)| Some(pattern(text?).map(|pattern| (subject, pattern))));
        return Ok(Match { patterns: patterns.collect::<Verdict<_>>()?, ..Match::default() });
    }

    let (path, is_exact, last_segment) = match (service, method) {
        (Some(service), Some(method)) => (format!("/{service}/{method}"), true, None),
        (Some(service), None) => (format!("/{service}"), false, None),
        (None, last_segment) => (path.into(), spec.path["type"] == "Exact", last_segment),
    };
    is_path(&path)?;
    Ok(Match { path, is_exact, last: last_segment.map(Into::into), ..Match::default() })
}

/// Returns the exact matches and appends regular expressions to `patterns`. Only the first entry per name counts.
fn values(
    entries: &[Value],
    normalize: fn(&str) -> String,
    subject: fn(String) -> Subject,
    patterns: &mut Vec<(Subject, Pattern)>,
) -> Verdict<Vec<Pair>> {
    let mut seen = BTreeSet::new();
    let mut exact = Vec::new();

    for entry in entries {
        let name = normalize(str_at(entry, &["name"]));
        let value = str_at(entry, &["value"]);
        let is_first = seen.insert(name.clone());
        if !is_first {
            continue;
        }

        if entry["type"] == PATTERN {
            patterns.push((subject(name), pattern(value)?));
        } else {
            exact.push(Pair { name, value: value.into() });
        }
    }

    Ok(exact)
}
