//! Loads `Localhost` seccomp profiles from the node's profile directory at each container start.

use k8s_openapi::api::core::v1::{Container, Pod};
use skiff_runtime::SeccompProfile;
use std::path::{Component, Path};

/// Loads the container's profile from `dir`, if it requests one.
pub fn load(dir: &Path, pod: &Pod, container: &Container) -> Result<Option<SeccompProfile>, String> {
    let Some(name) = profile_name(pod, container)? else { return Ok(None) };
    let file = dir.join(name);
    let json = std::fs::read(&file).map_err(|error| error.to_string());
    let profile = json.and_then(|json| SeccompProfile::parse(&json).map_err(|error| error.to_string()));
    profile.map(Some).map_err(|reason| format!("cannot load seccomp profile {file:?}: {reason}"))
}

/// The container's profile overrides the pod's. Privileged containers have no filter.
fn profile_name<'a>(pod: &'a Pod, container: &'a Container) -> Result<Option<&'a str>, String> {
    let container_context = container.security_context.as_ref();
    let shared = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref()?.seccomp_profile.as_ref());
    let is_privileged = container_context.is_some_and(|context| context.privileged == Some(true));
    let profile = container_context.and_then(|context| context.seccomp_profile.as_ref()).or(shared);
    let Some(profile) = profile.filter(|profile| profile.type_ == "Localhost" && !is_privileged) else {
        return Ok(None);
    };

    let name = profile.localhost_profile.as_deref().unwrap_or_default();
    if !Path::new(name).components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir)) {
        return Err(format!("the seccomp profile {name:?} must be relative and without '..'"));
    }
    Ok(Some(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn container_profile_overrides_pod() {
        let local = |name: &str| json!({"seccompProfile": {"type": "Localhost", "localhostProfile": name}});
        let pod = skiff_json::from_value(json!({"spec": {"securityContext": local("pod")}})).unwrap();

        for (own, expected) in [
            (json!({}), Ok(Some("pod"))),
            (local("a/own"), Ok(Some("a/own"))),
            (json!({"seccompProfile": {"type": "RuntimeDefault"}}), Ok(None)),
            (json!({"privileged": true}), Ok(None)),
            (local("/etc/shadow"), Err(())),
            (local("a/../../key"), Err(())),
        ] {
            let container = skiff_json::from_value(json!({"securityContext": own})).unwrap();
            assert_eq!(profile_name(&pod, &container).map_err(drop), expected, "{own}");
        }
    }
}
