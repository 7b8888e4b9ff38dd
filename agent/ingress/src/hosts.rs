//! Hosts, as Ingresses name them: which an Ingress has rules for, and for which of them its `tls` is.
//!
//! A host is written as it is, as `*.` before the rest of one, or empty, which is any.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::networking::v1::{Ingress, IngressRule};

/// Under which a host is kept. A wildcard's begins with the dot, so that it is a part of each name that it stands for, and looking it up makes nothing.
pub fn key(host: &str) -> &str {
    host.strip_prefix('*').unwrap_or(host)
}

/// By which keys a host is looked up, the most exact first.
pub fn keys(host: &str) -> impl Iterator<Item = &str> + Clone {
    [host].into_iter().chain(host.match_indices('.').map(move |(at, _)| &host[at..])).chain([""])
}

/// The same where a wildcard stands for one label only, as in Ingresses.
pub fn near_keys(host: &str) -> [&str; 3] {
    [host, host.find('.').map_or("", |at| &host[at..]), ""]
}

/// The host that a rule is for.
pub fn of_rule(rule: &IngressRule) -> String {
    rule.host.as_deref().unwrap_or_default().to_ascii_lowercase()
}

/// The hosts that an Ingress is for: those of its rules, or any where it has none.
pub fn of(ingress: &Ingress) -> BTreeSet<String> {
    let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
    let hosts: BTreeSet<_> = rules.map(of_rule).collect();
    if hosts.is_empty() { BTreeSet::from([String::new()]) } else { hosts }
}

/// Those of an Ingress's own hosts that its `tls` is for, with the Secret that it names. What it says of other hosts does not count: they may be somebody else's.
/// Source: Kubernetes documentation, "Ingress", "TLS".
pub fn with_tls(ingress: &Ingress) -> BTreeMap<String, Option<&str>> {
    let mut said = BTreeMap::new();
    for tls in ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten()) {
        let hosts = tls.hosts.as_deref().unwrap_or_default();
        // Without hosts it is for all of them.
        let any = hosts.is_empty().then(String::new);
        for host in hosts.iter().map(|host| key(host).to_ascii_lowercase()).chain(any) {
            said.entry(host).or_insert(tls.secret_name.as_deref());
        }
    }
    let with_secret = |host: String| {
        let secret = near_keys(&host).iter().find_map(|name| said.get(*name).copied())?;
        Some((host, secret))
    };
    of(ingress).into_iter().filter_map(with_secret).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn tls_is_for_the_hosts_of_the_same_ingress() {
        let check = |hosts: &[&str], tls: Value, expect: &[(&str, Option<&str>)]| {
            let rules: Vec<_> = hosts.iter().map(|host| json!({"host": host})).collect();
            let ingress = json!({"metadata": {}, "spec": {"rules": rules, "tls": tls}});
            let ingress: Ingress = serde_json::from_value(ingress).unwrap();
            let expect: BTreeMap<_, _> = expect.iter().map(|(host, secret)| (host.to_string(), *secret)).collect();
            assert_eq!(with_tls(&ingress), expect, "{hosts:?} {tls}");
        };
        let own = ("a.example", Some("s"));
        check(&["A.example"], json!([{"hosts": ["a.Example"], "secretName": "s"}]), &[own]);
        check(&["a.example"], json!([{"hosts": ["victim.example"], "secretName": "s"}]), &[]);
        check(&["a.example", "b.other"], json!([{"secretName": "s"}]), &[own, ("b.other", Some("s"))]);
        check(&["a.example", "b.other"], json!([{"hosts": ["*.example"], "secretName": "s"}]), &[own]);
        check(&["a.example"], json!([{"hosts": ["a.example"]}]), &[("a.example", None)]);
        let both = json!([{"hosts": ["*.example"], "secretName": "wild"}, {"hosts": ["a.example"], "secretName": "s"}]);
        check(&["a.example", "*.example"], both, &[("*.example", Some("wild")), own]);
        check(&[], json!([{"secretName": "s"}]), &[("", Some("s"))]);
    }
}
