//! Computes the minimal nftables transaction from one compiled Service ruleset (`Program`) to the next.

use crate::config::Protocol;
use crate::layout::{self, ALL_PORTS, ENDPOINTS, FIXED_IPS, HOST_PORTS, NODE_PORTS, REJECT_CHAIN, SERVICE_IPS};
use crate::program::{Affinity, ChainRule, Element, Program};
use crate::rules::Endpoint;
use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use skiff_netlink::nft::{Batch, Chain, Data, Expr, Family, Load, REG, REG_1, Verdict};
use skiff_netlink::octets;
use skiff_routing::service_limits::ENDPOINTS_WITHOUT_MAP;
use std::collections::{BTreeMap, BTreeSet};

const MAPS: [&str; 6] = [ENDPOINTS, SERVICE_IPS, ALL_PORTS, FIXED_IPS, NODE_PORTS, HOST_PORTS];

type Entries = BTreeMap<Element, Data>;

/// Adds the differences to `batch`, ordered so that nothing references a missing object.
pub fn change(batch: &mut Batch, old_program: &Program, new_program: &Program) {
    let mut chains_to_write = Vec::new();
    let mut removed_chains = Vec::new();
    let mut changed_elements: BTreeSet<_> =
        differences(&old_program.claims, &new_program.claims).map(|(element, _)| element).collect();
    for (id, bodies) in differences(&old_program.chains, &new_program.chains) {
        changed_elements.extend(bodies.iter().flatten().flat_map(|body| &body.elements));
        match bodies.map(|body| body.filter(|body| body.plain().is_none())) {
            [None, Some(new)] => {
                batch.add_chain(&Chain { name: id.to_string(), hook: None });
                chains_to_write.push((id, &new.lines, false));
            }
            [Some(old), Some(new)] if old.lines != new.lines => chains_to_write.push((id, &new.lines, true)),
            [Some(_), None] => removed_chains.push(id.to_string()),
            _ => {}
        }
    }

    let mut removed_sets = Vec::new();
    for difference in old_program.affinity_sets.diff(&new_program.affinity_sets) {
        match difference {
            DiffItem::Add(name, _) => batch.add_dynamic_set(name),
            DiffItem::Update { .. } => {}
            DiffItem::Remove(name, _) => removed_sets.push(name),
        }
    }

    let old_entries = entries(old_program, &changed_elements);
    let new_entries = entries(new_program, &changed_elements);
    for map in MAPS {
        batch.delete_elements(map, &only_in(&old_entries, &new_entries, map).map(|(key, _)| key).collect::<Vec<_>>());
    }

    for (id, lines, exists) in chains_to_write {
        let name = id.to_string();
        if exists {
            batch.flush_chain(&name);
        }
        for line in lines {
            write(batch, &name, id.protocol(), line);
        }
    }

    for map in MAPS {
        batch.add_elements(map, &only_in(&new_entries, &old_entries, map).collect::<Vec<_>>());
    }

    for name in &removed_chains {
        batch.flush_chain(name);
    }
    for name in &removed_chains {
        batch.delete_chain(name);
    }
    for name in removed_sets {
        batch.delete_map(name);
    }
}

/// The keys whose values differ, with the old and new value.
fn differences<'a, K: Ord, V: PartialEq>(
    old_map: &'a OrdMap<K, V>,
    new_map: &'a OrdMap<K, V>,
) -> impl Iterator<Item = (&'a K, [Option<&'a V>; 2])> {
    old_map.diff(new_map).map(|difference| match difference {
        DiffItem::Add(key, after) => (key, [None, Some(after)]),
        DiffItem::Update { old: (_, before), new: (key, after) } => (key, [Some(before), Some(after)]),
        DiffItem::Remove(key, before) => (key, [Some(before), None]),
    })
}

/// The map entries for these elements of a program.
fn entries(program: &Program, elements: &BTreeSet<&Element>) -> Entries {
    let mut entries = Entries::new();
    for &element in elements {
        let Some(id) = program.claims.get(element).and_then(|ids| ids.first()) else { continue };
        let plain = program.chains.get(id).and_then(|body| body.plain());
        let chain = plain.map_or_else(|| id.to_string(), |endpoints| layout::one_of(endpoints.len()));
        entries.insert(element.clone(), Data::Verdict(Verdict::Goto(chain)));
        entries.extend(
            number_endpoints(plain.unwrap_or_default())
                .map(|(index, endpoint)| ((ENDPOINTS, [element.1.clone(), index].concat()), endpoint)),
        );
    }
    entries
}

fn only_in(entries: &Entries, others: &Entries, map: &str) -> impl Iterator<Item = (Vec<u8>, Data)> {
    let differing = entries.iter().filter(move |(element, data)| element.0 == map && others.get(element) != Some(data));
    differing.map(|((_, key), data)| (key.clone(), data.clone()))
}

/// number from 0 : address . port
fn number_endpoints(endpoints: &[Endpoint]) -> impl Iterator<Item = (Vec<u8>, Data)> {
    let value =
        |endpoint: &Endpoint| Data::Value([&octets(endpoint.ip)[..], &endpoint.port.to_be_bytes(), &[0, 0]].concat());
    (0u32..).map(|index| index.to_ne_bytes().to_vec()).zip(endpoints.iter().map(value))
}

fn write(batch: &mut Batch, chain: &str, protocol: Option<Protocol>, line: &ChainRule) {
    // It always matches, but `nft -f` rejects a rule that translates a port without it.
    let match_protocol =
        |protocol: Protocol| [Expr::Load(Load::Protocol, REG_1), Expr::Equal(REG_1, vec![protocol.number()])];
    let is_protocol: Vec<_> = protocol.into_iter().flat_map(match_protocol).collect();

    match line {
        ChainRule::Balance { endpoints, sticky } => {
            let active_affinity = sticky.iter().filter(|affinity| affinity.seconds > 0);
            let mut rules: Vec<_> = active_affinity.flat_map(|affinity| sticky_rules(endpoints, affinity)).collect();
            match endpoints.len() {
                ..=ENDPOINTS_WITHOUT_MAP => rules.extend(balance_rules(batch.family(), endpoints, sticky.is_some())),
                _ => rules.push(balance_by_map(batch, endpoints, sticky.is_some())),
            }
            for rule in &rules {
                batch.add_rule(chain, &[&is_protocol[..], rule].concat());
            }
        }
        ChainRule::Translate(endpoints) => {
            for (endpoint, remaining) in endpoints.iter().zip((1..=endpoints.len() as u32).rev()) {
                let mut rule = if remaining > 1 { one_in(remaining) } else { Vec::new() };
                rule.extend([Expr::Put(REG_1, octets(endpoint.ip)), Expr::DestinationAddressNat { address: REG_1 }]);
                batch.add_rule(chain, &rule);
            }
        }
        ChainRule::From(range, target) => {
            let mut rule = Expr::within(Load::Source, *range, true);
            rule.push(Expr::Verdict(Verdict::Goto(target.to_string())));
            batch.add_rule(chain, &rule);
        }
        ChainRule::FromNode(target) => {
            let local = u32::from(libc::RTN_LOCAL).to_ne_bytes().to_vec();
            let mut rule = vec![Expr::Load(Load::SourceKind, REG_1), Expr::Equal(REG_1, local)];
            rule.extend(Expr::add_to_mark(layout::MARK));
            rule.push(Expr::Verdict(Verdict::Goto(target.to_string())));
            batch.add_rule(chain, &rule);
        }
        ChainRule::Mark => batch.add_rule(chain, &Expr::add_to_mark(layout::MARK)),
        ChainRule::Host(address, endpoint) => {
            let mut rule = address.map(|address| Expr::address_is(Load::Destination, address)).unwrap_or_default();
            rule.extend(is_protocol.into_iter().chain(send_to(*endpoint)));
            batch.add_rule(chain, &rule);
        }
        ChainRule::Drop => batch.add_rule(chain, &[Expr::Verdict(Verdict::Drop)]),
        ChainRule::Reject => batch.add_rule(chain, &[Expr::Verdict(Verdict::Goto(REJECT_CHAIN.to_owned()))]),
    }
}

pub(crate) fn send_to(endpoint: Endpoint) -> [Expr; 3] {
    let port = Family::of(endpoint.ip).register_after(REG_1);
    [
        Expr::Put(REG_1, octets(endpoint.ip)),
        Expr::Put(port, endpoint.port.to_be_bytes().to_vec()),
        Expr::DestinationNat { address: REG_1, port },
    ]
}

/// A known client goes to its endpoint, and a new or expired one to a random endpoint. If a set is full, the next rule
/// applies.
fn sticky_rules(endpoints: &[Endpoint], affinity: &Affinity) -> Vec<Vec<Expr>> {
    let known_clients =
        endpoints.iter().map(|endpoint| (endpoint, vec![Expr::InSet(affinity.clients(endpoint), REG_1)]));
    let random_choice = |index| one_in(endpoints.len() as u32 - index);
    let rules = known_clients.chain(endpoints.iter().zip((0..).map(random_choice))).map(|(endpoint, condition)| {
        let mut rule = vec![Expr::Load(Load::Source, REG_1)];
        rule.extend(condition);
        rule.push(Expr::Load(Load::Source, REG_1));
        rule.push(Expr::Remember { set: affinity.clients(endpoint), from: REG_1, seconds: affinity.seconds });
        rule.extend(send_to(*endpoint));
        rule
    });
    rules.collect()
}

/// Matches one in `modulus` connections.
fn one_in(modulus: u32) -> Vec<Expr> {
    vec![Expr::Random { register: REG_1, modulus }, Expr::Equal(REG_1, vec![0; 4])]
}

/// A rule for each endpoint. `is_sticky` chooses by the client's address instead of at random.
fn balance_rules(family: Family, endpoints: &[Endpoint], is_sticky: bool) -> impl Iterator<Item = Vec<Expr>> {
    let modulus = endpoints.len() as u32;
    let hash = family.register_after(REG_1);
    (0..).zip(endpoints).map(move |(index, endpoint): (u32, _)| {
        let condition = match (modulus - index, is_sticky) {
            (1, _) => Vec::new(),
            (remaining, false) => one_in(remaining),
            (_, true) => vec![
                Expr::Load(Load::Source, REG_1),
                Expr::Hash { from: REG_1, to: hash, modulus },
                Expr::Equal(hash, index.to_ne_bytes().to_vec()),
            ],
        };
        [condition, send_to(*endpoint).into()].concat()
    })
}

fn balance_by_map(batch: &mut Batch, endpoints: &[Endpoint], is_sticky: bool) -> Vec<Expr> {
    const TYPE_INTEGER: u32 = 4;
    let elements: Vec<_> = number_endpoints(endpoints).collect();
    let modulus = elements.len() as u32;
    let set = batch.add_anonymous(
        (TYPE_INTEGER, 4),
        layout::concat_types(&[batch.family().address(), layout::PORT]),
        &elements,
    );

    let mut rule = if is_sticky {
        vec![Expr::Load(Load::Source, REG[1]), Expr::Hash { from: REG[1], to: REG[0], modulus }]
    } else {
        vec![Expr::Random { register: REG[0], modulus }]
    };
    rule.extend([
        Expr::LookupAnonymous { set, from: REG[0], to: REG[0] },
        Expr::DestinationNat { address: REG[0], port: batch.family().register_after(REG[0]) },
    ]);
    rule
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::{EndpointSet, PortKey, ServicePort, ServiceState};
    use std::net::IpAddr;

    fn state(count: u8, changed: Option<u8>) -> ServiceState {
        let mut state = ServiceState::default();
        for n in 0..count {
            let key = PortKey { namespace: "d".into(), service: format!("s{n}"), protocol: Protocol::Tcp, port: 80 };
            let last = if changed == Some(n) { 9 } else { 2 };
            let endpoints = vec![Endpoint { ip: IpAddr::from([10, 42, n, last]), port: 8080 }];
            let inside = EndpointSet { endpoints, has_remote_endpoints: false };
            state.insert(
                key,
                ServicePort { cluster_ips: vec![IpAddr::from([10, 43, 0, n])], inside, ..ServicePort::default() },
            );
        }

        state
    }

    #[test]
    fn batch_size_is_proportional_to_change() {
        let program = |state: &ServiceState| Program::default().next(state, [], &["10.42.0.0/16".parse().unwrap()]);
        let cost = |from: &Program, to: &Program| {
            let mut batch = Batch::new(Family::Ipv4, "t");
            change(&mut batch, from, to);
            batch.len()
        };

        let all = program(&state(200, None));
        let one_changed = program(&state(200, Some(7)));
        let one_less = program(&state(199, None));
        assert_eq!(cost(&all, &all), 0);
        assert_eq!(cost(&all, &one_changed), 2, "delete one endpoint, add the other");
        assert_eq!(cost(&all, &one_less), 2, "delete the address and its endpoint");
        assert_eq!(cost(&one_less, &all), 2);
    }
}
