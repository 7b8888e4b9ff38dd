//! Pod Security admission: enforces a namespace's level on pods, and warns about templates and about existing pods when
//! the level is raised.

use super::{Admission, Operation};
use crate::storage::keys;
use crate::storage::read::Consistency;
use skiff_api::admission::pod_security::{SecurityPolicy, Violation};
use skiff_api::status::Status;
use skiff_json::{Value, json};
use skiff_types::meta;

/// Maximum number of pods checked when a namespace's level is raised, as upstream.
const PODS_MAX: usize = 3000;

/// Rejects a pod that violates the `enforce` level, and warns about violations of the `warn` level.
pub async fn check(admission: &mut Admission<'_>, object: &Value) -> Result<(), Status> {
    if admission.operation == Operation::Delete {
        return Ok(());
    }

    let subresource = admission.call.info.subresource.as_str();
    let kind = admission.call.kind.clone();
    if kind.is("", "Namespace") && subresource.is_empty() {
        if let Some(old) = admission.old {
            warn_about_existing_pods(admission, old, object).await?;
        }
        return Ok(());
    }

    let is_pod = kind.is("", "Pod");
    let may_change_code = || {
        matches!(subresource, "" | "ephemeralcontainers") && admission.old.is_none_or(|old| changes_code(old, object))
    };
    if is_pod && !may_change_code() {
        return Ok(());
    }

    let template = match kind.rules.pod_template() {
        _ if is_pod => Some(object),
        path => path.and_then(|path| meta::at(object, path)),
    };
    let Some(template) = template.filter(|_| is_pod || subresource.is_empty()) else { return Ok(()) };

    let key = keys::object_of("", "namespaces", "", admission.call.namespace());
    let Some(namespace) = admission.chain.context.read_key(&key, Consistency::Local).await? else { return Ok(()) };
    let namespace = namespace.decode();

    let enforce_policy = SecurityPolicy::of(&namespace, "enforce");
    let violations = enforce_policy.violations(template);
    if is_pod && !violations.is_empty() {
        let reason = format!("violates {}", enforce_policy.describe(&violations));
        return Err(admission.forbidden(meta::name(object), &reason));
    }

    let warn_policy = SecurityPolicy::of(&namespace, "warn");
    let violations = warn_policy.violations(template);
    if !violations.is_empty() {
        admission.call.warn(format!("would violate {}", warn_policy.describe(&violations)));
    }
    Ok(())
}

/// Whether the request's namespace admits pods on the host's network.
pub async fn allows_host_network(admission: &Admission<'_>) -> Result<bool, Status> {
    let key = keys::object_of("", "namespaces", "", admission.call.namespace());
    let namespace = admission.chain.context.read_key(&key, Consistency::Linearizable).await?;

    let pod = json!({"spec": {"hostNetwork": true}});
    Ok(namespace
        .is_some_and(|namespace| SecurityPolicy::of(&namespace.decode(), "enforce").violations(&pod).is_empty()))
}

/// Whether an update changes what a pod runs, or its profiles. Other updates pass, so that a pod from before the policy
/// can be relabelled and deleted.
fn changes_code(old: &Value, new: &Value) -> bool {
    let images = |pod| {
        let containers =
            ["containers", "initContainers", "ephemeralContainers"].map(|list| meta::list_at(pod, &["spec", list]));
        containers.into_iter().flatten().map(|container| meta::str_at(container, &["image"]))
    };
    let is_profile = |key: &str| {
        key.starts_with("container.apparmor.security.beta.kubernetes.io/")
            || key.contains("seccomp.security.alpha.kubernetes.io/")
    };
    let mut annotations = meta::map_at(new, &["metadata", "annotations"]).into_iter().flatten();
    let has_new_images = !old["spec"].is_copy_of(&new["spec"]) && !images(old).eq(images(new));
    has_new_images || annotations.any(|(key, value)| is_profile(key) && meta::annotation(old, key) != value.as_str())
}

/// Warns about existing pods that violate a stricter new level.
async fn warn_about_existing_pods(admission: &mut Admission<'_>, old: &Value, new: &Value) -> Result<(), Status> {
    let policy = SecurityPolicy::of(new, "enforce");
    if !policy.is_stricter_than(&SecurityPolicy::of(old, "enforce")) {
        return Ok(());
    }

    let name = meta::name(new).to_string();
    let pods = admission.chain.context.scan(&format!("{}{name}/", keys::prefix_of("", "pods"))).await?;

    // Pods with the same violations are reported together, under the first one's name.
    let mut groups: Vec<(String, Vec<String>)> = Vec::new();
    for kv in pods.kvs.iter().take(PODS_MAX) {
        let Ok(pod) = skiff_json::from_slice::<Value>(&kv.value) else { continue };
        let violations = policy.violations(&pod);
        if violations.is_empty() {
            continue;
        }
        let summary = reasons(&violations);
        match groups.iter_mut().find(|(group_summary, _)| *group_summary == summary) {
            Some((_, names)) => names.push(meta::name(&pod).to_string()),
            None => groups.push((summary, vec![meta::name(&pod).to_string()])),
        }
    }
    if groups.is_empty() {
        return Ok(());
    }

    admission
        .call
        .warn(format!("existing pods in namespace {name:?} violate the new PodSecurity enforce level \"{policy}\""));
    for (summary, names) in groups {
        let first = names.first().map(String::as_str).unwrap_or_default();
        let others = match names.len() - 1 {
            0 => String::new(),
            1 => " (and 1 other pod)".into(),
            other_count => format!(" (and {other_count} other pods)"),
        };
        admission.call.warn(format!("{first}{others}: {summary}"));
    }
    Ok(())
}

fn reasons(violations: &[Violation]) -> String {
    violations.iter().map(|violation| violation.reason.as_str()).collect::<Vec<_>>().join(", ")
}
