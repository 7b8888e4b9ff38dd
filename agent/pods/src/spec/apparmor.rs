//! Which AppArmor profile a container gets. Profiles are loaded by the machine's own tools, ours too (`docs/apparmor/skiff-default`): only their parser compiles them.
//!
//! Source: Kubernetes documentation, "Restrict a Container's Access to Resources with AppArmor".

use k8s_openapi::api::core::v1::{AppArmorProfile, Container, Pod};

/// What `RuntimeDefault` stands for, and who says nothing gets where it is loaded.
const DEFAULT: &str = "skiff-default";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wish<'a> {
    Unsaid,
    Unconfined,
    Profile(&'a str),
}

/// The kernel's list of profiles, `NAME (MODE)` on each line; none where it has no AppArmor.
pub fn loaded() -> Option<String> {
    std::fs::read_to_string("/sys/kernel/security/apparmor/profiles").ok()
}

/// The container's field counts, then the annotation that came before it, then the pod's field.
pub fn wish<'a>(pod: &'a Pod, container: &'a Container) -> Wish<'a> {
    let of_field = |profile: &'a AppArmorProfile| match profile.type_.as_str() {
        "Unconfined" => Wish::Unconfined,
        "RuntimeDefault" => Wish::Profile(DEFAULT),
        _ => Wish::Profile(profile.localhost_profile.as_deref().unwrap_or_default()),
    };
    let key = format!("container.apparmor.security.beta.kubernetes.io/{}", container.name);
    let noted = pod.metadata.annotations.as_ref().and_then(|notes| notes.get(&key)).filter(|note| !note.is_empty());
    let noted = noted.map(|note| match note.as_str() {
        "unconfined" => Wish::Unconfined,
        "runtime/default" => Wish::Profile(DEFAULT),
        other => Wish::Profile(other.strip_prefix("localhost/").unwrap_or(other)),
    });
    let own = container.security_context.as_ref().and_then(|context| context.app_armor_profile.as_ref());
    let shared = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref()?.app_armor_profile.as_ref());
    own.map(of_field).or(noted).or(shared.map(of_field)).unwrap_or(Wish::Unsaid)
}

/// The profile to take, among those that are [`loaded`].
pub fn profile(wish: Wish<'_>, privileged: bool, loaded: Option<&str>) -> Result<Option<String>, String> {
    let has = |name: &str| {
        loaded.unwrap_or_default().lines().any(|line| line.rsplit_once(" (").is_some_and(|(its, _)| its == name))
    };
    match wish {
        Wish::Unconfined => Ok(None),
        Wish::Unsaid | Wish::Profile(DEFAULT) if privileged => Ok(None),
        Wish::Unsaid => Ok(has(DEFAULT).then(|| DEFAULT.into())),
        Wish::Profile(name) if has(name) => Ok(Some(name.into())),
        Wish::Profile(_) if loaded.is_none() => Err("AppArmor is not enabled on the host; use type Unconfined".into()),
        Wish::Profile(DEFAULT) => {
            Err(format!("apparmor profile not found {DEFAULT}: load Skiff's docs/apparmor/{DEFAULT} on the node"))
        }
        Wish::Profile(name) => Err(format!("apparmor profile not found {name}: load it on the node (apparmor_parser)")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_asked_for_is_given_or_refused() {
        let check = |wish, privileged, loaded, expect: &str| {
            let got = profile(wish, privileged, loaded).unwrap_or(Some("refused".into()));
            assert_eq!(got.unwrap_or_default(), expect, "{wish:?} of {loaded:?}");
        };
        let (own, both) = (Some("own (enforce)\n"), Some("own (enforce)\nskiff-default (enforce)\n"));
        check(Wish::Unsaid, false, own, "");
        check(Wish::Unsaid, false, both, DEFAULT);
        check(Wish::Unsaid, true, both, "");
        check(Wish::Unconfined, false, both, "");
        check(Wish::Profile(DEFAULT), false, own, "refused");
        check(Wish::Profile("own"), true, own, "own");
        check(Wish::Profile("ow"), false, own, "refused");
        check(Wish::Profile("own"), false, None, "refused");
    }
}
