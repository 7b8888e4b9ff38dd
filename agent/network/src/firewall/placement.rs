//! Chooses where in a host firewall's chain to insert the rule that accepts cluster traffic. Pure.
//!
//! The rule overrides only the default verdict. Rules that deny specific traffic (`ufw deny`, `DOCKER-USER`) stay ahead
//! of it and still apply.

/// The bit of the packet mark that the rule accepts. kube-proxy, the CNI plugins, Calico and Tailscale use higher ones.
pub const MARK: u32 = 0x1000;
/// Identifies the rule.
pub const COMMENT: &str = "skiff-cluster-traffic";
/// The bits and the comment of the rule that exempts traffic inside the cluster from a forward chain's denials.
pub const EXEMPT_MARK: u32 = MARK | 0x800;
pub const EXEMPT_COMMENT: &str = "skiff-pod-traffic";
pub const COMMENTS: [&str; 2] = [COMMENT, EXEMPT_COMMENT];

/// A hook at which a firewall can drop cluster traffic, with its netfilter number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hook {
    Input = 1,
    Forward = 2,
}

impl Hook {
    /// The name of its chain in iptables.
    pub fn chain(self) -> &'static str {
        if self == Hook::Input { "INPUT" } else { "FORWARD" }
    }
}

/// The role of an existing rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Ours,
    /// Applies the default verdict to all remaining packets.
    CatchAll,
    Other,
}

/// Whether an unconditional jump to this chain starts the default handling of ufw (logging, then rejecting) or
/// firewalld (zones).
pub fn is_default_handler(chain: &str) -> bool {
    chain.starts_with("ufw-after-")
        || chain.starts_with("ufw6-after-")
        || chain.starts_with("filter_") && (chain.contains("_ZONES") || chain.contains("_POLICIES"))
}

/// Delete all of our rules, then insert one.
#[derive(Debug, PartialEq, Eq)]
pub struct Plan {
    /// The index of the rule to insert before; None to append.
    pub before: Option<usize>,
}

/// None if the chain has the rule exactly once, at the correct position.
pub fn plan(rules: &[Role]) -> Option<Plan> {
    let before = rules.iter().position(|role| *role == Role::CatchAll);
    let is_in_place = rules[..before.unwrap_or(rules.len())].last() == Some(&Role::Ours);
    let has_duplicates = rules.iter().filter(|role| **role == Role::Ours).count() > 1;
    (!is_in_place || has_duplicates).then_some(Plan { before })
}

/// Whether a chain has the exempting rule once and first if it is needed, and otherwise not at all.
pub fn is_exemption_in_place(is_exemption: impl Iterator<Item = bool>, is_needed: bool) -> bool {
    is_exemption
        .enumerate()
        .filter(|(_, is_exemption)| *is_exemption)
        .map(|(index, _)| index)
        .eq(is_needed.then_some(0))
}

#[cfg(test)]
mod tests {
    use super::Role::{CatchAll, Other, Ours};
    use super::*;

    #[test]
    fn places_rule_once_before_the_default_verdict() {
        let before = |rules: &[Role]| plan(rules).map(|plan| plan.before);
        assert_eq!(before(&[]), Some(None));
        assert_eq!(before(&[Other, Ours]), None);
        assert_eq!(before(&[Ours, Other]), Some(None));
        assert_eq!(before(&[Other, CatchAll, CatchAll, Other]), Some(Some(1)));
        assert_eq!(before(&[Other, Ours, CatchAll, Other]), None);
        assert_eq!(before(&[CatchAll, Ours]), Some(Some(0)));
        assert_eq!(before(&[Ours, Ours, CatchAll]), Some(Some(2)));
    }
}
