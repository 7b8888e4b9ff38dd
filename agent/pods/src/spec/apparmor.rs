//! Selects a container's AppArmor profile. The runtime loads Skiff's own, and the administrator all others.
//!
//! Source: Kubernetes documentation, "Restrict a Container's Access to Resources with AppArmor".

use k8s_openapi::api::core::v1::{AppArmorProfile, Container, Pod};
use skiff_runtime::apparmor::{DEFAULT, PERMISSIVE, UNCONFINED};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProfileRequest<'a> {
    Unspecified,
    Unconfined,
    Profile(&'a str),
}

/// The requested profile: the container's field, then the legacy annotation, then the pod's field.
pub fn requested_profile<'a>(pod: &'a Pod, container: &'a Container) -> ProfileRequest<'a> {
    let from_field = |profile: &'a AppArmorProfile| match profile.type_.as_str() {
        "Unconfined" => ProfileRequest::Unconfined,
        "RuntimeDefault" => ProfileRequest::Profile(DEFAULT),
        _ => ProfileRequest::Profile(profile.localhost_profile.as_deref().unwrap_or_default()),
    };

    let key = format!("container.apparmor.security.beta.kubernetes.io/{}", container.name);
    let annotated = pod
        .metadata
        .annotations
        .as_ref()
        .and_then(|annotations| annotations.get(&key))
        .filter(|value| !value.is_empty());
    let annotated = annotated.map(|value| match value.as_str() {
        "unconfined" => ProfileRequest::Unconfined,
        "runtime/default" => ProfileRequest::Profile(DEFAULT),
        other => ProfileRequest::Profile(other.strip_prefix("localhost/").unwrap_or(other)),
    });

    let container_profile = container.security_context.as_ref().and_then(|context| context.app_armor_profile.as_ref());
    let pod_profile = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref()?.app_armor_profile.as_ref());
    container_profile
        .map(from_field)
        .or(annotated)
        .or(pod_profile.map(from_field))
        .unwrap_or(ProfileRequest::Unspecified)
}

/// The profile to request from the runtime, which has a permissive one for `None`. With `is_default_for_all`, the
/// host's administrator has chosen [`DEFAULT`] for containers that name no profile.
pub fn profile<'a>(
    pod: &'a Pod,
    container: &'a Container,
    privileged: bool,
    is_default_for_all: bool,
) -> Result<Option<&'a str>, String> {
    Ok(match requested_profile(pod, container) {
        // Pod Security accepts every `Localhost` profile from tenants.
        ProfileRequest::Profile(name @ (UNCONFINED | PERMISSIVE)) => {
            return Err(format!("the AppArmor profile {name} confines nothing: name another, or use type Unconfined"));
        }
        ProfileRequest::Unconfined => Some(UNCONFINED),
        ProfileRequest::Profile(DEFAULT) if privileged => None,
        ProfileRequest::Profile(name) => Some(name),
        ProfileRequest::Unspecified if is_default_for_all && !privileged => Some(DEFAULT),
        ProfileRequest::Unspecified => shares_processes_with_own_profile(pod).then_some(UNCONFINED),
    })
}

/// A `Localhost` profile usually accepts signals only from itself and from unconfined processes.
fn shares_processes_with_own_profile(pod: &Pod) -> bool {
    let Some(spec) = pod.spec.as_ref().filter(|spec| spec.share_process_namespace == Some(true)) else { return false };
    let mut containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    containers.any(|other| matches!(requested_profile(pod, other), ProfileRequest::Profile(name) if name != DEFAULT))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn a_requested_profile_is_never_weakened() {
        let unconfined = json!({"type": "Unconfined"});
        let default = json!({"type": "RuntimeDefault"});
        let own = json!({"type": "Localhost", "localhostProfile": "own"});
        let disguised = [UNCONFINED, PERMISSIVE].map(|name| json!({"type": "Localhost", "localhostProfile": name}));
        let none = json!(null);

        for (requested, sibling, words, expected) in [
            (&none, &none, "", None),
            (&none, &none, "for-all", Some(DEFAULT)),
            (&none, &none, "for-all privileged", None),
            (&unconfined, &none, "for-all", Some(UNCONFINED)),
            (&default, &own, "shared", Some(DEFAULT)),
            (&default, &none, "privileged", None),
            (&own, &none, "privileged", Some("own")),
            (&disguised[0], &none, "", Some("rejected")),
            (&disguised[1], &none, "", Some("rejected")),
            (&none, &own, "", None),
            (&none, &default, "shared", None),
            (&none, &own, "shared", Some(UNCONFINED)),
        ] {
            let containers = [requested, sibling]
                .map(|profile| json!({"name": "c", "securityContext": {"appArmorProfile": profile}}));
            let spec = json!({"shareProcessNamespace": words.contains("shared"), "containers": containers.to_vec()});
            let pod: Pod = skiff_json::from_value(json!({"spec": spec})).unwrap();

            let container = &pod.spec.as_ref().unwrap().containers[0];
            let actual = profile(&pod, container, words.contains("privileged"), words.contains("for-all"));
            assert_eq!(actual.unwrap_or(Some("rejected")), expected, "{requested} beside {sibling}, {words}");
        }
    }
}
