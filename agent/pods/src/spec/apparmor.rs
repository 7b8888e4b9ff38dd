//! Selects a container's AppArmor profile. Profiles, including `docs/apparmor/skiff-default`, must be loaded with the
//! host's `apparmor_parser`.
//!
//! Source: Kubernetes documentation, "Restrict a Container's Access to Resources with AppArmor".

use k8s_openapi::api::core::v1::{AppArmorProfile, Container, Pod};

/// The `RuntimeDefault` profile. If loaded, it also applies to containers that specify none.
const DEFAULT: &str = "skiff-default";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProfileRequest<'a> {
    Unspecified,
    Unconfined,
    Profile(&'a str),
}

/// The kernel's profile list, one `NAME (MODE)` per line. `None` without AppArmor.
pub fn loaded() -> Option<String> {
    std::fs::read_to_string("/sys/kernel/security/apparmor/profiles").ok()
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

/// Resolves a request against the [`loaded`] profiles.
pub fn profile(
    requested_profile: ProfileRequest<'_>,
    privileged: bool,
    loaded: Option<&str>,
) -> Result<Option<String>, String> {
    let is_loaded = |name: &str| {
        loaded
            .unwrap_or_default()
            .lines()
            .any(|line| line.rsplit_once(" (").is_some_and(|(profile, _)| profile == name))
    };
    match requested_profile {
        ProfileRequest::Unconfined => Ok(None),
        ProfileRequest::Unspecified | ProfileRequest::Profile(DEFAULT) if privileged => Ok(None),
        ProfileRequest::Unspecified => Ok(is_loaded(DEFAULT).then(|| DEFAULT.into())),
        ProfileRequest::Profile(name) if is_loaded(name) => Ok(Some(name.into())),
        ProfileRequest::Profile(_) if loaded.is_none() => {
            Err("AppArmor is not enabled on the host; use type Unconfined".into())
        }
        ProfileRequest::Profile(DEFAULT) => {
            Err(format!("apparmor profile not found {DEFAULT}: load Skiff's docs/apparmor/{DEFAULT} on the node"))
        }
        ProfileRequest::Profile(name) => {
            Err(format!("apparmor profile not found {name}: load it on the node (apparmor_parser)"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requested_profile_is_applied_or_rejected() {
        let check = |requested_profile, privileged, loaded, expected: &str| {
            let actual = profile(requested_profile, privileged, loaded).unwrap_or(Some("refused".into()));
            assert_eq!(actual.unwrap_or_default(), expected, "{requested_profile:?} of {loaded:?}");
        };

        let own = Some("own (enforce)\n");
        let both = Some("own (enforce)\nskiff-default (enforce)\n");
        check(ProfileRequest::Unspecified, false, own, "");
        check(ProfileRequest::Unspecified, false, both, DEFAULT);
        check(ProfileRequest::Unspecified, true, both, "");
        check(ProfileRequest::Unconfined, false, both, "");
        check(ProfileRequest::Profile(DEFAULT), false, own, "refused");
        check(ProfileRequest::Profile("own"), true, own, "own");
        check(ProfileRequest::Profile("ow"), false, own, "refused");
        check(ProfileRequest::Profile("own"), false, None, "refused");
    }
}
