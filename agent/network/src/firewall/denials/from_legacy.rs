//! Parses the output of `iptables -S` (iptables(8), iptables-extensions(8)). Pure.

use super::rule::{Action, Chains, Condition, Field, POD_DEVICE, PROTOCOLS, Rule};
use crate::firewall::placement::COMMENTS;
use crate::values::{Values, number};
use skiff_netlink::nft::Family;
use skiff_netlink::{Cidr, octets};

/// The modules whose options are evaluated one by one.
const KNOWN_MODULES: [&str; 10] =
    ["tcp", "udp", "sctp", "multiport", "comment", "conntrack", "state", "addrtype", "pkttype", "iprange"];

pub fn parse(listing: &str) -> Chains {
    let mut chains = Chains::new();
    for line in listing.lines().filter(|line| !COMMENTS.iter().any(|comment| line.contains(comment))) {
        // Quoted text, such as a comment, may look like options.
        let unescaped = line.replace("\\\\", "").replace("\\\"", "");
        let unquoted = unescaped.split('"').step_by(2).collect::<Vec<_>>().join("text");

        if let ["-A", chain, options @ ..] = &unquoted.split_whitespace().collect::<Vec<_>>()[..] {
            chains.entry((*chain).to_owned()).or_default().extend(rule(options));
        }
    }
    chains
}

/// `None` if it has no target. A target such as `LOG` becomes a jump to a chain without rules.
fn rule(mut words: &[&str]) -> Option<Rule> {
    let mut conditions = Vec::new();
    let action = loop {
        let is_inverted = *words.first()? == "!";
        let (option, rest) = words[usize::from(is_inverted)..].split_first()?;
        let count = match *option {
            "--comment" => 1,
            _ => rest.iter().take_while(|word| !word.starts_with(['-', '!'])).count(),
        };
        let (arguments, rest) = rest.split_at_checked(count)?;
        words = rest;

        match (*option, arguments) {
            ("-j", ["ACCEPT"]) => break Action::Accept,
            ("-j", ["DROP"]) => break Action::Drop,
            ("-j", ["REJECT"]) => break Action::Reject,
            ("-j", ["RETURN"]) => break Action::Return,
            ("-j", [chain]) => break Action::Jump((*chain).into()),
            ("-g", [chain]) => break Action::Goto((*chain).into()),
            ("-m", [module]) if KNOWN_MODULES.contains(module) => {}
            ("-m", [module]) => conditions.push(Condition::unknown(module)),
            _ => {
                conditions.push(condition(option, arguments, is_inverted).unwrap_or_else(|| Condition::unknown(option)))
            }
        }
    };
    Some(Rule { conditions, action })
}

fn condition(option: &str, arguments: &[&str], is_inverted: bool) -> Option<Condition> {
    let within = |field, values: Values| Condition::In(field, values.inverted_if(is_inverted));
    let lists = |list: &str, item: &str| list.split(',').any(|listed| listed == item);
    let constant = |result: bool| Condition::Constant(result != is_inverted);

    Some(match (option, arguments) {
        ("-s" | "--src-range", [range]) => within(Field::Source, addresses(range)?),
        ("-d" | "--dst-range", [range]) => within(Field::Destination, addresses(range)?),
        ("--sport" | "--sports", [list]) => within(Field::SourcePort, ports(list)?),
        ("--dport" | "--dports" | "--ports" | "--ctorigdstport", [list]) => within(Field::Port, ports(list)?),
        ("-p", [name]) => {
            let named = PROTOCOLS.iter().find(|protocol| protocol.as_str() == *name);
            let protocol = named.map(|protocol| u128::from(protocol.number())).or_else(|| name.parse().ok());
            within(Field::Protocol, Values::new(1, protocol.map(|protocol| (protocol, protocol))))
        }
        ("-i", [name]) => Condition::Device { prefixes: vec![device_prefix(name)], is_inverted },
        ("-o", [name]) => constant(POD_DEVICE.starts_with(&device_prefix(name))),
        ("--ctstate" | "--state", [states]) => constant(lists(states, "NEW")),
        ("--ctdir", [direction]) => constant(*direction == "ORIGINAL"),
        ("--dst-type", [kinds]) => constant(lists(kinds, "LOCAL")),
        ("--src-type", [kinds]) => constant(lists(kinds, "UNICAST")),
        ("--pkt-type", [kind]) => constant(*kind == "unicast"),
        ("--tcp-flags", [mask, set]) => constant(*set == if lists(mask, "SYN") { "SYN" } else { "NONE" }),
        ("--comment", _) => constant(true),
        _ => return None,
    })
}

fn device_prefix(name: &str) -> Vec<u8> {
    name.strip_suffix('+').map_or_else(|| format!("{name}\0"), str::to_owned).into_bytes()
}

fn addresses(text: &str) -> Option<Values> {
    let Some((first, last)) = text.split_once('-') else {
        let range = Cidr::lenient(text)?;
        return Some(Values::addresses(Family::of(range.base()), [range]));
    };

    let first = octets(first.parse().ok()?);
    let last = octets(last.parse().ok()?);
    Some(Values::new(first.len(), [(number(&first), number(&last))]))
}

fn ports(list: &str) -> Option<Values> {
    let mut intervals = Vec::new();
    for range in list.split(',') {
        let (first, last) = range.split_once(':').unwrap_or((range, range));
        intervals.push((first.parse::<u16>().ok()?.into(), last.parse::<u16>().ok()?.into()));
    }
    Some(Values::new(2, intervals))
}
