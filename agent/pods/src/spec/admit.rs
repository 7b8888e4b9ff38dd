//! Admission checks for security features and sysctls that this node cannot provide.
//!
//! A permanent rejection marks the pod as `Failed`, with the kubelet's reasons. Features that the runtime lacks fail
//! the container ([`unsupported_container`]). Fields that have no effect produce an event ([`ignored`]), so nothing is
//! dropped silently.

use crate::outcome::PodOutcome;
use crate::spec::apparmor::{self, ProfileRequest};
use crate::spec::docker;
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, SELinuxOptions, WindowsSecurityContextOptions};

/// Sysctls that are always allowed, because they are namespaced and cannot harm other pods or the node (Kubernetes
/// documentation, "Using sysctls", the safe set of 1.36).
const SAFE_SYSCTLS: [&str; 12] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];

/// The host's security modules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostSecurity {
    /// The kernel enforces SELinux labels, which this runtime does not set.
    pub selinux: bool,
    /// The kernel enforces AppArmor profiles.
    pub apparmor: bool,
}

impl HostSecurity {
    /// Detects the current state. selinuxfs(5) is mounted when SELinux is enabled.
    pub fn read() -> HostSecurity {
        let exists = |path: &str| std::path::Path::new(path).exists();
        HostSecurity { selinux: exists("/sys/fs/selinux/enforce"), apparmor: exists("/sys/kernel/security/apparmor") }
    }
}

/// The rejection for a pod that this node cannot run, or `None`. `allowed` lists unsafe sysctls by name or `prefix*`.
pub fn rejection(pod: &Pod, allowed: &[String], host: HostSecurity) -> Option<PodOutcome> {
    let spec = pod.spec.as_ref()?;
    let reject = |reason: &str, detail: String| {
        Some(PodOutcome { failed: true, reason: reason.into(), message: format!("Pod was rejected: {detail}") })
    };

    if spec.os.as_ref().is_some_and(|os| os.name != "linux") {
        return reject("PodOSNotSupported", "Failed to admit pod as the OS field doesn't match node OS".into());
    }

    // Pod Security denies these to tenants, like all that are not in the safe set.
    let mut allowed = allowed.to_vec();
    if docker::has_docker_network(pod) {
        allowed.push("net.*".into());
    }
    if let Err(detail) = sysctls(spec, &allowed) {
        return reject("SysctlForbidden", detail);
    }

    if !host.apparmor
        && containers(spec)
            .any(|container| matches!(apparmor::requested_profile(pod, container), ProfileRequest::Profile(_)))
    {
        let detail = "Cannot enforce AppArmor: AppArmor is not enabled on the host; use type Unconfined";
        return reject("AppArmor", detail.into());
    }

    if host.selinux && has_selinux(spec) {
        let detail = "Cannot enforce SELinux: this node's runtime sets no SELinux labels; remove seLinuxOptions";
        return reject("SELinux", detail.into());
    }
    None
}

/// Returns an error if the container uses an unsupported setting.
pub fn unsupported_container(pod: &Pod, container: &Container) -> Result<(), String> {
    let container_context = container.security_context.as_ref();
    if container_context.and_then(|context| context.proc_mount.as_deref()).is_some_and(|mount| mount == "Unmasked")
        && !has_user_namespace(pod)
    {
        return Err("procMount: Unmasked needs hostUsers: false".into());
    }
    Ok(())
}

/// Whether the pod requests a user namespace.
pub fn has_user_namespace(pod: &Pod) -> bool {
    pod.spec.as_ref().is_some_and(|spec| spec.host_users == Some(false))
}

/// Warnings for fields that have no effect on this node.
pub fn ignored(pod: &Pod, host: HostSecurity) -> Vec<&'static str> {
    let Some(spec) = &pod.spec else { return Vec::new() };
    let mut ignored = Vec::new();
    if !host.selinux && has_selinux(spec) {
        ignored.push("seLinuxOptions have no effect: SELinux is not enabled on this node");
    }
    if has_windows_options(spec) {
        ignored.push("windowsOptions have no effect: this node runs Linux");
    }
    ignored
}

fn containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    spec.containers.iter().chain(spec.init_containers.iter().flatten())
}

fn contexts(spec: &PodSpec) -> impl Iterator<Item = &k8s_openapi::api::core::v1::SecurityContext> {
    containers(spec).filter_map(|container| container.security_context.as_ref())
}

/// Charts often write an empty object or string, which requests nothing.
fn is_any_set(fields: &[&Option<String>]) -> bool {
    fields.iter().any(|field| field.as_ref().is_some_and(|text| !text.is_empty()))
}

fn has_selinux(spec: &PodSpec) -> bool {
    let is_set = |options: &SELinuxOptions| is_any_set(&[&options.user, &options.role, &options.type_, &options.level]);
    let pod_options = spec.security_context.iter().map(|context| &context.se_linux_options);
    pod_options.chain(contexts(spec).map(|context| &context.se_linux_options)).flatten().any(is_set)
}

fn has_windows_options(spec: &PodSpec) -> bool {
    let is_set = |options: &WindowsSecurityContextOptions| {
        options.host_process == Some(true)
            || is_any_set(&[
                &options.gmsa_credential_spec,
                &options.gmsa_credential_spec_name,
                &options.run_as_user_name,
            ])
    };
    let pod_options = spec.security_context.iter().map(|context| &context.windows_options);
    pod_options.chain(contexts(spec).map(|context| &context.windows_options)).flatten().any(is_set)
}

fn sysctls(spec: &PodSpec, allowed: &[String]) -> Result<(), String> {
    let requested = spec.security_context.as_ref().and_then(|context| context.sysctls.as_ref());
    for sysctl in requested.into_iter().flatten() {
        let name = skiff_runtime::sysctl::dotted(&sysctl.name);
        let forbidden = |detail: &str| Err(format!("forbidden sysctl: {:?} {detail}", sysctl.name));

        let is_allowed = SAFE_SYSCTLS.contains(&name.as_str())
            || allowed.iter().any(|pattern| match pattern.strip_suffix('*') {
                Some(prefix) => name.starts_with(prefix),
                None => name == *pattern,
            });
        if !is_allowed {
            return forbidden("not allowlisted");
        }

        match skiff_runtime::sysctl::namespace(&name) {
            Some(skiff_runtime::sysctl::Namespace::Network) if spec.host_network == Some(true) => {
                return forbidden("not allowed with host net enabled");
            }
            Some(skiff_runtime::sysctl::Namespace::Ipc) if spec.host_ipc == Some(true) => {
                return forbidden("not allowed with host ipc enabled");
            }
            Some(_) => {}
            None => return forbidden("is not namespaced"),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::{Value, json};

    const PLAIN: HostSecurity = HostSecurity { selinux: false, apparmor: false };

    fn pod(spec: Value) -> Pod {
        let mut spec = spec;
        if spec.get("containers").is_none() {
            spec["containers"] = json!([{"name": "c"}]);
        }
        skiff_json::from_value(json!({"metadata": {"name": "p"}, "spec": spec})).unwrap()
    }

    #[test]
    fn allows_only_namespaced_sysctls() {
        let allowed: Vec<String> = ["kernel.msg*", "net.core.somaxconn", "kernel.*"].map(str::to_owned).to_vec();
        let check = |name: &str, base_spec: Value, allowed: &[String], expected: &str| {
            let mut spec = base_spec;
            spec["securityContext"] = json!({"sysctls": [{"name": name, "value": "1"}]});
            let outcome = rejection(&pod(spec), allowed, PLAIN);
            match expected {
                "" => assert_eq!(outcome, None, "{name}"),
                part => {
                    let outcome = outcome.unwrap();
                    assert_eq!(outcome.reason, "SysctlForbidden");
                    assert!(outcome.message.contains(part), "{name}: {}", outcome.message);
                }
            }
        };

        check("net.ipv4.tcp_syncookies", json!({}), &[], "");
        check("net/ipv4/tcp_syncookies", json!({}), &[], "");
        check("kernel.shm_rmid_forced", json!({}), &[], "");
        check("kernel.printk_ratelimit_burst", json!({}), &[], "not allowlisted");
        check("kernel.msgmax", json!({}), &[], "not allowlisted");
        check("kernel.msgmax", json!({}), &allowed, "");
        check("net.core.somaxconn", json!({}), &allowed, "");
        check("net.core.somaxconn2", json!({}), &allowed, "not allowlisted");

        // Even allowlisted sysctls must be namespaced.
        check("kernel.printk_ratelimit_burst", json!({}), &allowed, "is not namespaced");
        check("kernel/core_pattern", json!({}), &allowed, "is not namespaced");
        check("net.ipv4.tcp_syncookies", json!({"hostNetwork": true}), &[], "host net enabled");
        check("kernel.shm_rmid_forced", json!({"hostIPC": true}), &[], "host ipc enabled");
        check("kernel.shm_rmid_forced", json!({"hostNetwork": true}), &[], "");
    }

    #[test]
    fn rejects_unenforceable_security_settings() {
        let check = |spec: Value, host: HostSecurity, expected: Option<&str>| {
            let outcome = rejection(&pod(spec.clone()), &[], host);
            assert_eq!(outcome.as_ref().map(|outcome| outcome.reason.as_str()), expected, "{spec}");
        };

        let with_context = |context: Value| json!({"containers": [{"name": "c", "securityContext": context}]});
        check(json!({}), PLAIN, None);
        check(json!({"os": {"name": "linux"}}), PLAIN, None);
        check(json!({"os": {"name": "windows"}}), PLAIN, Some("PodOSNotSupported"));
        check(with_context(json!({"appArmorProfile": {"type": "RuntimeDefault"}})), PLAIN, Some("AppArmor"));
        check(with_context(json!({"appArmorProfile": {"type": "Unconfined"}})), PLAIN, None);
        check(
            json!({"securityContext": {"appArmorProfile": {"type": "Localhost", "localhostProfile": "x"}}}),
            PLAIN,
            Some("AppArmor"),
        );
        check(with_context(json!({"seLinuxOptions": {"level": "s0"}})), PLAIN, None);
        check(
            with_context(json!({"seLinuxOptions": {"level": "s0"}})),
            HostSecurity { selinux: true, ..PLAIN },
            Some("SELinux"),
        );

        let mut annotated = pod(json!({}));
        let key = "container.apparmor.security.beta.kubernetes.io/c".to_owned();
        annotated.metadata.annotations = Some([(key, "runtime/default".to_owned())].into());
        assert_eq!(rejection(&annotated, &[], PLAIN).map(|outcome| outcome.reason), Some("AppArmor".to_owned()));
        assert_eq!(
            ignored(
                &pod(with_context(
                    json!({"seLinuxOptions": {"level": "s0"}, "windowsOptions": {"runAsUserName": "a"}})
                )),
                PLAIN
            )
            .len(),
            2
        );
        assert!(ignored(&pod(json!({})), PLAIN).is_empty());
    }

    #[test]
    fn empty_options_neither_warn_nor_reject() {
        for context in [
            json!({"seLinuxOptions": {}, "windowsOptions": {}}),
            json!({"seLinuxOptions": {"level": "", "type": ""}}),
            json!({"windowsOptions": {"hostProcess": false, "runAsUserName": ""}}),
        ] {
            let pod =
                pod(json!({"securityContext": context, "containers": [{"name": "c", "securityContext": context}]}));
            assert_eq!(ignored(&pod, PLAIN), [""; 0], "{context}");
            assert_eq!(rejection(&pod, &[], HostSecurity { selinux: true, ..PLAIN }), None, "{context}");
        }
    }

    #[test]
    fn reports_unsupported_container_settings() {
        let check = |container: Value, part: &str| {
            let mut container = container;
            container["name"] = json!("c");
            let pod = pod(json!({"containers": [container]}));
            let actual = unsupported_container(&pod, &pod.spec.as_ref().unwrap().containers[0]);

            match part {
                "" => assert_eq!(actual, Ok(())),
                part => assert!(actual.as_ref().is_err_and(|error| error.contains(part)), "{actual:?}"),
            }
        };

        check(json!({"securityContext": {"seccompProfile": {"type": "RuntimeDefault"}, "procMount": "Default"}}), "");
        check(json!({"securityContext": {"procMount": "Unmasked"}}), "hostUsers");
    }
}
