//! The chains of Skiff's firewall table that apply denials to outsiders, and exempt the cluster from them.
//!
//! ```text
//! prerouting, after NAT:  a new connection from an outsider to a published port  -> a copy of the firewall's chain
//! forward:                from a pod or member to a pod, unless a denial names that source   mark
//! ```

use super::plan::{Outcome, Step};
use super::rule::{Condition, Field, PROTOCOLS, STATE_NEW};
use crate::config::Protocol;
use crate::firewall::placement::{EXEMPT_MARK, Hook};
use crate::values::Values;
use crate::{layout, pods};
use skiff_netlink::Cidr;
use skiff_netlink::nft::{self, Batch, Chain, Expr, Kind, Load, REG_1, Verdict};
use std::collections::{BTreeMap, BTreeSet};

/// The addresses and ports of the cluster that decide where a denial applies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Scope {
    /// The cluster's pod ranges.
    pub pods: Vec<Cidr>,
    /// Those ranges and the nodes. A pod's connection to another node has its own node's address.
    pub insiders: Vec<Cidr>,
    pub published: BTreeSet<(Protocol, u16)>,
    /// The node ports that lead to the same pods as another port of this node, with that port.
    pub node_ports: BTreeMap<u16, u16>,
    /// CNI plugins may enforce policies in forward chains, so those are not interpreted.
    pub has_plugins: bool,
}

/// The chains of one IP family.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Enforcement {
    pub scope: Scope,
    /// The steps of each base chain of the firewall.
    pub copies: Vec<(Hook, Vec<Step>)>,
    /// Set if the cluster's traffic skips a forward chain: the conditions under which it must not.
    pub exempt_unless: Option<Vec<Vec<Condition>>>,
}

/// Where a rule finds the destination: in the packet, or as it was before NAT.
#[derive(Clone, Copy)]
struct Destination {
    address: Load,
    port: Load,
}

const TRANSLATED: Destination = Destination { address: Load::Destination, port: Load::DestinationPort };
const ORIGINAL: Destination = Destination { address: Load::OriginalDestination, port: Load::OriginalPort };

impl Enforcement {
    pub fn write(&self, batch: &mut Batch) {
        let family = batch.family();
        let from_insider = Condition::In(Field::Source, Values::addresses(family, self.scope.insiders.clone()));
        let to_pod = Condition::In(Field::Destination, Values::addresses(family, self.scope.pods.clone()));
        let accept = [Expr::Verdict(Verdict::Accept)];

        // Each copy has a base chain of its own, because an accept in one overrides no denial in another.
        for (index, (hook, steps)) in self.copies.iter().enumerate() {
            let [base, published, copy] = ["prerouting", "published", "denials"].map(|name| format!("{name}-{index}"));
            let destination =
                if *hook == Hook::Input { ORIGINAL } else { Destination { port: ORIGINAL.port, ..TRANSLATED } };
            add_steps(batch, &copy, steps, destination);

            let enter = [Expr::Verdict(Verdict::Goto(copy))];
            let inside = Condition::Device { prefixes: vec![pods::DEVICES.into(), "lo\0".into()], is_inverted: false };
            batch.add_chain(&Chain { name: published.clone(), hook: None });
            add_rules(batch, &published, [&inside], TRANSLATED, &accept);
            add_rules(batch, &published, [&from_insider], TRANSLATED, &accept);

            // Other software translates too. The list of ports lags, so only endpoints on a host depend on it.
            add_rules(batch, &published, [&to_pod], TRANSLATED, &enter);
            batch.add_rule(&published, &[&Expr::any_bit(Load::Mark, layout::MARK)[..], &enter].concat());
            for conditions in PROTOCOLS.into_iter().filter_map(|protocol| self.published_ports(protocol)) {
                add_rules(batch, &published, &conditions, ORIGINAL, &enter);
            }

            let is_new = Expr::any_bit(Load::ConnectionState, STATE_NEW);
            let is_translated = Expr::any_bit(Load::ConnectionStatus, layout::STATUS_DNAT);
            add_base_chain(batch, &base, libc::NF_INET_PRE_ROUTING as u32);
            batch.add_rule(&base, &[is_new, is_translated, vec![Expr::Verdict(Verdict::Goto(published))]].concat());
        }

        if let Some(exceptions) = &self.exempt_unless {
            add_base_chain(batch, "exempt", Hook::Forward as u32);
            for conditions in exceptions {
                add_rules(batch, "exempt", conditions, TRANSLATED, &accept);
            }
            add_rules(batch, "exempt", [&from_insider, &to_pod], TRANSLATED, &Expr::add_to_mark(EXEMPT_MARK));

            // A denial by the connection's original port also matches a pod's replies to a node.
            let from_pod = Condition::In(Field::Source, Values::addresses(family, self.scope.pods.clone()));
            let to_insider = Condition::In(Field::Destination, Values::addresses(family, self.scope.insiders.clone()));
            let mut mark_reply = Expr::any_bit(Load::ConnectionState, layout::ESTABLISHED_OR_RELATED);
            mark_reply.extend(Expr::add_to_mark(EXEMPT_MARK));
            add_rules(batch, "exempt", [&from_pod, &to_insider], TRANSLATED, &mark_reply);
        }
    }

    fn published_ports(&self, protocol: Protocol) -> Option<[Condition; 2]> {
        let ports = self.scope.published.range((protocol, 0)..=(protocol, u16::MAX));
        let ports = Values::new(2, ports.map(|(_, port)| (u128::from(*port), u128::from(*port))));
        let protocols = Values::new(1, [(protocol.number().into(), protocol.number().into())]);
        (!ports.is_empty()).then_some([Condition::In(Field::Protocol, protocols), Condition::In(Field::Port, ports)])
    }
}

/// After NAT (-100), and before the firewall's chains.
fn add_base_chain(batch: &mut Batch, name: &str, number: u32) {
    let hook = nft::Hook { kind: Kind::Filter, number, priority: -90, device: None, drop: false };
    batch.add_chain(&Chain { name: name.into(), hook: Some(hook) });
}

fn add_steps(batch: &mut Batch, chain: &str, steps: &[Step], destination: Destination) {
    batch.add_chain(&Chain { name: chain.into(), hook: None });

    for (index, step) in steps.iter().enumerate() {
        let action = match &step.outcome {
            Outcome::Allow => Expr::Verdict(Verdict::Accept),
            Outcome::Drop => Expr::Verdict(Verdict::Drop),
            Outcome::Reject => Expr::Reject,
            Outcome::Return => Expr::Verdict(Verdict::Return),
            Outcome::Enter(inner) => {
                let name = format!("{chain}-{index}");
                add_steps(batch, &name, inner, destination);
                Expr::Verdict(Verdict::Jump(name))
            }
        };
        add_rules(batch, chain, &step.conditions, destination, &[action]);
    }
}

fn add_rules<'a>(
    batch: &mut Batch,
    chain: &str,
    conditions: impl IntoIterator<Item = &'a Condition>,
    destination: Destination,
    action: &[Expr],
) {
    let conditions: Vec<_> = conditions.into_iter().collect();
    let address = batch.family().address();

    for mut rule in alternatives(&conditions) {
        for condition in &conditions {
            let Condition::In(field, values) = condition else { continue };
            rule.extend(match field {
                Field::Source => values.matcher(batch, Load::Source, address),
                Field::Destination => values.matcher(batch, destination.address, address),
                Field::SourcePort => values.matcher(batch, Load::SourcePort, layout::PORT),
                Field::Port => values.matcher(batch, destination.port, layout::PORT),
                Field::Protocol => continue,
            });
        }
        batch.add_rule(chain, &[&rule[..], action].concat());
    }
}

/// The start of one rule for each protocol and device. `nft -f` accepts a saved port only after a single protocol.
fn alternatives(conditions: &[&Condition]) -> Vec<Vec<Expr>> {
    let mut rules = vec![Vec::new()];
    if conditions
        .iter()
        .any(|condition| matches!(condition, Condition::In(Field::Protocol | Field::Port | Field::SourcePort, _)))
    {
        let numbers = PROTOCOLS.into_iter().map(Protocol::number);
        let allowed =
            numbers.filter(|number| conditions.iter().all(|condition| condition.allows(Field::Protocol, *number)));
        rules =
            allowed.map(|number| vec![Expr::Load(Load::Protocol, REG_1), Expr::Equal(REG_1, vec![number])]).collect();
    }

    for condition in conditions {
        let Condition::Device { prefixes, is_inverted } = condition else { continue };
        let compare = if *is_inverted { Expr::NotEqual } else { Expr::Equal };
        let names =
            prefixes.iter().map(|prefix| vec![Expr::Load(Load::InputName, REG_1), compare(REG_1, prefix.clone())]);
        let choices: Vec<Vec<_>> = if *is_inverted { vec![names.flatten().collect()] } else { names.collect() };
        rules = rules.iter().flat_map(|rule| choices.iter().map(move |choice| [&rule[..], choice].concat())).collect();
    }
    rules
}
