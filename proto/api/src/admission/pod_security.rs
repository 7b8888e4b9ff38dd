//! Pod Security admission: a namespace's level, and a pod's violations of it.
//!
//! Source: Kubernetes documentation, "Pod Security Standards". Checks run in reporting order: the `baseline` checks by
//! name, then those that `restricted` adds or tightens.

use skiff_json::Value;
use skiff_types::meta;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Privileged,
    Baseline,
    Restricted,
}

/// A level pinned to a Kubernetes release.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecurityPolicy {
    pub level: Level,
    /// `latest` or `v1.NN`
    version: String,
}

/// `restricted:latest`
impl std::fmt::Display for SecurityPolicy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let level = match self.level {
            Level::Privileged => "privileged",
            Level::Baseline => "baseline",
            Level::Restricted => "restricted",
        };
        write!(f, "{level}:{}", self.version)
    }
}

/// A failed check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub reason: String,
    pub detail: String,
}

impl SecurityPolicy {
    /// A namespace's policy for `mode`, which is `enforce`, `warn` or `audit`.
    pub fn of(namespace: &Value, mode: &str) -> SecurityPolicy {
        let label = |suffix: &str| meta::label(namespace, &format!("pod-security.kubernetes.io/{mode}{suffix}"));
        let level = match label("") {
            Some("baseline") => Level::Baseline,
            Some("restricted") => Level::Restricted,
            _ => Level::Privileged,
        };
        SecurityPolicy { level, version: label("-version").unwrap_or("latest").to_string() }
    }

    /// Whether this may be stricter than `other`, so that existing pods need rechecking.
    pub fn is_stricter_than(&self, other: &SecurityPolicy) -> bool {
        self.level != Level::Privileged
            && self != other
            && !(self.version == other.version && self.level <= other.level)
    }

    /// The pinned minor release, or `u32::MAX` for `latest`.
    fn minor(&self) -> u32 {
        self.version.strip_prefix("v1.").and_then(|minor| minor.parse().ok()).unwrap_or(u32::MAX)
    }

    /// The violations in a pod's or template's metadata and spec.
    pub fn violations(&self, pod: &Value) -> Vec<Violation> {
        if self.level == Level::Privileged {
            return Vec::new();
        }

        let pod = Pod { object: pod, spec: pod.get("spec").unwrap_or(&Value::Null), minor: self.minor() };
        let is_restricted = self.level == Level::Restricted;

        let mut checks: Vec<fn(&Pod) -> Option<Violation>> = vec![app_armor];
        if !is_restricted {
            checks.push(baseline_capabilities);
        }
        checks.push(host_namespaces);
        if !is_restricted {
            checks.push(host_path);
        }
        checks.extend([host_ports as fn(&Pod) -> _, probe_hosts, privileged, proc_mount, se_linux]);
        if !is_restricted {
            checks.push(baseline_seccomp);
        }
        checks.extend([sysctls as fn(&Pod) -> _, host_process]);
        if is_restricted {
            checks.extend([
                privilege_escalation as fn(&Pod) -> _,
                restricted_capabilities,
                restricted_volumes,
                run_as_non_root,
                run_as_user,
                restricted_seccomp,
            ]);
        }

        checks.into_iter().filter_map(|check| check(&pod)).collect()
    }

    /// The violations as one text: `violates PodSecurity "restricted:latest": reason (detail), ...`.
    pub fn describe(&self, violations: &[Violation]) -> String {
        let parts = violations.iter().map(|violation| match violation.detail.as_str() {
            "" => violation.reason.clone(),
            detail => format!("{} ({detail})", violation.reason),
        });
        format!("PodSecurity \"{self}\": {}", parts.collect::<Vec<_>>().join(", "))
    }
}

struct Pod<'a> {
    object: &'a Value,
    spec: &'a Value,
    minor: u32,
}

impl Pod<'_> {
    /// All containers, in reporting order.
    fn containers(&self) -> impl Iterator<Item = &Value> {
        ["initContainers", "containers", "ephemeralContainers"]
            .into_iter()
            .flat_map(|list| meta::list_at(self.spec, &[list]))
    }

    fn names_where(&self, predicate: impl Fn(&Value) -> bool) -> Vec<String> {
        self.containers()
            .filter(|container| predicate(container))
            .map(|container| meta::str_at(container, &["name"]).to_string())
            .collect()
    }

    fn is_windows(&self) -> bool {
        meta::str_at(self.spec, &["os", "name"]) == "windows"
    }
}

fn violation(reason: impl Into<String>, detail: impl Into<String>) -> Option<Violation> {
    Some(Violation { reason: reason.into(), detail: detail.into() })
}

fn plural<'a>(singular: &'a str, plural_form: &'a str, count: usize) -> &'a str {
    if count == 1 { singular } else { plural_form }
}

fn quote_names(names: &[String]) -> String {
    names.iter().map(|name| format!("\"{name}\"")).collect::<Vec<_>>().join(", ")
}

/// `container "a"`, `containers "a", "b"`
fn containers(names: &[String]) -> String {
    format!("{} {}", plural("container", "containers", names.len()), quote_names(names))
}

/// Formats the offenders: `pod and container "a"`.
fn setters(includes_pod: bool, names: &[String]) -> String {
    let mut offenders = Vec::new();
    if includes_pod {
        offenders.push("pod".to_string());
    }
    if !names.is_empty() {
        offenders.push(containers(names));
    }
    offenders.join(" and ")
}

fn insert_sorted(list: &mut Vec<String>, value: &str) {
    if !list.iter().any(|listed| listed == value) {
        list.push(value.to_string());
        list.sort();
    }
}

fn app_armor(pod: &Pod) -> Option<Violation> {
    let mut values = Vec::new();
    let mut is_forbidden = |pod_or_container: &Value| {
        let kind = meta::str_at(pod_or_container, &["securityContext", "appArmorProfile", "type"]);
        let is_forbidden_type = !matches!(kind, "" | "RuntimeDefault" | "Localhost");
        if is_forbidden_type {
            insert_sorted(&mut values, kind);
        }
        is_forbidden_type
    };
    let is_pod_forbidden = is_forbidden(pod.spec);
    let names: Vec<String> = pod
        .containers()
        .filter(|container| is_forbidden(container))
        .map(|container| meta::str_at(container, &["name"]).to_string())
        .collect();

    let mut details = Vec::new();
    if is_pod_forbidden || !names.is_empty() {
        details.push(format!(
            "{} must not set AppArmor profile type to {}",
            setters(is_pod_forbidden, &names),
            quote_names(&values)
        ));
    }

    let mut annotations: Vec<String> = meta::annotations(pod.object)
        .into_iter()
        .flatten()
        .filter(|(key, value)| {
            let value = value.as_str().unwrap_or_default();
            key.starts_with("container.apparmor.security.beta.kubernetes.io/")
                && !(value.is_empty() || value == "runtime/default" || value.starts_with("localhost/"))
        })
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    annotations.sort();

    let count = values.len() + annotations.len();
    if count == 0 {
        return None;
    }

    if !annotations.is_empty() {
        let noun = plural("annotation", "annotations", annotations.len());
        details.push(format!("{noun} {}", annotations.join(", ")));
    }
    violation(plural("forbidden AppArmor profile", "forbidden AppArmor profiles", count), details.join(", "))
}

fn added_capabilities(container: &Value) -> impl Iterator<Item = &str> {
    meta::list_at(container, &["securityContext", "capabilities", "add"]).iter().filter_map(Value::as_str)
}

fn capabilities_beyond(pod: &Pod, allowed: &[&str]) -> (Vec<String>, Vec<String>) {
    let names = pod.names_where(|container| added_capabilities(container).any(|cap| !allowed.contains(&cap)));
    let mut caps = Vec::new();
    for cap in pod.containers().flat_map(added_capabilities).filter(|cap| !allowed.contains(cap)) {
        insert_sorted(&mut caps, cap);
    }
    (names, caps)
}

fn baseline_capabilities(pod: &Pod) -> Option<Violation> {
    const DEFAULT: [&str; 13] = [
        "AUDIT_WRITE",
        "CHOWN",
        "DAC_OVERRIDE",
        "FOWNER",
        "FSETID",
        "KILL",
        "MKNOD",
        "NET_BIND_SERVICE",
        "SETFCAP",
        "SETGID",
        "SETPCAP",
        "SETUID",
        "SYS_CHROOT",
    ];

    let (names, caps) = capabilities_beyond(pod, &DEFAULT);
    if names.is_empty() {
        return None;
    }

    let detail =
        format!("{} must not include {} in securityContext.capabilities.add", containers(&names), quote_names(&caps));
    violation("non-default capabilities", detail)
}

fn host_namespaces(pod: &Pod) -> Option<Violation> {
    let enabled = ["hostNetwork", "hostPID", "hostIPC"].iter().filter(|key| meta::bool_at(pod.spec, &[key]));
    let enabled: Vec<String> = enabled.map(|key| format!("{key}=true")).collect();
    if enabled.is_empty() { None } else { violation("host namespaces", enabled.join(", ")) }
}

fn host_path(pod: &Pod) -> Option<Violation> {
    let volumes = meta::list_at(pod.spec, &["volumes"]).iter().filter(|volume| volume.get("hostPath").is_some());
    let names: Vec<String> = volumes.map(|volume| meta::str_at(volume, &["name"]).to_string()).collect();
    if names.is_empty() {
        return None;
    }
    violation("hostPath volumes", format!("{} {}", plural("volume", "volumes", names.len()), quote_names(&names)))
}

fn host_ports(pod: &Pod) -> Option<Violation> {
    let ports_of = |container: &Value| -> Vec<i64> {
        let ports = meta::list_at(container, &["ports"]).iter().filter_map(|port| meta::i64_at(port, &["hostPort"]));
        ports.filter(|port| *port != 0).collect()
    };
    let names = pod.names_where(|container| !ports_of(container).is_empty());
    let mut ports: Vec<i64> = pod.containers().flat_map(ports_of).collect();
    ports.sort_unstable();
    ports.dedup();
    if names.is_empty() {
        return None;
    }

    let detail = format!(
        "{} {} {} {}",
        containers(&names),
        plural("uses", "use", names.len()),
        plural("hostPort", "hostPorts", ports.len()),
        ports.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    );
    violation("hostPort", detail)
}

/// A probe or hook with a `host` makes the node connect to it. Checked since v1.34.
fn probe_hosts(pod: &Pod) -> Option<Violation> {
    if pod.minor < 34 {
        return None;
    }

    let hosts_of = |container: &Value| -> Vec<String> {
        let mut hosts = Vec::new();
        for field in ["livenessProbe", "readinessProbe", "startupProbe"] {
            for handler in ["httpGet", "tcpSocket"] {
                hosts.push(meta::str_at(container, &[field, handler, "host"]).to_string());
            }
        }
        for field in ["postStart", "preStop"] {
            for handler in ["httpGet", "tcpSocket"] {
                hosts.push(meta::str_at(container, &["lifecycle", field, handler, "host"]).to_string());
            }
        }
        hosts.retain(|host| !host.is_empty());
        hosts
    };

    let names = pod.names_where(|container| !hosts_of(container).is_empty());
    let mut hosts = Vec::new();
    for host in pod.containers().flat_map(hosts_of) {
        insert_sorted(&mut hosts, &host);
    }
    if names.is_empty() {
        return None;
    }

    let detail = format!(
        "{} {} probe or lifecycle {} {}",
        containers(&names),
        plural("uses", "use", names.len()),
        plural("host", "hosts", hosts.len()),
        quote_names(&hosts)
    );
    violation("probe or lifecycle host", detail)
}

fn privileged(pod: &Pod) -> Option<Violation> {
    let names = pod.names_where(|container| meta::bool_at(container, &["securityContext", "privileged"]));
    if names.is_empty() {
        return None;
    }
    violation("privileged", format!("{} must not set securityContext.privileged=true", containers(&names)))
}

fn proc_mount(pod: &Pod) -> Option<Violation> {
    let proc_mount_of = |container: &Value| meta::str_at(container, &["securityContext", "procMount"]).to_string();
    let is_forbidden = |kind: &str| !matches!(kind, "" | "Default");
    let names = pod.names_where(|container| is_forbidden(&proc_mount_of(container)));
    if names.is_empty() {
        return None;
    }

    let mut kinds = Vec::new();
    for kind in pod.containers().map(proc_mount_of).filter(|kind| is_forbidden(kind)) {
        insert_sorted(&mut kinds, &kind);
    }
    let detail = format!("{} must not set securityContext.procMount to {}", containers(&names), quote_names(&kinds));
    violation("procMount", detail)
}

fn se_linux(pod: &Pod) -> Option<Violation> {
    let mut types = Vec::new();
    let mut sets_user = false;
    let mut sets_role = false;
    let mut is_forbidden = |pod_or_container: &Value| {
        let option = |key: &str| meta::str_at(pod_or_container, &["securityContext", "seLinuxOptions", key]);
        let allowed = ["", "container_t", "container_init_t", "container_kvm_t", "container_engine_t"];
        let has_forbidden_type = !allowed.contains(&option("type"));
        if has_forbidden_type {
            insert_sorted(&mut types, option("type"));
        }
        sets_user |= !option("user").is_empty();
        sets_role |= !option("role").is_empty();
        has_forbidden_type || !option("user").is_empty() || !option("role").is_empty()
    };

    let is_pod_forbidden = is_forbidden(pod.spec);
    let names: Vec<String> = pod
        .containers()
        .filter(|container| is_forbidden(container))
        .map(|container| meta::str_at(container, &["name"]).to_string())
        .collect();
    if !is_pod_forbidden && names.is_empty() {
        return None;
    }

    let mut parts = Vec::new();
    if !types.is_empty() {
        parts.push(format!("{} {}", plural("type", "types", types.len()), quote_names(&types)));
    }
    if sets_user {
        parts.push("user may not be set".into());
    }
    if sets_role {
        parts.push("role may not be set".into());
    }

    let verb = if is_pod_forbidden as usize + names.len() == 1 { "sets" } else { "set" };
    let detail = format!(
        "{} {verb} forbidden securityContext.seLinuxOptions: {}",
        setters(is_pod_forbidden, &names),
        parts.join("; ")
    );
    violation("seLinuxOptions", detail)
}

fn seccomp(pod_or_container: &Value) -> &str {
    meta::str_at(pod_or_container, &["securityContext", "seccompProfile", "type"])
}

fn is_forbidden_seccomp(kind: &str) -> bool {
    !matches!(kind, "" | "RuntimeDefault" | "Localhost")
}

/// The violation detail for disallowed seccomp profiles.
fn forbidden_seccomp(pod: &Pod) -> Option<String> {
    let is_pod_forbidden = is_forbidden_seccomp(seccomp(pod.spec));
    let names = pod.names_where(|container| is_forbidden_seccomp(seccomp(container)));
    if !is_pod_forbidden && names.is_empty() {
        return None;
    }

    let mut kinds = Vec::new();
    for kind in pod.containers().chain([pod.spec]).map(seccomp).filter(|kind| is_forbidden_seccomp(kind)) {
        insert_sorted(&mut kinds, kind);
    }
    let setters = setters(is_pod_forbidden, &names);
    Some(format!("{setters} must not set securityContext.seccompProfile.type to {}", quote_names(&kinds)))
}

fn baseline_seccomp(pod: &Pod) -> Option<Violation> {
    violation("seccompProfile", forbidden_seccomp(pod)?)
}

fn restricted_seccomp(pod: &Pod) -> Option<Violation> {
    if pod.is_windows() {
        return None;
    }
    if let Some(detail) = forbidden_seccomp(pod) {
        return violation("seccompProfile", detail);
    }

    if !seccomp(pod.spec).is_empty() {
        return None;
    }
    let names = pod.names_where(|container| seccomp(container).is_empty());
    if names.is_empty() {
        return None;
    }

    let detail = format!(
        "pod or {} must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\"",
        containers(&names)
    );
    violation("seccompProfile", detail)
}

fn sysctls(pod: &Pod) -> Option<Violation> {
    /// Name and the release that allowed it first.
    const SAFE: [(&str, u32); 12] = [
        ("kernel.shm_rmid_forced", 0),
        ("net.ipv4.ip_local_port_range", 0),
        ("net.ipv4.tcp_syncookies", 0),
        ("net.ipv4.ping_group_range", 0),
        ("net.ipv4.ip_unprivileged_port_start", 0),
        ("net.ipv4.ip_local_reserved_ports", 27),
        ("net.ipv4.tcp_keepalive_time", 29),
        ("net.ipv4.tcp_fin_timeout", 29),
        ("net.ipv4.tcp_keepalive_intvl", 29),
        ("net.ipv4.tcp_keepalive_probes", 29),
        ("net.ipv4.tcp_rmem", 32),
        ("net.ipv4.tcp_wmem", 32),
    ];

    let names =
        meta::list_at(pod.spec, &["securityContext", "sysctls"]).iter().map(|sysctl| meta::str_at(sysctl, &["name"]));
    let forbidden: Vec<&str> =
        names.filter(|name| !SAFE.iter().any(|(safe, since)| safe == name && pod.minor >= *since)).collect();
    if forbidden.is_empty() { None } else { violation("forbidden sysctls", forbidden.join(", ")) }
}

fn host_process(pod: &Pod) -> Option<Violation> {
    let is_set = |pod_or_container: &Value| {
        meta::bool_at(pod_or_container, &["securityContext", "windowsOptions", "hostProcess"])
    };
    let names = pod.names_where(is_set);
    let is_set_on_pod = is_set(pod.spec);
    if !is_set_on_pod && names.is_empty() {
        return None;
    }
    let detail =
        format!("{} must not set securityContext.windowsOptions.hostProcess=true", setters(is_set_on_pod, &names));
    violation("hostProcess", detail)
}

fn privilege_escalation(pod: &Pod) -> Option<Violation> {
    let is_disabled = |container: &Value| {
        meta::at(container, &["securityContext", "allowPrivilegeEscalation"]) == Some(&Value::Bool(false))
    };
    let names = pod.names_where(|container| !is_disabled(container));
    if names.is_empty() || pod.is_windows() {
        return None;
    }
    let detail = format!("{} must set securityContext.allowPrivilegeEscalation=false", containers(&names));
    violation("allowPrivilegeEscalation != false", detail)
}

fn restricted_capabilities(pod: &Pod) -> Option<Violation> {
    if pod.is_windows() {
        return None;
    }

    let drops_all = |container: &Value| {
        meta::list_at(container, &["securityContext", "capabilities", "drop"])
            .iter()
            .any(|capability| capability == "ALL")
    };
    let mut details = Vec::new();
    let not_dropping = pod.names_where(|container| !drops_all(container));
    if !not_dropping.is_empty() {
        details.push(format!("{} must set securityContext.capabilities.drop=[\"ALL\"]", containers(&not_dropping)));
    }

    let (adding, caps) = capabilities_beyond(pod, &["NET_BIND_SERVICE"]);
    if !adding.is_empty() {
        details.push(format!(
            "{} must not include {} in securityContext.capabilities.add",
            containers(&adding),
            quote_names(&caps)
        ));
    }

    if details.is_empty() { None } else { violation("unrestricted capabilities", details.join("; ")) }
}

fn restricted_volumes(pod: &Pod) -> Option<Violation> {
    const ALLOWED: [&str; 8] =
        ["configMap", "csi", "downwardAPI", "emptyDir", "ephemeral", "persistentVolumeClaim", "projected", "secret"];

    let mut names = Vec::new();
    let mut types = Vec::new();
    for volume in meta::list_at(pod.spec, &["volumes"]) {
        let source = volume.as_object().into_iter().flatten().map(|(key, _)| key.as_str()).find(|key| *key != "name");
        let source = source.unwrap_or("unknown");
        let is_allowed = ALLOWED.contains(&source) || source == "image" && pod.minor >= 36;
        if !is_allowed {
            names.push(meta::str_at(volume, &["name"]).to_string());
            insert_sorted(&mut types, source);
        }
    }
    if names.is_empty() {
        return None;
    }

    let detail = format!(
        "{} {} {} {} {}",
        plural("volume", "volumes", names.len()),
        quote_names(&names),
        plural("uses", "use", names.len()),
        plural("restricted volume type", "restricted volume types", types.len()),
        quote_names(&types)
    );
    violation("restricted volume types", detail)
}

fn run_as_non_root(pod: &Pod) -> Option<Violation> {
    let run_as_non_root = |pod_or_container: &Value| {
        meta::at(pod_or_container, &["securityContext", "runAsNonRoot"]).and_then(Value::as_bool)
    };
    let pod_level = run_as_non_root(pod.spec);
    let root_containers = pod.names_where(|container| run_as_non_root(container) == Some(false));
    if pod_level == Some(false) || !root_containers.is_empty() {
        let setters = setters(pod_level == Some(false), &root_containers);
        return violation("runAsNonRoot != true", format!("{setters} must not set securityContext.runAsNonRoot=false"));
    }

    let unset_containers = pod.names_where(|container| run_as_non_root(container).is_none());
    if pod_level == Some(true) || unset_containers.is_empty() {
        return None;
    }
    let detail = format!("pod or {} must set securityContext.runAsNonRoot=true", containers(&unset_containers));
    violation("runAsNonRoot != true", detail)
}

fn run_as_user(pod: &Pod) -> Option<Violation> {
    let is_root =
        |pod_or_container: &Value| meta::i64_at(pod_or_container, &["securityContext", "runAsUser"]) == Some(0);
    let names = pod.names_where(is_root);
    if !is_root(pod.spec) && names.is_empty() {
        return None;
    }
    violation("runAsUser=0", format!("{} must not set runAsUser=0", setters(is_root(pod.spec), &names)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    fn check(level: &str, spec: Value, expected: &[&str]) {
        let namespace = json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": level}}});
        let policy = SecurityPolicy::of(&namespace, "enforce");
        let found = policy.violations(&json!({"spec": spec}));
        assert_eq!(found.iter().map(|v| v.reason.as_str()).collect::<Vec<_>>(), expected, "{spec}");
    }

    #[test]
    fn each_level_reports_its_violations() {
        let plain = json!({"containers": [{"name": "c"}]});
        check("privileged", json!({"hostNetwork": true, "containers": [{"name": "c"}]}), &[]);
        check("baseline", plain.clone(), &[]);
        check(
            "restricted",
            plain,
            &[
                "allowPrivilegeEscalation != false",
                "unrestricted capabilities",
                "runAsNonRoot != true",
                "seccompProfile",
            ],
        );
        check(
            "baseline",
            json!({"hostPID": true, "volumes": [{"name": "v", "hostPath": {"path": "/"}}],
                "containers": [{"name": "c", "ports": [{"hostPort": 80}], "securityContext": {"privileged": true}}]}),
            &["host namespaces", "hostPath volumes", "hostPort", "privileged"],
        );

        let restricted_context = json!({"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}});
        check(
            "restricted",
            json!({"securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
                "containers": [{"name": "c", "securityContext": restricted_context}]}),
            &[],
        );
    }

    #[test]
    fn violation_message_names_the_policy_and_containers() {
        let policy = SecurityPolicy { level: Level::Restricted, version: "latest".into() };
        let pod = json!({"spec": {"securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [{"name": "a"}, {"name": "b"}]}});

        assert_eq!(
            policy.describe(&policy.violations(&pod)),
            "PodSecurity \"restricted:latest\": allowPrivilegeEscalation != false (containers \"a\", \"b\" must set \
             securityContext.allowPrivilegeEscalation=false), unrestricted capabilities (containers \"a\", \"b\" must set \
             securityContext.capabilities.drop=[\"ALL\"])"
        );
    }
}
