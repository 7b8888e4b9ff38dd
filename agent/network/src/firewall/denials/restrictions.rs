//! Finds the published ports that the host's firewall restricts in any way. Such a port does not accept IPv6, for which
//! the administrator may never have written the same rule.

use super::plan::{self, Step};
use super::rule::{Condition, Field};
use crate::config::Protocol;
use crate::firewall::placement::Hook;

/// The conditions of each explicit denial, with the hook of its chain.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Restrictions(Vec<(Hook, Vec<Condition>)>);

impl Restrictions {
    pub(super) fn add(&mut self, hook: Hook, steps: &[Step]) {
        let denials = plan::denials(steps).into_iter().filter(|denial| !is_ban(denial));
        self.0.extend(denials.map(|denial| (hook, denial.into_iter().cloned().collect())));
    }

    /// Rules that cannot be read may restrict any port.
    pub(super) fn unknown() -> Restrictions {
        Restrictions(vec![(Hook::Input, Vec::new())])
    }

    /// A forward chain sees the pod's port, which is `None` if the Service names it.
    pub fn apply_to(&self, protocol: Protocol, port: u16, pod_port: Option<u16>) -> bool {
        self.0.iter().any(|(hook, conditions)| {
            let matches = |number: u16| conditions.iter().all(|condition| condition.allows(Field::Port, number));
            let has_protocol = conditions.iter().all(|condition| condition.allows(Field::Protocol, protocol.number()));
            has_protocol && (matches(port) || (*hook == Hook::Forward && pod_port.is_none_or(matches)))
        })
    }
}

/// A denial of a few sources on every port is about those sources, and not about a port.
fn is_ban(denial: &[&Condition]) -> bool {
    let names_sources =
        denial.iter().filter_map(|condition| condition.values(Field::Source)).any(|values| values.is_narrow());
    names_sources && denial.iter().all(|condition| condition.values(Field::Port).is_none())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::firewall::denials::from_legacy;

    #[test]
    fn any_denial_that_can_match_a_port_restricts_it() {
        for (hook, rules, expected) in [
            (Hook::Input, "-j DROP", false),
            (Hook::Input, "-p tcp -m tcp --dport 8080 -j DROP", true),
            (Hook::Input, "-p udp -m udp --dport 8080 -j DROP", false),
            (Hook::Input, "-p tcp -m tcp --dport 80 -j DROP", false),
            (Hook::Input, "-s 192.0.2.7/32 -j DROP", false),
            (Hook::Input, "-s 192.0.2.7/32 -p tcp -m tcp --dport 8080 -j DROP", true),
            (Hook::Input, "! -s 192.0.2.7/32 -p tcp -m tcp --dport 8080 -j REJECT", true),
            (Hook::Input, "-p tcp -m tcp --dport 8080 -m limit --limit 1/sec -j DROP", true),
            (Hook::Forward, "-p tcp -m tcp --dport 80 -j DROP", true),
            (Hook::Forward, "-p tcp -m tcp --dport 81 -j DROP", false),
        ] {
            let chains = from_legacy::parse(&format!("-A {} {rules}", hook.chain()));
            let mut restrictions = Restrictions::default();
            restrictions.add(hook, &plan::steps(&chains, hook.chain()));

            assert_eq!(restrictions.apply_to(Protocol::Tcp, 8080, Some(80)), expected, "{rules}");
        }
    }
}
