//! Ingress host matching: the hosts that an Ingress has rules for, and those that its `tls` section covers.
//!
//! A host is an exact name, a `*.` wildcard, or empty to match any host.

use k8s_openapi::api::networking::v1::{Ingress, IngressRule};
use skiff_objects::ingress::TlsEntries;
use std::collections::{BTreeMap, BTreeSet};

/// The map key of a host. A wildcard's key starts with the dot, so it is a suffix of each matching name and lookups do
/// not allocate.
pub fn key(host: &str) -> &str {
    host.strip_prefix('*').unwrap_or(host)
}

/// The lookup keys for a host, most specific first.
pub fn keys(host: &str) -> impl Iterator<Item = &str> + Clone {
    [host].into_iter().chain(host.match_indices('.').map(move |(dot, _)| &host[dot..])).chain([""])
}

/// Like [`keys`], for Ingress wildcards, which match only one label.
pub fn single_label_keys(host: &str) -> [&str; 3] {
    [host, host.find('.').map_or("", |dot| &host[dot..]), ""]
}

/// The rule's host, in lower case.
pub fn of_rule(rule: &IngressRule) -> String {
    rule.host.as_deref().unwrap_or_default().to_ascii_lowercase()
}

/// The hosts of an Ingress's rules, or the empty host if it has no rules.
pub fn of(ingress: &Ingress) -> BTreeSet<String> {
    let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
    let hosts: BTreeSet<_> = rules.map(of_rule).collect();
    if hosts.is_empty() { BTreeSet::from([String::new()]) } else { hosts }
}

/// The Ingress's own hosts that its `tls` section covers, with their Secrets. Other hosts are ignored, because they may
/// belong to another namespace.
pub fn with_tls(ingress: &Ingress) -> BTreeMap<String, Option<&str>> {
    let entries = TlsEntries::of(ingress);
    let with_secret = |host: String| {
        let secret = entries.for_host(&host)?.secret_name.as_deref();
        Some((host, secret))
    };
    of(ingress).into_iter().filter_map(with_secret).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::{Value, json};

    #[test]
    fn tls_applies_only_to_own_hosts() {
        let check = |hosts: &[&str], tls: Value, expected: &[(&str, Option<&str>)]| {
            let rules: Vec<_> = hosts.iter().map(|host| json!({"host": host})).collect();
            let ingress = json!({"metadata": {}, "spec": {"rules": rules, "tls": tls}});
            let ingress: Ingress = skiff_json::from_value(ingress).unwrap();
            let expected: BTreeMap<_, _> = expected.iter().map(|(host, secret)| (host.to_string(), *secret)).collect();
            assert_eq!(with_tls(&ingress), expected, "{hosts:?} {tls}");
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
