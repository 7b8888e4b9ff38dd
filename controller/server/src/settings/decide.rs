//! Decides the cluster's settings from the stored record and one server's flags.
//!
//! A flag that differs from the record is either the operator's change or a leftover from before a change on another
//! server. The flags of the server's previous start distinguish the two.

use crate::config::flags::{APPLIED_AT_ONCE, Flags, SETTINGS, Setting, Syntax, Values};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The stored settings by flag. A flag that no server ever had has no entry, so the defaults of a server that lacks a
/// flag never overrule a server that is upgraded after it. Entries of newer versions are preserved.
pub type Record = BTreeMap<String, Entry>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Entry {
    pub values: Vec<String>,
    /// The values of the servers that have the flag, by member ID.
    pub given: BTreeMap<String, Vec<String>>,
}

/// Applies the flags of the server `member`, which had the flags `previous` at its last start.
pub fn merge(record: &Record, member: &str, previous: &Values, flags: &Flags) -> Record {
    let mut merged = record.clone();
    for setting in SETTINGS {
        if let Some(values) = flags.given.get(setting.flag) {
            let entry = merged.entry(setting.flag.into()).or_default();
            if entry.values.is_empty() || previous.get(setting.flag) != Some(values) {
                entry.values.clone_from(values);
            }
            entry.given.insert(member.into(), values.clone());
        } else if let Some(entry) = merged.get_mut(setting.flag) {
            withdraw(setting, entry, member, flags);
        }
    }
    merged
}

/// Once the last server drops a value, the flag of another server applies, or else the default.
fn withdraw(setting: &Setting, entry: &mut Entry, member: &str, flags: &Flags) {
    let is_current = |values: &Vec<String>| flags.is_same(setting, values, &entry.values);
    let had_value = entry.given.remove(member).as_ref().is_some_and(is_current);
    if setting.is_sticky || entry.given.values().any(is_current) {
        return;
    }

    if had_value || setting.syntax == Syntax::File {
        entry.values = entry.given.values().next().cloned().unwrap_or_default();
    }
}

/// Returns the cluster's value of every setting.
pub fn cluster_values(record: &Record, flags: &Flags) -> Values {
    let value = |setting: &Setting| record.get(setting.flag).map_or(setting.of(&flags.given), |entry| &entry.values);
    SETTINGS.iter().map(|setting| (setting.flag.to_owned(), value(setting).to_vec())).collect()
}

/// Returns the values with which a server runs.
pub fn effective(record: &Record, flags: &Flags) -> Values {
    let mut values = cluster_values(record, flags);
    for setting in SETTINGS {
        let is_replaced = setting.flag.starts_with("oidc-") && flags.given.contains_key("authentication-config");
        if setting.syntax == Syntax::File || is_replaced {
            values.insert(setting.flag.into(), setting.of(&flags.given).to_vec());
        }
    }
    values
}

pub fn agree(left: &Values, right: &Values, flags: &Flags) -> bool {
    SETTINGS.iter().all(|setting| flags.is_same(setting, setting.of(left), setting.of(right)))
}

/// Returns the reasons why a server with these flags may not join.
pub fn conflicts(record: &Record, flags: &Flags) -> Vec<String> {
    let conflict = |setting: &Setting| {
        let cluster = &record.get(setting.flag)?.values;
        let flag_values = setting.of(&flags.given);
        if flags.is_same(setting, flag_values, cluster) {
            return None;
        }

        let cluster = flags.describe(setting, cluster);
        if flag_values.is_empty() {
            return (setting.syntax == Syntax::File).then(|| missing_file(&cluster));
        }
        let described = flags.describe(setting, flag_values);
        Some(format!(
            "the cluster has {cluster}, but this server has {described}: omit the flag to adopt the cluster's value"
        ))
    };
    SETTINGS.iter().filter_map(conflict).collect()
}

fn missing_file(flag: &str) -> String {
    format!("another server has {flag}: copy that file to this machine and pass the flag here too")
}

/// Describes where a running server differs from the cluster, each with the fix.
pub fn differences(record: &Record, running: &Values, flags: &Flags) -> Vec<String> {
    let wanted = effective(record, flags);
    let difference = |setting: &Setting| {
        let values = &record.get(setting.flag)?.values;
        let cluster = flags.describe(setting, values);
        let flag_values = setting.of(&flags.given);

        let needs_restart = !APPLIED_AT_ONCE.contains(&setting.flag);
        if needs_restart && !flags.is_same(setting, setting.of(running), setting.of(&wanted)) {
            Some(format!("the cluster now has {cluster}: restart this server to apply it"))
        } else if flags.is_same(setting, flag_values, values) {
            None
        } else if flag_values.is_empty() {
            (setting.syntax == Syntax::File).then(|| missing_file(&cluster))
        } else {
            let described = flags.describe(setting, flag_values);
            Some(format!("{described} is ignored, because another server has set {cluster}: remove or update the flag"))
        }
    };
    SETTINGS.iter().filter_map(difference).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(text: &str) -> Values {
        let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
        pairs.map(|(flag, list)| (flag.into(), list.split('+').map(String::from).collect())).collect()
    }

    fn flags(text: &str) -> Flags {
        Flags { given: values(text), defaults: values("eviction-grace-ms=500 cluster-cidr=10.42.0.0/16") }
    }

    /// Each start is `SERVER:VALUE`, with an empty value for a start without the flag.
    fn after_starts(flag: &str, starts: &str) -> Record {
        let mut record = Record::new();
        let mut previous = BTreeMap::new();
        for (server, value) in starts.split(' ').filter_map(|start| start.split_once(':')) {
            let flags = if value.is_empty() { flags("") } else { flags(&format!("{flag}={value}")) };
            let before = previous.insert(server, flags.given.clone()).unwrap_or_default();
            record = merge(&record, server, &before, &flags);
        }
        record
    }

    #[test]
    fn only_a_changed_flag_changes_the_cluster() {
        for (starts, expect, why) in [
            ("a:1 b:", "1", "a server without the flag adopts it"),
            ("b: a:1 b:", "1", "the order of an upgrade does not matter"),
            ("a:1 b:1 a:2", "2", "a changed flag applies"),
            ("a:1 b:1 a:2 b:1", "2", "an unchanged flag does not undo the change"),
            ("a:1 b:1 a:2 b:", "2", "nor does its removal"),
            ("a:1 b:1 a:", "1", "another server still has the flag"),
            ("a:1 b:1 a: b:", "", "no server has the flag"),
            ("a:1 b:2 b:", "1", "a change is undone"),
        ] {
            assert_eq!(after_starts("eviction-grace-ms", starts)["eviction-grace-ms"].values.concat(), expect, "{why}");
        }
    }

    #[test]
    fn a_forgotten_range_stays() {
        let record = after_starts("cluster-cidr", "a:10.52.0.0/16 a:");
        assert_eq!(effective(&record, &flags(""))["cluster-cidr"], ["10.52.0.0/16"]);
    }

    #[test]
    fn a_joining_server_conflicts_only_in_meaning() {
        let ttl = "authentication-token-webhook-cache-ttl";
        for (cluster, joining, expect) in [
            ("cluster-cidr=10.52.0.0/16", "", None),
            ("", "cluster-cidr=10.42.0.0/16", None),
            ("cluster-cidr=fd00:0::/56", "cluster-cidr=fd00::/56", None),
            ("encrypt-resources=a+b", "encrypt-resources=b+a", None),
            (&*format!("{ttl}=1m"), &*format!("{ttl}=60s"), None),
            ("disable=traefik+servicelb+local-storage", "disable=load-balancer+local-path+ingress", None),
            ("disable=traefik", "disable=servicelb", Some("cluster has --disable traefik")),
            ("token-auth-file=/a", "token-auth-file=/b", None),
            ("token-auth-file=/a", "", Some("--token-auth-file /a: copy that file")),
            ("cluster-cidr=10.52.0.0/16", "cluster-cidr=10.42.0.0/16", Some("cluster has --cluster-cidr 10.52.0.0/16")),
            ("", "eviction-grace-ms=9", Some("cluster has --eviction-grace-ms 500")),
        ] {
            let offered = cluster_values(&Record::new(), &flags(cluster));
            let record = offered.into_iter().map(|(flag, values)| (flag, Entry { values, ..Entry::default() }));

            let found = conflicts(&record.collect(), &flags(joining)).concat();
            assert!(expect.map_or(found.is_empty(), |text| found.contains(text)), "{cluster}, {joining}: {found}");
        }
    }

    #[test]
    fn files_and_flags_that_a_file_replaces_are_not_adopted() {
        let record = merge(&Record::new(), "a", &Values::new(), &flags("oidc-client-id=x token-auth-file=/a"));
        let own = flags("authentication-config=/b");
        assert!(agree(&effective(&record, &own), &own.given, &own));
    }
}
