//! Reduces a firewall's chain to its explicit denials and the exceptions that precede them. Pure.
//!
//! A denial is explicit if it, or a jump that leads to it, names ports or sources, or if the user wrote it with ufw.
//! The others are the firewall's default, which does not apply to published ports.

use super::rule::{Action, Chains, Condition, Field, Rule};
use crate::config::Protocol;
use crate::firewall::placement::Hook;
use crate::values::Values;
use std::collections::BTreeMap;

/// The kernel allows 16 nested chains, and Skiff's table needs two for itself.
const DEPTH_MAX: usize = 13;
/// A chain is copied for each jump to it, so the number of rules needs a bound.
const RULES_MAX: usize = 50_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// Only those that Skiff can evaluate.
    pub conditions: Vec<Condition>,
    /// Set if there are others, here or in a jump that leads here. The step then allows, but never denies.
    pub doubt: Option<Doubt>,
    pub outcome: Outcome,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Doubt {
    pub chain: String,
    pub condition: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    Allow,
    Drop,
    Reject,
    Return,
    Enter(Vec<Step>),
}

impl Step {
    fn denies(&self) -> bool {
        match &self.outcome {
            Outcome::Drop | Outcome::Reject => true,
            Outcome::Enter(steps) => steps.iter().any(Step::denies),
            Outcome::Allow | Outcome::Return => false,
        }
    }
}

/// The conditions of the jumps that lead to a rule.
#[derive(Clone, Default)]
struct Path {
    depth: usize,
    names_port: bool,
    names_source: bool,
    doubt: Option<Doubt>,
}

impl Path {
    fn with(mut self, chain: &str, conditions: &[Condition]) -> Path {
        for condition in conditions {
            match condition {
                Condition::In(Field::Port, ports) => self.names_port |= ports.is_narrow(),
                Condition::In(Field::Source, sources) => self.names_source |= sources.is_narrow(),
                Condition::Unknown { name, is_selective } => {
                    self.names_source |= is_selective;
                    self.doubt.get_or_insert_with(|| Doubt { chain: chain.into(), condition: name.clone() });
                }
                _ => {}
            }
        }
        self
    }
}

/// The steps of a base chain. Empty if it has no explicit denial.
pub fn steps(chains: &Chains, start: &str) -> Vec<Step> {
    let mut steps = expand(chains, start, Path::default(), &mut 0);
    trim(&mut steps);
    steps
}

fn expand(chains: &Chains, chain: &str, mut path: Path, visited: &mut usize) -> Vec<Step> {
    // ufw sends some ports straight to its default policy, to keep them out of its log.
    let is_policy = chain.starts_with("ufw") && chain.contains("-skip-to-policy-");
    let rules = chains.get(chain).map_or(&[][..], Vec::as_slice);
    if is_policy || rules.is_empty() {
        return Vec::new();
    }

    let mut steps = Vec::new();
    for rule in rules {
        *visited += 1;
        if *visited > RULES_MAX || path.depth > DEPTH_MAX {
            let doubt = Some(Doubt { chain: chain.into(), condition: "too many rules or jumps".into() });
            steps.extend([Outcome::Allow, Outcome::Drop].map(|outcome| Step {
                conditions: Vec::new(),
                doubt: doubt.clone(),
                outcome,
            }));
            break;
        }

        // A chain that accepts some of a source's traffic is a zone, and its last denial is that zone's default.
        path.names_source &= rule.action != Action::Accept;
        let Some(mut conditions) = rule.open_conditions() else { continue };
        let here = path.clone().with(chain, &conditions);
        let is_unconditional = conditions.is_empty();
        conditions.retain(|condition| !matches!(condition, Condition::Unknown { .. }));

        let mut add = |outcome| steps.push(Step { conditions: conditions.clone(), doubt: here.doubt.clone(), outcome });
        match &rule.action {
            Action::Drop | Action::Reject if !is_explicit(chain, rules, rule, &here) => continue,
            Action::Drop => add(Outcome::Drop),
            Action::Reject => add(Outcome::Reject),
            Action::Accept => add(Outcome::Allow),
            Action::Return => add(Outcome::Return),
            Action::Jump(target) | Action::Goto(target) => {
                let inner = expand(chains, target, Path { depth: path.depth + 1, ..here.clone() }, visited);
                if !inner.is_empty() {
                    add(Outcome::Enter(inner));
                }
                if matches!(rule.action, Action::Jump(_)) {
                    continue;
                }
                add(Outcome::Return);
            }
        }
        if is_unconditional {
            break;
        }
    }

    while steps.pop_if(|step| step.outcome == Outcome::Return).is_some() {}
    steps
}

fn is_explicit(chain: &str, rules: &[Rule], denial: &Rule, path: &Path) -> bool {
    // firewalld 2 repeats a zone's sources in the rule for the zone's default.
    if chain == "filter_INPUT_POLICIES" {
        let closed_zones = ["filter_IN_drop", "filter_IN_block"].map(|zone| Action::Jump(zone.into()));
        let is_closed =
            rules.iter().any(|rule| closed_zones.contains(&rule.action) && rule.conditions == denial.conditions);
        return path.names_source && is_closed;
    }
    path.names_port || path.names_source || chain.starts_with("ufw-user-") || chain.starts_with("ufw6-user-")
}

/// Removes the steps that no denial follows.
fn trim(steps: &mut Vec<Step>) {
    steps.truncate(steps.iter().rposition(Step::denies).map_or(0, |index| index + 1));
    if let Some(Step { outcome: Outcome::Enter(inner), .. }) = steps.last_mut() {
        trim(inner);
    }
}

/// The steps that Skiff applies to published ports. The kernel runs a forward chain itself, but with the pod's port, so
/// only its denials of ports are repeated.
pub fn enforced(steps: &[Step], hook: Hook) -> Vec<Step> {
    fn retain(steps: &mut Vec<Step>, is_wanted: bool) {
        steps.retain_mut(|step| {
            let is_wanted =
                is_wanted || step.conditions.iter().any(|condition| condition.values(Field::Port).is_some());
            match &mut step.outcome {
                Outcome::Drop | Outcome::Reject => return is_wanted && step.doubt.is_none(),
                Outcome::Enter(inner) => retain(inner, is_wanted),
                Outcome::Allow | Outcome::Return => {}
            }
            true
        });
    }

    let mut steps = steps.to_vec();
    retain(&mut steps, hook == Hook::Input);
    trim(&mut steps);
    steps
}

/// Makes each step for a load balancer's port also match its node port, of which the owner may not know.
pub fn add_node_ports(steps: &mut [Step], node_ports: &BTreeMap<u16, u16>) {
    for step in steps {
        for condition in &mut step.conditions {
            if let Condition::In(Field::Port, ports) = condition {
                let further = node_ports.iter().filter(|(_, port)| ports.contains(u128::from(**port)));
                let further = further.map(|(node_port, _)| (u128::from(*node_port), u128::from(*node_port)));
                *ports = Values::new(2, further.chain(ports.intervals().iter().copied()));
            }
        }
        if let Outcome::Enter(inner) = &mut step.outcome {
            add_node_ports(inner, node_ports);
        }
    }
}

/// The conditions of each denial, with those of the jumps that lead to it.
pub fn denials(steps: &[Step]) -> Vec<Vec<&Condition>> {
    let mut found = Vec::new();
    for step in steps {
        let inner = match &step.outcome {
            Outcome::Drop | Outcome::Reject => vec![Vec::new()],
            Outcome::Enter(inner) => denials(inner),
            Outcome::Allow | Outcome::Return => continue,
        };
        found.extend(inner.into_iter().map(|conditions| step.conditions.iter().chain(conditions).collect()));
    }
    found
}

pub fn has_doubts(steps: &[Step]) -> bool {
    steps.iter().any(|step| step.doubt.is_some() || matches!(&step.outcome, Outcome::Enter(inner) if has_doubts(inner)))
}

/// The reason why a connection to this port may pass although the firewall denies it.
pub fn bypass(steps: &[Step], port: (Protocol, u16)) -> Option<&Doubt> {
    let mut search = Search { port, allowed_by: None, skipped: None, is_over: false };
    search.visit(steps, true, None);
    search.skipped
}

struct Search<'a> {
    port: (Protocol, u16),
    /// An earlier step allows more than the firewall does.
    allowed_by: Option<&'a Doubt>,
    skipped: Option<&'a Doubt>,
    is_over: bool,
}

impl<'a> Search<'a> {
    /// `is_for_all`: every connection to the port gets here. `returned_by` is like `allowed_by`, within a chain.
    fn visit(&mut self, steps: &'a [Step], mut is_for_all: bool, mut returned_by: Option<&'a Doubt>) {
        let (protocol, port) = self.port;
        let fits = |condition: &Condition| {
            condition.allows(Field::Protocol, protocol.number()) && condition.allows(Field::Port, port)
        };

        for step in steps.iter().filter(|step| step.conditions.iter().all(fits)) {
            let doubt = step.doubt.as_ref();
            let is_by_port = step
                .conditions
                .iter()
                .all(|condition| matches!(condition, Condition::In(Field::Protocol | Field::Port, _)));
            let always_matches = is_by_port && doubt.is_none();

            match &step.outcome {
                _ if self.is_over => return,
                Outcome::Enter(inner) => self.visit(inner, is_for_all && always_matches, returned_by),
                Outcome::Return if always_matches => return,
                Outcome::Return => {
                    returned_by = returned_by.or(doubt);
                    is_for_all = false;
                }
                Outcome::Allow => {
                    self.allowed_by = self.allowed_by.or(doubt);
                    self.is_over = is_for_all && always_matches;
                }
                Outcome::Drop | Outcome::Reject => {
                    self.skipped = self.skipped.or(doubt).or(self.allowed_by).or(returned_by);
                    self.is_over = is_for_all && always_matches;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::firewall::denials::from_legacy;

    /// Rules as `iptables -S` prints them, without `-A` and with `;` between them.
    fn steps_of(rules: &str) -> Vec<Step> {
        steps(&from_legacy::parse(&format!("-A {}", rules.replace(';', "\n-A"))), "IN")
    }

    #[test]
    fn only_explicit_denials_are_enforced() {
        let zone = "IN -j filter_INPUT_POLICIES; filter_INPUT_POLICIES -s 192.0.2.0/24 -j filter_IN_ZONE; \
                    filter_INPUT_POLICIES -s 192.0.2.0/24 -j DROP";

        for (rules, expected) in [
            ("IN -p tcp -m tcp --dport 5432 -j DROP", 1),
            ("IN -s 2001:db8::/32 -j REJECT --reject-with icmp6-port-unreachable", 1),
            ("IN ! -s 192.0.2.0/24 -p udp -m multiport --dports 53,60:70 -j DROP", 1),
            (r#"IN -s 192.0.2.1/32 -m comment --comment "a \" -j ACCEPT" -j DROP"#, 1),
            ("IN -s 192.0.2.1/32 -j L; IN -j L; L -j LOG; L -j DROP", 1),
            ("IN -p tcp --dport 5432 -g DB; DB -s 192.0.2.1/32 -j ACCEPT; DB -j DROP", 1),
            ("IN -j ufw-user-input; ufw-user-input -i eth0 -j DROP", 1),
            (zone.replace("ZONE", "drop").as_str(), 1),
            (zone.replace("ZONE", "home").as_str(), 0),
            ("IN -p tcp --dport 22 -j ACCEPT; IN -i eth0 -p tcp -j REJECT; IN -j DROP", 0),
            ("IN -p tcp -m multiport ! --dports 22,80 -j DROP", 0),
            ("IN -s 192.0.2.0/24 -j LAN; LAN -p tcp --dport 22 -j ACCEPT; LAN -j DROP", 0),
            ("IN -p tcp --dport 445 -j ufw-skip-to-policy-input; ufw-skip-to-policy-input -j DROP", 0),
            ("IN -s 192.0.2.1/32 -m conntrack --ctstate INVALID -j DROP; IN -s 192.0.2.1/32 -p icmp -j DROP", 0),
            ("IN -j ACCEPT; IN -p tcp --dport 5432 -j DROP", 0),
            ("IN -p tcp --dport 5432 -m recent --update -j DROP", 0),
            ("IN -j IN; IN -j IN; IN -j IN", 0),
        ] {
            assert_eq!(denials(&enforced(&steps_of(rules), Hook::Input)).len(), expected, "{rules}");
        }
    }

    #[test]
    fn a_denial_that_is_not_enforced_is_reported_for_its_ports() {
        for (rules, expected) in [
            ("IN -p tcp --dport 5432 -j DROP", None),
            ("IN -p tcp --dport 5432 -m recent --update -j L; L -j REJECT", Some("recent")),
            ("IN -p tcp --dport 22 -m recent --update -j DROP", None),
            ("IN -p udp --dport 5432 -m recent --update -j DROP", None),
            ("IN -m set --match-set banned src -j DROP", Some("set")),
            ("IN -p tcp --dport 5432 -j DROP; IN -m set --match-set banned src -j DROP", None),
            ("IN -m mark --mark 1 -j ACCEPT; IN -p tcp --dport 5432 -j DROP", Some("mark")),
            ("IN -m mark --mark 1 -j ACCEPT; IN -j DROP", None),
            ("IN -j L; L -m limit -j RETURN; L -j DROP; IN -p tcp --dport 5432 -j DROP", None),
            ("IN -p tcp --dport 5432 -j L; L -m limit -j RETURN; L -j DROP", Some("limit")),
        ] {
            let steps = steps_of(rules);
            assert_eq!(
                bypass(&steps, (Protocol::Tcp, 5432)).map(|doubt| doubt.condition.as_str()),
                expected,
                "{rules}"
            );
        }
    }
}
