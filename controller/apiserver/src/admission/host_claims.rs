//! Admission step that timestamps each hostname claim of an Ingress, Gateway, ListenerSet or route, which decides the
//! namespace that owns the hostname ([`skiff_routing::ownership`]).
//!
//! The annotation is recomputed from the stored object on every write, so clients cannot change it. Most objects never
//! get it: their claims are as old as they are.

use super::Admission;
use crate::context::Context;
use crate::storage::keys;
use skiff_api::ingress::{CLASS, CONTROLLER, DEFAULT};
use skiff_api::meta::{self, list_at, str_at};
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_routing::ownership::{CLAIMED_AT, ClaimTimes, listener_claim, wildcards_over};
use std::collections::{BTreeMap, BTreeSet};

const NETWORKING: &str = "networking.k8s.io";
const GATEWAY_API: &str = "gateway.networking.k8s.io";
/// How far ahead of the clock a claim time may be pushed to keep claims to one host in order.
const AHEAD_SECONDS_MAX: i64 = 5;

pub async fn stamp(admission: &Admission<'_>, object: &mut Value) -> Result<(), Status> {
    let (context, kind) = (&admission.chain.context, &admission.call.kind);
    let is_ingress = kind.is(NETWORKING, "Ingress");
    if !(is_ingress || kind.group == GATEWAY_API) || !admission.call.info.subresource.is_empty() {
        return Ok(());
    }
    let is_served = if is_ingress { is_own_ingress(context, object).await? } else { serves_gateways(context).await? };
    if !is_served {
        return Ok(());
    }
    let now = context.now().as_second();
    let mut had = admission.old.map(|old| names(&kind.kind, old)).unwrap_or_default();
    if let Some(old) = admission.old
        && is_ingress
        && !is_own_ingress(context, old).await?
    {
        had.clear();
    }
    let times = admission.old.map_or_else(|| ClaimTimes::new(now, None), times);
    let wanted = names(&kind.kind, object);
    let recent = match is_ingress && !wanted.is_subset(&had) {
        true => recent_claims(context, admission.call.key_namespace(), now).await?,
        false => BTreeMap::new(),
    };
    // Times have one-second resolution. A later claim in the same second must still get a later time.
    let since = |name: &String| {
        let rivals = wildcards_over(name).chain([name.clone()]).filter_map(|host| recent.get(&host));
        if had.contains(name) { times.since(name) } else { rivals.max().map_or(now, |at| at + 1) }
    };
    match times.annotation(wanted.iter().map(|name| (name.as_str(), since(name)))) {
        Some(value) => meta::set_annotation(object, CLAIMED_AT, &value),
        None => {
            let annotations = object.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut);
            annotations.and_then(|all| all.shift_remove(CLAIMED_AT));
        }
    }
    Ok(())
}

/// Whether the nodes serve an Ingress. One without a class belongs to the default class.
pub async fn is_own_ingress(context: &Context, ingress: &Value) -> Result<bool, Status> {
    let named =
        ingress["spec"]["ingressClassName"].as_str().or(meta::annotation(ingress, "kubernetes.io/ingress.class"));
    // The class returns when the controller is enabled again, and no claim may have been forged by then.
    if context.config.disabled.ingress && named.is_none_or(|name| name == CLASS) {
        return Ok(true);
    }

    let is_meant = |class: &Value| {
        named.map_or(meta::annotation(class, DEFAULT) == Some("true"), |name| name == meta::name(class))
    };
    let classes = context.scan(&keys::prefix_of(NETWORKING, "ingressclasses")).await?;
    let mut classes = classes.kvs.iter().filter_map(|kv| skiff_json::from_slice::<Value>(&kv.value).ok());
    Ok(classes.any(|class| is_meant(&class) && class["spec"]["controller"] == CONTROLLER))
}

async fn serves_gateways(context: &Context) -> Result<bool, Status> {
    let classes = context.scan(&keys::prefix_of(GATEWAY_API, "gatewayclasses")).await?;
    let mut classes = classes.kvs.iter().filter_map(|kv| skiff_json::from_slice::<Value>(&kv.value).ok());
    Ok(classes.any(|class| class["spec"]["controllerName"] == skiff_routing::GATEWAY_CONTROLLER))
}

fn times(object: &Value) -> ClaimTimes<'_> {
    let created = meta::creation_timestamp(object).map_or(0, |at| at.as_second());
    ClaimTimes::new(created, meta::annotation(object, CLAIMED_AT))
}

/// The names of an object's claims.
fn names(kind: &str, object: &Value) -> BTreeSet<String> {
    let list = |field| list_at(object, &["spec", field]).iter();
    let listener = |one: &Value| {
        listener_claim(str_at(one, &["hostname"]), one["port"].as_u64().unwrap_or(0), str_at(one, &["protocol"]))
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
    let all = context.scan(&keys::prefix_of(NETWORKING, "ingresses")).await?;
    let texts = all.kvs.iter().filter_map(|kv| std::str::from_utf8(&kv.value).ok());
    let candidates = texts.filter(|text| text.contains(&second) || text.contains(CLAIMED_AT));
    let mut recent = BTreeMap::new();
    for other in candidates.filter_map(|text| skiff_json::from_str::<Value>(text).ok()) {
        let times = times(&other);
        let claims = names("Ingress", &other).into_iter().map(|host| (times.since(&host), host));
        let claims: Vec<_> = claims.filter(|(since, _)| (now..=now + AHEAD_SECONDS_MAX).contains(since)).collect();
        // Ignore other classes' Ingresses: their annotation is client-controlled and could be used to delay a claim.
        if !claims.is_empty() && meta::namespace(&other) != namespace && is_own_ingress(context, &other).await? {
            for (since, host) in claims {
                recent.entry(host).and_modify(|at: &mut i64| *at = since.max(*at)).or_insert(since);
            }
        }
    }
    Ok(recent)
}
