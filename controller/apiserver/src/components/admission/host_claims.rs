//! Timestamps each hostname claim of an Ingress, Gateway, ListenerSet or route, which decides the namespace that owns
//! the hostname ([`skiff_routing::ownership`]).
//!
//! The times are recomputed from the stored object as the last step of every write, so clients cannot change them. Most
//! objects have none: their claims are as old as they are. The API never serves them ([`claim_times`]).

use crate::components::call::Call;
use crate::context::Context;
use crate::storage::encode::Stored;
use crate::storage::{claim_times, keys};
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_objects::ingress::{CLASS, CONTROLLER, DEFAULT};
use skiff_routing::ownership::{CLAIMED_AT, ClaimTimes, listener_claim, wildcards_over};
use skiff_types::meta::{self, list_at, str_at};
use std::collections::{BTreeMap, BTreeSet};

const NETWORKING: &str = "networking.k8s.io";
/// How far ahead of the clock a claim time may be pushed to keep claims to one host in order.
const AHEAD_SECONDS_MAX: i64 = 5;

/// Sets the times on an object that is about to replace `stored`.
pub async fn stamp(context: &Context, call: &Call, object: &mut Value, stored: Option<&Stored>) -> Result<(), Status> {
    let kind = &call.kind;
    if !claim_times::are_kept_for(kind) {
        return Ok(());
    }

    let old = stored.map(Stored::decode);
    let new_names = names(&kind.kind, object);
    let mut old_names = old.as_ref().map(|old| names(&kind.kind, old)).unwrap_or_default();

    let is_own =
        kind.is(NETWORKING, "Ingress") && call.info.subresource.is_empty() && is_own_ingress(context, object).await?;
    if let Some(old) = &old
        && is_own
        && !is_own_ingress(context, old).await?
    {
        old_names.clear();
    }

    let now = context.now().as_second();
    let recent = if is_own && !new_names.is_subset(&old_names) {
        recent_claims(context, call.key_namespace(), now).await?
    } else {
        BTreeMap::new()
    };

    claim_times::remove(object, kind);
    let times = times(old.as_ref().unwrap_or(&*object));
    // Times have one-second resolution. A later claim in the same second must still get a later time.
    let claim_time = |name: &String| {
        let rivals = wildcards_over(name).chain([name.clone()]).filter_map(|host| recent.get(&host));
        if old_names.contains(name) { times.since(name) } else { rivals.max().map_or(now, |latest| latest + 1) }
    };
    if let Some(value) = times.annotation(new_names.iter().map(|name| (name.as_str(), claim_time(name)))) {
        meta::set_annotation(object, CLAIMED_AT, &value);
    }
    Ok(())
}

/// Whether the nodes serve an Ingress. One without a class belongs to the default class.
pub async fn is_own_ingress(context: &Context, ingress: &Value) -> Result<bool, Status> {
    let class_name =
        ingress["spec"]["ingressClassName"].as_str().or(meta::annotation(ingress, "kubernetes.io/ingress.class"));
    // The class returns when the controller is enabled again, and no claim may have been forged by then.
    if context.config.disabled.ingress && class_name.is_none_or(|name| name == CLASS) {
        return Ok(true);
    }

    let is_selected = |class: &Value| {
        class_name.map_or(meta::annotation(class, DEFAULT) == Some("true"), |name| name == meta::name(class))
    };
    let classes = context.scan(&keys::prefix_of(NETWORKING, "ingressclasses")).await?;
    let mut classes = classes.kvs.iter().filter_map(|kv| skiff_json::from_slice::<Value>(&kv.value).ok());
    Ok(classes.any(|class| is_selected(&class) && class["spec"]["controller"] == CONTROLLER))
}

fn times(object: &Value) -> ClaimTimes<'_> {
    let created = meta::creation_timestamp(object).map_or(0, |time| time.as_second());
    ClaimTimes::new(created, meta::annotation(object, CLAIMED_AT))
}

/// The names of an object's claims.
fn names(kind: &str, object: &Value) -> BTreeSet<String> {
    let list = |field| list_at(object, &["spec", field]).iter();
    let listener = |listener: &Value| {
        listener_claim(
            str_at(listener, &["hostname"]),
            listener["port"].as_u64().unwrap_or(0),
            str_at(listener, &["protocol"]),
        )
    };
    match kind {
        "Ingress" if list("rules").len() == 0 => [String::new()].into(),
        "Ingress" => list("rules").map(|rule| str_at(rule, &["host"]).to_owned()).collect(),
        "Gateway" | "ListenerSet" => list("listeners").map(listener).collect(),
        _ => list("hostnames").filter_map(Value::as_str).map(str::to_owned).collect(),
    }
}

/// The hosts that Ingresses of other namespaces claimed in this second, with the time of each claim.
async fn recent_claims(context: &Context, namespace: &str, now: i64) -> Result<BTreeMap<String, i64>, Status> {
    let second = jiff::Timestamp::from_second(now).map(meta::format_time).unwrap_or_default();
    let ingresses = context.scan(&keys::prefix_of(NETWORKING, "ingresses")).await?;
    let texts = ingresses.kvs.iter().filter_map(|kv| std::str::from_utf8(&kv.value).ok());
    let candidates = texts.filter(|text| text.contains(&second) || text.contains(CLAIMED_AT));

    let mut recent = BTreeMap::new();
    for other in candidates.filter_map(|text| skiff_json::from_str::<Value>(text).ok()) {
        let times = times(&other);
        let claims = names("Ingress", &other).into_iter().map(|host| (times.since(&host), host));
        let claims: Vec<_> = claims.filter(|(since, _)| (now..=now + AHEAD_SECONDS_MAX).contains(since)).collect();
        // Other classes' Ingresses are no rivals, and must not delay a claim.
        if !claims.is_empty() && meta::namespace(&other) != namespace && is_own_ingress(context, &other).await? {
            for (since, host) in claims {
                recent.entry(host).and_modify(|latest: &mut i64| *latest = since.max(*latest)).or_insert(since);
            }
        }
    }

    Ok(recent)
}
