//! NetworkPolicy state for a node's pods. Clones share unchanged data.

use crate::policies::allowed::AllowList;
use imbl::OrdMap;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;

/// A pod's ingress and egress rules. `None` means not isolated in that direction.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Isolation {
    pub ingress: Option<Arc<AllowList>>,
    pub egress: Option<Arc<AllowList>>,
}

/// A pod in a group, with a port for named-port groups and 0 otherwise.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Member {
    pub ip: IpAddr,
    pub port: u16,
}

/// `address` or `address:port`.
impl FromStr for Member {
    type Err = std::net::AddrParseError;

    fn from_str(text: &str) -> Result<Member, Self::Err> {
        let with_port =
            || text.parse().map(|address: std::net::SocketAddr| Member { ip: address.ip(), port: address.port() });
        text.parse().map(|ip| Member { ip, port: 0 }).or_else(|_| with_port())
    }
}

/// The members of a group, with the number of parts that list each.
pub type Members = OrdMap<Member, usize>;

/// Pod isolation and peer groups.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Policies {
    /// The pods whose isolation is known, by UID. All traffic of other pods is denied.
    pods: OrdMap<String, Isolation>,
    groups: OrdMap<String, Members>,
}

impl Policies {
    /// Sets a pod's isolation. `None` removes the pod.
    pub fn set_pod(&mut self, uid: &str, isolation: Option<Isolation>) {
        match isolation {
            Some(isolation) if self.pods.get(uid) != Some(&isolation) => {
                drop(self.pods.insert(uid.to_owned(), isolation));
            }
            Some(_) => {}
            None => {
                self.pods.remove(uid);
            }
        }
    }

    /// Applies a membership change in one part of a group.
    pub fn change_group(&mut self, name: &str, before: &BTreeSet<Member>, after: &BTreeSet<Member>) {
        let mut members = self.groups.get(name).cloned().unwrap_or_default();
        for member in after.difference(before) {
            *members.entry(*member).or_insert(0) += 1;
        }
        for member in before.difference(after) {
            match members.get(member).copied() {
                Some(parts) if parts > 1 => {
                    members.insert(*member, parts - 1);
                }
                _ => {
                    members.remove(member);
                }
            }
        }

        if members.is_empty() {
            self.groups.remove(name);
        } else {
            self.groups.insert(name.to_owned(), members);
        }
    }

    /// A pod's isolation, or `None` if it is unknown.
    pub fn pod(&self, uid: &str) -> Option<&Isolation> {
        self.pods.get(uid)
    }

    pub fn group(&self, name: &str) -> Members {
        self.groups.get(name).cloned().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_remains_while_any_part_lists_it() {
        let part =
            |text: &str| -> BTreeSet<Member> { text.split_terminator(' ').map(|m| m.parse().unwrap()).collect() };
        let mut policies = Policies::default();

        for (before, after, expected) in [
            ("", "10.42.1.5 10.42.1.6", "10.42.1.5 10.42.1.6"),
            ("", "10.42.1.5", "10.42.1.5 10.42.1.6"),
            ("10.42.1.5 10.42.1.6", "", "10.42.1.5"),
            ("10.42.1.5", "10.42.2.5:8080", "10.42.2.5:8080"),
            ("10.42.2.5:8080", "", ""),
        ] {
            policies.change_group("g", &part(before), &part(after));
            assert_eq!(policies.group("g").keys().copied().collect::<BTreeSet<_>>(), part(expected));
        }

        assert_eq!(policies, Policies::default());
        assert!("10.42.1".parse::<Member>().is_err() && "[fd00::1]:80".parse::<Member>().is_ok_and(|m| m.port == 80));
    }
}
