//! Namespace controller: deletes the content of a terminating namespace. Pods go first, while the ConfigMaps,
//! ServiceAccounts and Services that they need for a graceful shutdown still exist. The remaining objects follow, then
//! the finalizer. Conditions report the remaining content and finalizers.
//!
//! Source of the order: Kubernetes documentation, "Namespaces" (ordered namespace deletion).

use crate::action::{Action, Context, Plan, time, value};
use crate::clock::after;
use crate::pods;
use crate::{Controller, Reads};
use jiff::SignedDuration;
use k8s_openapi::api::core::v1::{Namespace, NamespaceCondition};
use skiff_types::bug;
use skiff_view::{Change, Identity, Key, Resource, View};
use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) struct Namespaces;

impl Controller for Namespaces {
    fn name(&self) -> &'static str {
        "namespaces"
    }

    fn reads(&self) -> Reads {
        Reads::Everything
    }

    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        if change.resource.plural == "namespaces" && change.resource.group.is_empty() {
            return vec![change.key.clone()];
        }
        let namespace = Key::new("", &change.key.namespace);
        let is_deleting =
            view.namespaces.get(&namespace).is_some_and(|namespace| namespace.metadata.deletion_timestamp.is_some());
        if change.gone && is_deleting { vec![namespace] } else { Vec::new() }
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.namespaces.iter().map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let Some(namespace) = context.view.namespaces.get(key) else { return plan };
        if namespace.metadata.deletion_timestamp.is_none() {
            return plan;
        }

        let content: Vec<_> = context.view.identities_in(&key.name).collect();
        let is_pod = |object: &Identity| *object.resource == pods::resource();
        let has_pods = content.iter().any(|object| is_pod(object));
        for object in &content {
            if !object.deleting && (is_pod(object) == has_pods || bug!("pods_do_not_go_first")) {
                plan.push(Action::Delete {
                    resource: Resource::clone(&object.resource),
                    key: Key::clone(&object.key),
                    uid: object.uid.clone(),
                    resource_version: None,
                    propagation: Some("Background"),
                    grace_seconds: None,
                });
            }
        }

        if !content.is_empty() && !bug!("namespace_ends_early") {
            // Report remaining content only once every deletion has been issued, or when deletion is slow.
            let deleted_at = namespace.metadata.deletion_timestamp.as_ref().map_or(context.now, |time| time.0);
            if plan.actions.is_empty() || context.now > after(deleted_at, REPORT_AFTER) {
                report_remaining(context, namespace, &content, &mut plan);
            }
            plan.requeue_at(after(context.now, SignedDuration::from_secs(2)));
            return plan;
        }

        let mut finalized = (**namespace).clone();
        let spec = finalized.spec.get_or_insert_default();
        let has_our_finalizer = spec
            .finalizers
            .as_ref()
            .is_some_and(|finalizers| finalizers.iter().any(|finalizer| finalizer == "kubernetes"));
        if has_our_finalizer {
            if let Some(finalizers) = &mut spec.finalizers {
                finalizers.retain(|finalizer| finalizer != "kubernetes");
            }
            plan.push(Action::Finalize { object: value(&finalized) });
        }
        plan
    }

    fn reports_rejection(&self, rejected: &Action) -> bool {
        matches!(rejected, Action::Delete { .. })
    }

    /// Either a deletion was denied or, if no local content remains, an aggregated API server still has content or does
    /// not respond.
    fn on_rejected(&self, context: &Context<'_>, key: &Key, cause: &str) -> Vec<Action> {
        let Some(namespace) = context.view.namespaces.get(key) else { return Vec::new() };
        let update = match context.view.identities_in(&key.name).next() {
            Some(_) => ConditionUpdate {
                type_: CONTENT_FAILURE,
                status: "True",
                reason: "ContentDeletionFailed",
                message: format!("Failed to delete all resource types: {cause}"),
            },
            None => ConditionUpdate {
                type_: "NamespaceDeletionDiscoveryFailure",
                status: "True",
                reason: "DiscoveryFailed",
                message: cause.to_owned(),
            },
        };
        set_conditions(context, namespace, [update]).into_iter().collect()
    }
}

/// The condition type for failed content deletion.
const CONTENT_FAILURE: &str = "NamespaceDeletionContentFailure";

/// Content that remains after this long is reported in the status.
const REPORT_AFTER: SignedDuration = SignedDuration::from_secs(5);

/// The new state of one of a namespace's conditions.
struct ConditionUpdate {
    type_: &'static str,
    status: &'static str,
    reason: &'static str,
    message: String,
}

/// Reports the remaining content and finalizers in the namespace's status.
fn report_remaining(context: &Context<'_>, namespace: &Arc<Namespace>, content: &[&Arc<Identity>], plan: &mut Plan) {
    let mut resource_counts: BTreeMap<String, usize> = BTreeMap::new();
    let mut finalizer_counts: BTreeMap<&str, usize> = BTreeMap::new();
    for object in content {
        let Resource { group, plural, .. } = &*object.resource;
        let name = if group.is_empty() { plural.clone() } else { format!("{plural}.{group}") };
        *resource_counts.entry(name).or_default() += 1;
        for finalizer in object.finalizers.iter() {
            *finalizer_counts.entry(finalizer).or_default() += 1;
        }
    }

    let list = |items: Vec<String>| items.join(", ");
    let remaining =
        list(resource_counts.iter().map(|(kind, count)| format!("{kind}. has {count} resource instances")).collect());
    let finalizers =
        list(finalizer_counts.iter().map(|(name, count)| format!("{name} in {count} resource instances")).collect());
    let (status, reason, message) = match finalizers.as_str() {
        "" => ("False", "ContentHasNoFinalizers", "All content-preserving finalizers finished".to_string()),
        finalizers => {
            let message = format!("Some content in the namespace has finalizers remaining: {finalizers}");
            ("True", "SomeFinalizersRemain", message)
        }
    };

    let updates = [
        ConditionUpdate {
            type_: "NamespaceDeletionDiscoveryFailure",
            status: "False",
            reason: "ResourcesDiscovered",
            message: "All resources successfully discovered".to_string(),
        },
        ConditionUpdate {
            type_: "NamespaceDeletionGroupVersionParsingFailure",
            status: "False",
            reason: "ParsedGroupVersions",
            message: "All legacy kube types successfully parsed".to_string(),
        },
        ConditionUpdate {
            type_: CONTENT_FAILURE,
            status: "False",
            reason: "ContentDeleted",
            message: "All content successfully deleted, may be waiting on finalization".to_string(),
        },
        ConditionUpdate {
            type_: "NamespaceContentRemaining",
            status: "True",
            reason: "SomeResourcesRemain",
            message: format!("Some resources are remaining: {remaining}"),
        },
        ConditionUpdate { type_: "NamespaceFinalizersRemaining", status, reason, message },
    ];

    // While deletions are still being issued, only their results can set the deletion failure condition.
    let has_pending_deletes = !plan.actions.is_empty();
    let updates = updates.into_iter().filter(|update| !has_pending_deletes || update.type_ != CONTENT_FAILURE);
    plan.actions.extend(set_conditions(context, namespace, updates));
}

/// The status update that sets these conditions, or None if they are already set.
fn set_conditions(
    context: &Context<'_>,
    namespace: &Arc<Namespace>,
    updates: impl IntoIterator<Item = ConditionUpdate>,
) -> Option<Action> {
    let mut changed = (**namespace).clone();
    let conditions = changed.status.get_or_insert_default().conditions.get_or_insert_default();
    for ConditionUpdate { type_, status, reason, message } in updates {
        let old = conditions.iter_mut().find(|condition| condition.type_ == type_);
        let since = old
            .as_ref()
            .filter(|condition| condition.status == status)
            .and_then(|condition| condition.last_transition_time.clone());
        let new = NamespaceCondition {
            type_: type_.into(),
            status: status.into(),
            reason: Some(reason.into()),
            message: Some(message),
            last_transition_time: since.or_else(|| Some(time(context.now))),
        };
        match old {
            Some(old) => *old = new,
            None => conditions.push(new),
        }
    }

    let resource = Resource::new("", "v1", "namespaces");
    let write = || Action::Update { resource, object: value(&changed), subresource: Some("status") };
    (changed.status != namespace.status).then(write)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::action::{Liveness, Settings};
    use crate::testing::{World, object};
    use jiff::Timestamp;
    use skiff_json::json;
    use skiff_objects::usage::ClusterUsage;
    use std::sync::LazyLock;

    fn context(view: &View) -> Context<'_> {
        static SETTINGS: LazyLock<Settings> = LazyLock::new(|| Settings {
            ca: String::new(),
            eviction_grace_ms: 0,
            stateful_failover: Default::default(),
            event_ttl_seconds: 0,
            balancer_pool: Vec::new(),
            virtual_ip: None,
            pod_ranges: vec![crate::PodRange::of([10, 42, 0, 0], 16)],
        });
        static OTHERS: LazyLock<(Liveness, ClusterUsage)> = LazyLock::new(Default::default);
        let (liveness, usage) = &*OTHERS;
        Context { view, now: Timestamp::UNIX_EPOCH, settings: &SETTINGS, liveness, usage, reached: &|_| true }
    }

    /// Checks the next actions for a terminating namespace with the given (resource, terminating) content.
    fn check(content: &[(&str, bool)], expected: &[&str]) {
        let mut view = crate::testing::empty_view();
        let mut put = |plural: &str, key: Key, deleting: bool| {
            let mut meta = json!({"name": key.name, "namespace": key.namespace, "uid": format!("{plural}-uid"), "finalizers": ["a.example/b"]});
            if deleting {
                meta["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
            }
            let object =
                json!({"metadata": meta, "spec": {"containers": [], "finalizers": ["kubernetes"]}}).to_string();
            view.apply(&Resource::new("", "v1", plural), &key, Some(object.as_bytes())).unwrap();
        };

        put("namespaces", Key::new("", "d"), true);
        content.iter().for_each(|(plural, deleting)| put(plural, Key::new("d", "x"), *deleting));
        let actions: Vec<_> = Namespaces
            .plan(&context(&view), &Key::new("", "d"))
            .actions
            .into_iter()
            .map(|action| match action {
                Action::Delete { resource, .. } => resource.plural,
                Action::Update { object, .. } => {
                    let conditions = object["status"]["conditions"].as_array().unwrap();
                    let remains = conditions.iter().find(|c| c["type"] == "NamespaceContentRemaining").unwrap();
                    remains["message"].as_str().unwrap().to_owned()
                }
                Action::Finalize { .. } => "finalize".into(),
                other => panic!("{other:?}"),
            })
            .collect();

        assert_eq!(actions, expected, "{content:?}");
    }

    #[test]
    fn reports_remaining_content_and_finalizers() {
        let namespaces = Resource::new("", "v1", "namespaces");
        let key = Key::new("", "d");
        let mut object = json!({"metadata": {"name": "d", "deletionTimestamp": "2026-01-01T00:00:00Z"}});
        let mut messages = Vec::new();

        for _ in 0..2 {
            let mut view = crate::testing::empty_view();
            view.apply(&namespaces, &key, Some(object.to_string().as_bytes())).unwrap();
            for action in Namespaces.on_rejected(&context(&view), &key, "not yet") {
                let Action::Update { object: updates, .. } = action else { panic!("{action:?}") };
                messages.push(updates["status"]["conditions"][0]["message"].clone());
                object = updates;
            }
        }

        assert_eq!(messages, ["not yet"], "once");
    }

    /// A policy or a missing webhook blocks the deletion.
    #[test]
    fn reports_denied_deletions() {
        let deleted_at = "1970-01-01T00:16:30Z";
        let key = Key::new("", "d");
        let namespace = object("v1", "Namespace", "d", json!({"metadata": {"deletionTimestamp": deleted_at}}));
        let mut world = World::of([namespace, object("v1", "ConfigMap", "a", json!({}))]);

        let conditions = |actions: &[Action]| {
            let object = actions.iter().find_map(|action| match action {
                Action::Update { object, .. } => Some(object.clone()),
                _ => None,
            });
            let entries = object.iter().flat_map(|object| object["status"]["conditions"].as_array().unwrap());
            let failed = entries
                .filter(|condition| condition["status"] == "True")
                .map(|condition| condition["reason"].as_str().unwrap().to_owned());
            (failed.collect::<Vec<_>>().join(" "), object)
        };

        let plan = world.plan(&Namespaces, "d").actions;
        assert!(matches!(&plan[0], Action::Delete { .. }) && Namespaces.reports_rejection(&plan[0]), "{plan:?}");

        let (reasons, object) = conditions(&plan);
        assert_eq!(reasons, "SomeResourcesRemain");
        world.put(object.unwrap());
        let (reasons, object) = conditions(&Namespaces.on_rejected(&world.context(), &key, "not allowed"));
        assert_eq!(reasons, "SomeResourcesRemain ContentDeletionFailed");

        world.put(object.unwrap());
        assert_eq!(Namespaces.on_rejected(&world.context(), &key, "not allowed"), [], "once");
        assert_eq!(
            conditions(&world.plan(&Namespaces, "d").actions).0,
            "",
            "the conditions are unchanged during retries"
        );
    }

    #[test]
    fn pods_first_then_the_rest_then_the_namespace() {
        check(&[("pods", false), ("configmaps", false), ("secrets", false)], &["pods"]);
        check(
            &[("pods", true), ("configmaps", false)],
            &["Some resources are remaining: configmaps. has 1 resource instances, pods. has 1 resource instances"],
        );
        check(&[("configmaps", false), ("secrets", true)], &["configmaps"]);
        check(&[("secrets", true)], &["Some resources are remaining: secrets. has 1 resource instances"]);
        check(&[], &["finalize"]);
    }
}
