//! Admission step that keeps a namespace without a quota from filling the servers with objects.
//!
//! Measuring a namespace is slow, so each measurement gives this server a part of the room that is left. Writes draw on
//! that allowance. Several servers and concurrent writes can therefore exceed a bound a little.

use super::allowances::{Amount, Measurement};
use super::classes::{list_all, list_in};
use super::{Admission, Operation};
use crate::components::auth::user::MASTERS;
use crate::context::Context;
use crate::storage::keys;
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_objects::size::Size;
use skiff_types::meta;
use skiff_types::quantity::Quantity;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

const PODS_PER_SLOT: usize = 10;
const PODS_MIN: usize = 1000;
const BYTES_MIN: usize = 128 << 20;
const BYTES_PER_POD: usize = 16 << 10;
/// About what an object takes beside its text.
const BYTES_PER_OBJECT: usize = 4 << 10;

/// The removal of a quota takes effect after this much.
const ALLOWANCE_MAX: Amount = Amount { pods: 5000, bytes: 64 << 20 };
/// A full namespace is measured at most this often.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

pub async fn check(admission: &Admission<'_>, object: &Value) -> Result<(), Status> {
    let namespace = admission.call.key_namespace();
    if namespace.is_empty() || object.is_null() {
        return Ok(());
    }

    check_replicas(admission, object).await?;
    let charge = charge(admission, object);
    if charge == Amount::default() {
        return Ok(());
    }

    let allowance = admission.chain.allowances.of(namespace);
    let mut allowance = allowance.lock().await;
    if let Some(left) = allowance.left.checked_sub(charge) {
        allowance.left = left;
        return Ok(());
    }

    let still_rejects = |last: &Measurement| last.at.elapsed() < MEASURE_INTERVAL && allow(last, charge).is_err();
    let measurement = match allowance.last.filter(still_rejects) {
        Some(last) => last,
        None => measure(&admission.chain.context, namespace).await?,
    };
    allowance.last = Some(measurement);
    allowance.left = allow(&measurement, charge).map_err(|reason| admission.forbidden(meta::name(object), &reason))?;
    Ok(())
}

/// What a write adds. Of the controllers' writes, only those count that a single object can multiply.
fn charge(admission: &Admission<'_>, object: &Value) -> Amount {
    let call = &admission.call;
    let is_create = admission.operation == Operation::Create && call.info.subresource.is_empty();
    let is_pod = call.kind.is("", "Pod");

    let is_bounded = if call.is_in_process() {
        is_create && (is_pod || call.kind.is("batch", "Job") || call.kind.is("", "PersistentVolumeClaim"))
    } else {
        !call.user.is_in(MASTERS) && call.user.node().is_none()
    };
    if !is_bounded {
        return Amount::default();
    }

    let bytes = Size::at_most(object).bytes;
    match admission.old {
        _ if is_create => Amount { pods: is_pod.into(), bytes: bytes + BYTES_PER_OBJECT },
        Some(old) => Amount { pods: 0, bytes: bytes.saturating_sub(Size::at_most(old).bytes) },
        None => Amount::default(),
    }
}

/// The allowance after the charge, or why the namespace has no room for it.
fn allow(Measurement { used, limit, .. }: &Measurement, charge: Amount) -> Result<Amount, String> {
    let pods = limit.pods.saturating_sub(used.pods).checked_sub(charge.pods).ok_or_else(|| {
        format!(
            "the namespace has reached its limit of {} pods; scale a workload down, or ask an administrator for a \
             ResourceQuota on pods",
            limit.pods
        )
    })?;
    let bytes = limit.bytes.saturating_sub(used.bytes).checked_sub(charge.bytes).ok_or_else(|| {
        format!(
            "the namespace's objects have reached their limit of {} MiB; delete some, or ask an administrator for a \
             ResourceQuota on their number",
            limit.bytes >> 20
        )
    })?;

    Ok(Amount { pods: (pods / 4).min(ALLOWANCE_MAX.pods), bytes: (bytes / 4).min(ALLOWANCE_MAX.bytes) })
}

/// A typing error fails at once, and not after thousands of pods.
async fn check_replicas(admission: &Admission<'_>, object: &Value) -> Result<(), Status> {
    let call = &admission.call;
    if call.is_in_process() || call.kind.rules.pod_template().is_none() {
        return Ok(());
    }

    let wanted = pods_at_once(object);
    if wanted <= PODS_MIN || admission.old.is_some_and(|old| wanted <= pods_at_once(old)) {
        return Ok(());
    }

    let limit = limit(&admission.chain.context, call.key_namespace()).await?.pods;
    if wanted <= limit {
        return Ok(());
    }
    let reason = format!(
        "it would have {wanted} pods, and a namespace of this cluster may have {limit}; correct the number, or ask an \
         administrator for a ResourceQuota on pods"
    );
    Err(admission.forbidden(meta::name(object), &reason))
}

fn pods_at_once(workload: &Value) -> usize {
    let spec = if workload["spec"]["jobTemplate"].is_object() { &workload["spec"]["jobTemplate"] } else { workload };
    let number = |field: &str| usize::try_from(meta::i64_at(spec, &["spec", field])?).ok();

    let of_job = || Some(number("parallelism")?.min(number("completions").unwrap_or(usize::MAX)));
    number("replicas").or_else(of_job).unwrap_or(0)
}

async fn limit(context: &Context, namespace: &str) -> Result<Amount, Status> {
    let quotas = list_in(context, "", "resourcequotas", namespace).await?;
    Ok(limit_with(&list_all(context, "", "nodes").await?, &quotas))
}

fn limit_with(nodes: &[Value], quotas: &[Value]) -> Amount {
    let slots_of =
        |node: &Value| usize::try_from(Quantity::from_value(&node["status"]["capacity"]["pods"])?.value()).ok();
    let slots = nodes.iter().filter_map(slots_of).fold(0, usize::saturating_add);
    let pods = slots.saturating_mul(PODS_PER_SLOT).max(PODS_MIN);
    let bytes = pods.saturating_mul(BYTES_PER_POD).saturating_add(BYTES_MIN);

    let hard = quotas.iter().filter_map(|quota| meta::map_at(quota, &["spec", "hard"]));
    let names: Vec<&str> = hard.flat_map(|hard| hard.keys()).map(|name| &**name).collect();
    let is_of_pods = |name: &&str| matches!(*name, "pods" | "count/pods");
    let is_of_others =
        |name: &&str| !is_of_pods(name) && (name.starts_with("count/") || matches!(*name, "configmaps" | "secrets"));

    Amount {
        pods: if names.iter().any(is_of_pods) { usize::MAX } else { pods },
        bytes: if names.iter().any(is_of_others) { usize::MAX } else { bytes },
    }
}

async fn measure(context: &Context, namespace: &str) -> Result<Measurement, Status> {
    let limit = limit(context, namespace).await?;
    let kinds = context.kinds();
    let namespaced = kinds.served().iter().filter(|kind| kind.namespaced);
    let prefixes: BTreeSet<_> = namespaced.map(|kind| keys::scope(kind, namespace)).collect();

    let mut used = Amount::default();
    for prefix in prefixes {
        let stored = context.scan(&prefix).await?.kvs;
        used.bytes += stored.iter().map(|pair| pair.value.len() + BYTES_PER_OBJECT).sum::<usize>();

        if prefix.starts_with(&keys::prefix_of("", "pods")) {
            // Far from the limit, decoding the pods would change nothing.
            let is_near = stored.len() > limit.pods / 2;
            used.pods = stored.iter().filter(|pair| !is_near || !has_finished(&pair.value)).count();
        }
    }
    Ok(Measurement { at: Instant::now(), used, limit })
}

fn has_finished(pod: &[u8]) -> bool {
    let pod = skiff_json::from_slice::<Value>(pod);
    pod.is_ok_and(|pod| matches!(meta::str_at(&pod, &["status", "phase"]), "Succeeded" | "Failed"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn the_limit_follows_the_nodes_unless_a_quota_counts() {
        let node = json!({"status": {"capacity": {"pods": "110"}}});

        for (nodes, counted, pods, bytes) in [
            (0, "cpu", 1000, BYTES_MIN + 1000 * BYTES_PER_POD),
            (3, "cpu", 3300, BYTES_MIN + 3300 * BYTES_PER_POD),
            (0, "count/pods", usize::MAX, BYTES_MIN + 1000 * BYTES_PER_POD),
            (0, "secrets", 1000, usize::MAX),
            (0, "count/jobs.batch", 1000, usize::MAX),
        ] {
            let quota = json!({"spec": {"hard": {counted: "5"}}});
            assert_eq!(limit_with(&vec![node.clone(); nodes], &[quota]), Amount { pods, bytes }, "{nodes} {counted}");
        }
    }

    #[test]
    fn a_write_needs_room_only_for_what_it_adds() {
        let amount = |pods, bytes| Amount { pods, bytes };

        for (used, charge, expected) in [
            (amount(19, 190), amount(1, 10), Some(amount(20, 200))),
            (amount(99, 990), amount(1, 10), Some(amount(0, 0))),
            (amount(100, 0), amount(1, 10), None),
            (amount(120, 190), amount(0, 10), Some(amount(0, 200))),
            (amount(0, 995), amount(0, 10), None),
        ] {
            let measurement = Measurement { at: Instant::now(), used, limit: amount(100, 1000) };
            assert_eq!(allow(&measurement, charge).ok(), expected, "{used:?} {charge:?}");
        }
    }

    #[test]
    fn a_job_has_no_more_pods_than_completions() {
        for (spec, expected) in [
            (json!({"replicas": 7}), 7),
            (json!({"parallelism": 7}), 7),
            (json!({"parallelism": 7, "completions": 3}), 3),
            (json!({"jobTemplate": {"spec": {"parallelism": 7}}}), 7),
            (json!({}), 0),
        ] {
            assert_eq!(pods_at_once(&json!({"spec": spec})), expected, "{spec}");
        }
    }
}
