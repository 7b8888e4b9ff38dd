//! What holds for the pods of a node: a value, whose copies share what did not change.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;

use imbl::OrdMap;

use crate::policies::allowed::Allowed;

/// What may come to a pod, and where it may go. None: it is not isolated in that direction.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Isolation {
    pub ingress: Option<Arc<Allowed>>,
    pub egress: Option<Arc<Allowed>>,
}

/// A pod of a group, with one of its ports where that matters (otherwise 0).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Member {
    pub ip: IpAddr,
    pub port: u16,
}

/// `address` or `address:port`.
impl FromStr for Member {
    type Err = std::net::AddrParseError;

    fn from_str(text: &str) -> Result<Member, Self::Err> {
        let with_port = || text.parse().map(|at: std::net::SocketAddr| Member { ip: at.ip(), port: at.port() });
        text.parse().map(|ip| Member { ip, port: 0 }).or_else(|_| with_port())
    }
}

/// The members of a group, and by how many parts each is named.
pub type Members = OrdMap<Member, usize>;

/// See the module.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Policies {
    /// By uid, every pod of which it is known what isolates it. Nothing passes to or from any other.
    pods: OrdMap<String, Isolation>,
    groups: OrdMap<String, Members>,
}

impl Policies {
    /// What holds for a pod from now on; None where the node has it no more.
    pub fn set_pod(&mut self, uid: &str, isolation: Option<Isolation>) {
        match isolation {
            Some(isolation) if self.pods.get(uid) != Some(&isolation) => {
                drop(self.pods.insert(uid.to_owned(), isolation));
            }
            Some(_) => {}
            None => drop(self.pods.remove(uid)),
        }
    }

    /// A part of a group has other members than before.
    pub fn change_group(&mut self, name: &str, before: &BTreeSet<Member>, after: &BTreeSet<Member>) {
        let mut members = self.groups.get(name).cloned().unwrap_or_default();
        for member in after.difference(before) {
            *members.entry(*member).or_insert(0) += 1;
        }
        for member in before.difference(after) {
            match members.get(member).copied() {
                Some(parts) if parts > 1 => drop(members.insert(*member, parts - 1)),
                _ => drop(members.remove(member)),
            }
        }
        match members.is_empty() {
            true => drop(self.groups.remove(name)),
            false => drop(self.groups.insert(name.to_owned(), members)),
        }
    }

    /// What holds for a pod; None where nothing is known of it.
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
    fn an_address_stays_while_a_part_has_it() {
        let part =
            |text: &str| -> BTreeSet<Member> { text.split_terminator(' ').map(|m| m.parse().unwrap()).collect() };
        let mut policies = Policies::default();
        let mut check = |before: &str, after: &str, expect: &str| {
            policies.change_group("g", &part(before), &part(after));
            assert_eq!(policies.group("g").keys().copied().collect::<BTreeSet<_>>(), part(expect));
        };
        check("", "10.42.1.5 10.42.1.6", "10.42.1.5 10.42.1.6");
        check("", "10.42.1.5", "10.42.1.5 10.42.1.6");
        check("10.42.1.5 10.42.1.6", "", "10.42.1.5");
        check("10.42.1.5", "10.42.2.5:8080", "10.42.2.5:8080");
        check("10.42.2.5:8080", "", "");
        assert_eq!(policies, Policies::default());
        assert!("10.42.1".parse::<Member>().is_err() && "[fd00::1]:80".parse::<Member>().is_ok_and(|m| m.port == 80));
    }
}
