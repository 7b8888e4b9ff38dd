//! ResourceQuota controller: recomputes each namespace's usage.
//!
//! The API server charges a quota in the transaction that creates an object. This controller recounts from scratch, to
//! release the usage of deleted objects and apply changed limits. Both use the rules in `skiff_api::admission::quota`.

use crate::action::{Action, Context, Plan, value};
use crate::failover::{Policy, policy};
use crate::moves::{may_run_twice, request};
use crate::{Controller, Reads};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ResourceQuota;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Typed;
use skiff_failover::fencing::Failover;
use skiff_failover::pod_moves::{Cause, Stage};
use skiff_json::{Value, json};
use skiff_objects::quota::{self, Usage};
use skiff_objects::served::ServedKind;
use skiff_types::quantity::{Format, Quantity};
use skiff_view::{Change, Identity, Key, Pod, Resource, View};
use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) struct Quota;

impl Controller for Quota {
    fn name(&self) -> &'static str {
        "quota"
    }

    fn reads(&self) -> Reads {
        Reads::Everything
    }

    /// Skips most changes in a busy namespace: events, and status updates of objects that are only counted.
    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        let is_forgotten = change.gone && skiff_types::bug!("quota_not_given_back");
        if change.key.namespace.is_empty() || view.resource_quotas.is_empty() || is_forgotten {
            return Vec::new();
        }

        let Some(kind) = view.kinds().by_resource(&change.resource) else { return Vec::new() };
        let is_created_or_deleted = change.before.is_none() || change.after.is_none();
        let is_affected = |key: &Key, quota: &ResourceQuota| {
            *key == change.key && change.resource == resource()
                || has_amounts(kind)
                || is_created_or_deleted && limits(quota.spec.as_ref().and_then(|spec| spec.hard.as_ref()), kind)
        };

        let quotas = view.resource_quotas.namespace(&change.key.namespace);
        quotas.filter(|(key, quota)| is_affected(key, quota)).map(|(key, _)| key.clone()).collect()
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.resource_quotas.iter().map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let Some(stored_quota) =
            context.view.resource_quotas.get(key).filter(|quota| quota.metadata.deletion_timestamp.is_none())
        else {
            return plan;
        };

        let mut object = value(&**stored_quota);
        let hard = object.pointer("/spec/hard").cloned().unwrap_or_else(|| json!({}));
        let used = count(context.view, stored_quota, &object, context.now);
        let pods = context.view.pods.namespace(&key.namespace);
        plan.again_at = pods.filter_map(|(_, pod)| charged_until(pod)).filter(|deadline| *deadline > context.now).min();

        let zero = || Quantity::from_units(0, Format::Decimal);
        let names = hard.as_object().into_iter().flatten().map(|(name, _)| name.clone());
        let reported: Usage = names.map(|name| (name.clone(), used.get(&name).cloned().unwrap_or_else(zero))).collect();
        let status = json!({"hard": hard, "used": quota::as_value(&reported)});
        if object.get("status") != Some(&status) {
            object["status"] = status;
            plan.push(Action::Update { resource: resource(), object, subresource: Some("status") });
        }
        plan
    }
}

fn resource() -> Resource {
    Resource::new("", "v1", "resourcequotas")
}

/// Whether objects of this kind are charged by their requests and not only by count.
fn has_amounts(kind: &ServedKind) -> bool {
    let resource = (kind.resource.group.as_str(), kind.resource.plural.as_str());
    matches!(resource, ("", "pods" | "services" | "persistentvolumeclaims") | ("resource.k8s.io", "resourceclaims"))
}

/// Whether the quota limits the object count of this kind.
fn limits(hard: Option<&BTreeMap<String, Typed>>, kind: &ServedKind) -> bool {
    hard.is_some_and(|hard| kind.quota.usage(&Value::Null).keys().any(|name| hard.contains_key(name)))
}

/// The fields of an object that quota evaluation needs.
fn quota_fields(view: &View, identity: &Identity) -> Value {
    let fields = match (&*identity.resource.group, &*identity.resource.plural) {
        // The spec and the phase are sufficient.
        ("", "pods") => {
            view.pods.get(&identity.key).map(|pod| json!({"spec": &*pod.spec, "status": {"phase": &*pod.phase}}))
        }
        ("", "services") => view.services.get(&identity.key).map(|service| value(&**service)),
        ("", "persistentvolumeclaims") => view.persistent_volume_claims.get(&identity.key).map(|claim| value(&**claim)),
        ("resource.k8s.io", "resourceclaims") => {
            view.resource_claims.get(&identity.key).map(|claim| claim.json.clone())
        }
        _ => None,
    };
    fields.unwrap_or(Value::Null)
}

/// A pod that is stuck terminating, as on a lost node, must not block its replacement.
fn charged_until(pod: &Pod) -> Option<Timestamp> {
    Some(skiff_types::meta::seconds_after(pod.deleted?, pod.deletion_grace_seconds?))
}

/// The namespace's usage of the resources that the quota limits. `object` is the quota as JSON.
fn count(view: &View, stored_quota: &ResourceQuota, object: &Value, now: Timestamp) -> Usage {
    let hard = stored_quota.spec.as_ref().and_then(|spec| spec.hard.as_ref());
    let is_limited = |name: &String| hard.is_some_and(|hard| hard.contains_key(name));
    let amounts = |kind: &ServedKind, charged: &Value| {
        let mut used = if kind.quota.is_in_scope(object, charged) { kind.quota.usage(charged) } else { Usage::new() };
        used.retain(|name, _| is_limited(name));
        used
    };

    let mut sum = Usage::new();
    let mut leaving = Usage::new();
    let mut kinds = BTreeMap::new();
    let mut templates = BTreeMap::new();
    for identity in view.identities_in(stored_quota.metadata.namespace.as_deref().unwrap_or_default()) {
        let kind = kinds.entry(&*identity.resource).or_insert_with(|| {
            view.kinds().by_resource(&identity.resource).filter(|kind| has_amounts(kind) || limits(hard, kind))
        });
        let Some(kind) = kind else { continue };
        let pod = view.pods.get(&identity.key).filter(|pod| Arc::ptr_eq(&pod.identity, identity));
        let used = match pod {
            // Its spare is charged in its place, so that a full quota does not prevent a failover.
            Some(pod) if pod.is_suspected && policy(view, Failover::Wait, pod) == Policy::Spare => continue,
            Some(pod) if charged_until(pod).is_some_and(|deadline| deadline <= now) => {
                &amounts(kind, &json!({"spec": &*pod.spec, "status": {"phase": "Failed"}}))
            }
            // Pods of one template share their spec and usage, and there may be thousands of them.
            Some(pod) => &*templates
                .entry((Arc::as_ptr(&pod.spec).addr(), &*pod.phase))
                .or_insert_with(|| amounts(kind, &quota_fields(view, identity))),
            None => &amounts(kind, &quota_fields(view, identity)),
        };

        add(&mut sum, used);
        if pod.is_some_and(|pod| makes_way(view, pod)) {
            add(&mut leaving, used);
        }
    }

    // A tenant can write the request to move, so the discount is at most the quota itself.
    for (name, amount) in leaving {
        let limit = hard.and_then(|hard| Quantity::parse(&hard.get(&name)?.0).ok());
        if let Some((sum, limit)) = sum.get_mut(&name).zip(limit) {
            *sum = *sum - if amount > limit { limit } else { amount };
        }
    }
    sum
}

fn add(sum: &mut Usage, used: &Usage) {
    for (name, amount) in used {
        match sum.get_mut(name) {
            Some(sum) => *sum = *sum + *amount,
            None => {
                sum.insert(name.clone(), *amount);
            }
        }
    }
}

/// Whether the pod leaves its share to a spare or to a pull of its images, because its node is drained or shuts down.
fn makes_way(view: &View, pod: &Pod) -> bool {
    request::current(view, pod).is_some_and(|request| request.cause != Cause::Rebalance)
        && !pod.is_finished()
        && (may_run_twice(view, pod) || pod.moving.as_ref().is_some_and(|request| request.stage == Stage::Pulling))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::action::{Liveness, Settings};
    use crate::testing::{World, object};

    #[test]
    fn recounts_only_when_usage_can_change() {
        let hard = json!({"pods": "3", "count/deployments.apps": "1"});
        let mut world = World::of([object("v1", "ResourceQuota", "q", json!({"spec": {"hard": hard}}))]);
        let mut check = |case: &str, object: Value, expected: &str| {
            let change = world.put(object);
            assert_eq!(world.affected_keys(&Quota, &change), expected, "{case}");
        };

        let pod =
            |phase: &str| object("v1", "Pod", "p", json!({"spec": {"containers": []}, "status": {"phase": phase}}));
        check("a pod", pod("Running"), "d/q");
        check("the pod terminates", pod("Failed"), "d/q");
        check("an event", object("v1", "Event", "e", json!({})), "");

        let web = |replicas: i32| object("apps/v1", "Deployment", "web", json!({"spec": {"replicas": replicas}}));
        check("a counted Deployment", web(1), "d/q");
        check("the Deployment is scaled", web(2), "");
        check("a pod in another namespace", object("v1", "Pod", "e/p", json!({"spec": {"containers": []}})), "");
        check("another limit", object("v1", "ResourceQuota", "q", json!({"spec": {"hard": {"pods": "4"}}})), "d/q");
    }

    #[test]
    fn counts_existing_objects() {
        let mut view = crate::testing::empty_view();
        let mut put = |plural: &str, name: &str, object: Value| {
            let resource = Resource::new("", "v1", plural);
            view.apply(&resource, &Key::new("d", name), Some(object.to_string().as_bytes())).unwrap();
        };

        let meta = |name: &str| json!({"name": name, "namespace": "d", "uid": name});
        put(
            "resourcequotas",
            "q",
            json!({"metadata": meta("q"), "spec": {"hard": {"pods": "3", "secrets": "1", "requests.cpu": "2",
                "requests.storage": "9Gi", "fast.storageclass.storage.k8s.io/requests.storage": "5Gi",
                "fast.storageclass.storage.k8s.io/persistentvolumeclaims": "3"}}}),
        );

        for (name, class) in [("c1", json!("fast")), ("c2", Value::Null)] {
            let spec = json!({"storageClassName": class, "resources": {"requests": {"storage": "2Gi"}}});
            put("persistentvolumeclaims", name, json!({"metadata": meta(name), "spec": spec}));
        }

        put("secrets", "s", json!({"metadata": meta("s")}));
        let spec = json!({"containers": [{"name": "c", "resources": {"requests": {"cpu": "250m"}}}]});
        put("pods", "p", json!({"metadata": meta("p"), "spec": spec}));
        put("pods", "done", json!({"metadata": meta("done"), "spec": spec, "status": {"phase": "Succeeded"}}));
        let settings = Settings {
            ca: String::new(),
            eviction_grace_ms: 0,
            stateful_failover: Default::default(),
            event_ttl_seconds: 0,
            balancer_pool: Vec::new(),
            virtual_ip: None,
            pod_ranges: vec![crate::PodRange::of([10, 42, 0, 0], 25)],
        };
        let context = Context {
            view: &view,
            now: Timestamp::UNIX_EPOCH,
            settings: &settings,
            liveness: &Liveness::default(),
            reached: &|_| true,
            usage: &Default::default(),
        };
        let plan = Quota.plan(&context, &Key::new("d", "q"));
        let [Action::Update { object, .. }] = plan.actions.as_slice() else { panic!("{plan:?}") };
        let expected = json!({
            "fast.storageclass.storage.k8s.io/persistentvolumeclaims": "1",
            "fast.storageclass.storage.k8s.io/requests.storage": "2Gi",
            "pods": "1",
            "requests.cpu": "250m",
            "requests.storage": "4Gi",
            "secrets": "1",
        });

        assert_eq!(object["status"]["used"], expected);
    }

    #[test]
    fn a_pod_that_is_stuck_terminating_counts_only_as_an_object() {
        for (grace_seconds, pods) in [(30, "0"), (3000, "1")] {
            let metadata =
                json!({"deletionTimestamp": "1970-01-01T00:00:01Z", "deletionGracePeriodSeconds": grace_seconds});
            let pod = object("v1", "Pod", "p", json!({"metadata": metadata, "spec": {"containers": []}}));
            let quota = object("v1", "ResourceQuota", "q", json!({"spec": {"hard": {"pods": "3", "count/pods": "3"}}}));

            let plan = World::of([pod, quota]).plan(&Quota, "d/q");
            let [Action::Update { object, .. }] = plan.actions.as_slice() else { panic!("{plan:?}") };
            assert_eq!(object["status"]["used"], json!({"pods": pods, "count/pods": "1"}));
            assert_eq!(plan.again_at.is_some(), pods == "1");
        }
    }
}
