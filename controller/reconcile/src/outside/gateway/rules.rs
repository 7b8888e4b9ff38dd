//! The rules of a route as nodes go by them. A route with anything that is not done is refused whole; what names something that is not to be had fails its requests.

use super::backends::Backends;
use super::filters;
use super::matches::{self, MatchSpec};
use super::references::Referrer;
use super::verdict::{Verdict, fault, read, unsupported};
use jiff::SignedDuration;
use serde::Deserialize;
use serde_json::{Value, json};
use skiff_api::meta::list_at;
use skiff_routing::{Action, Match, NewPath, Rule, Share, Subject, Terms};
use std::time::Duration;

/// Of one route: a request may have to be tried against all of them.
const PATTERNS_MAX: usize = 64;
/// Fields of a rule that upstream has in its experimental channel only.
const EXPERIMENTAL: [&str; 2] = ["retry", "sessionPersistence"];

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
struct Timeouts {
    request: Option<String>,
    backend_request: Option<String>,
}

pub fn of(spec: &Value, backends: &mut Backends<'_>) -> Verdict<Vec<Rule>> {
    let default = [json!({})];
    let rules = spec["rules"].as_array().map_or(&default[..], Vec::as_slice);
    if !backends.from.speaks_http() && rules.len() > 1 {
        return unsupported("nothing tells its rules apart; put all backendRefs into one");
    }
    let mut patterns = 0;
    let numbered = rules.iter().enumerate().map(|(at, spec)| {
        let rule = rule(spec, backends, &mut patterns);
        rule.or_else(|why| fault(why.reason, format!("spec.rules[{at}]: {}", why.message)))
    });
    numbered.collect()
}

/// `patterns` counts those of the route.
fn rule(spec: &Value, backends: &mut Backends<'_>, patterns: &mut usize) -> Verdict<Rule> {
    if let Some(field) = EXPERIMENTAL.iter().find(|field| spec.get(field).is_some()) {
        return unsupported(format!("{field} is experimental in the Gateway API, and not supported; leave it out"));
    }
    let (mut spec, from): (RuleSpec, _) = (read(spec)?, backends.from);
    if spec.matches.is_empty() {
        spec.matches.push(MatchSpec::default());
    }
    let matches = spec.matches.iter().map(|one| {
        let when = matches::of(one)?;
        *patterns += when.patterns.len();
        match *patterns {
            0..=PATTERNS_MAX => Ok(when),
            _ => unsupported(format!("the route has more than {PATTERNS_MAX} regular expressions; split it")),
        }
    });
    let matches: Vec<_> = matches.collect::<Verdict<_>>()?;
    let mut action = Action {
        source: format!("{} {}", from.kind, from.key),
        terms: terms(from, &spec.timeouts)?,
        ..Action::default()
    };
    let Some(own) = filters::of(&spec.filters, backends)? else { return Ok(Rule { matches, action }) };
    action.filters = own;
    for backend in &spec.backend_refs {
        let filters = filters::of(list_at(backend, &["filters"]), backends)?;
        let (target, tls) = backends.find(backend).filter(|_| filters.is_some()).unzip();
        let weight = read::<Option<u32>>(&backend["weight"])?.unwrap_or(1);
        action.shares.push(Share { weight, target, tls: tls.flatten(), filters: filters.unwrap_or_default() });
    }
    if replaces_prefix(&action) && !matches.iter().all(has_prefix) {
        return unsupported("ReplacePrefixMatch needs matches of the type PathPrefix");
    }
    Ok(Rule { matches, action })
}

fn replaces_prefix(action: &Action) -> bool {
    let all = action.shares.iter().map(|share| &share.filters).chain([&action.filters]);
    all.flat_map(filters::new_paths).any(|new| matches!(new, NewPath::ReplacePrefixMatch { .. }))
}

fn has_prefix(when: &Match) -> bool {
    !when.is_exact && when.patterns.iter().all(|(subject, _)| *subject != Subject::Path)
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
