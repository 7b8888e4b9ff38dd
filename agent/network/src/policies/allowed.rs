//! What may pass to or from a pod that is isolated: lines, of which a connection must match one.
//!
//! Policies add up, and many say the same. What they allow together is brought into its shortest form, which is what each first packet of a connection pays for: a line for
//! all address blocks with the same ports, and one for each group of pods and protocol.

use std::collections::{BTreeMap, BTreeSet};

use sha2::{Digest as _, Sha256};
use skiff_netlink::Cidr;

use crate::config::Protocol;
use crate::policies::intervals::{Interval, merged, number, of_family, without};

/// Connections with these peers, to these ports.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Line {
    pub peers: Peers,
    pub ports: Ports,
}

/// Who is at the other end.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Peers {
    Anybody,
    /// The pods of a group, by its name.
    Group(String),
    /// Addresses, as numbers.
    Blocks(Vec<Interval>),
}

/// Where connections go.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ports {
    /// And what has no ports.
    Every,
    Numbers(Protocol, Vec<Interval>),
    /// The port that the destination calls by a name: the group of all who have one, each with its number.
    Named(Protocol, String),
}

/// What is allowed, in its shortest form. The default is nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Allowed {
    /// Equal for what is equal, and for nothing else.
    pub name: String,
    pub lines: Vec<Line>,
}

impl Default for Allowed {
    fn default() -> Self {
        Allowed::new(Vec::new())
    }
}

impl Peers {
    /// The addresses of a block, but for some.
    pub fn block(block: Cidr, except: &[Cidr]) -> Peers {
        let interval = |cidr: &Cidr| (number(cidr.base()), number(cidr.last()));
        let left = without(interval(&block), except.iter().map(interval).collect());
        Peers::Blocks(left.into_iter().flat_map(|part| of_family(part, block.base().is_ipv4())).collect())
    }

    /// The same peers with all blocks in one value, so that they do not multiply with ports.
    pub fn joined(all: impl IntoIterator<Item = Peers>) -> Vec<Peers> {
        let (mut blocks, mut others) = (Vec::new(), Vec::new());
        for peers in all {
            match peers {
                Peers::Blocks(intervals) => blocks.extend(intervals),
                peers => others.push(peers),
            }
        }
        others.extend((!blocks.is_empty()).then(|| Peers::Blocks(merged(blocks))));
        others
    }
}

impl Ports {
    /// From one port to another.
    pub fn numbers(protocol: Protocol, first: u16, last: u16) -> Ports {
        Ports::Numbers(protocol, vec![(first.into(), last.into())])
    }
}

impl Allowed {
    /// What these lines allow together; None where that is everything.
    pub fn together(lines: impl IntoIterator<Item = Line>) -> Option<Allowed> {
        let (mut blocks, mut others) = (BTreeMap::<Ports, Vec<Interval>>::new(), BTreeMap::<Peers, Vec<Ports>>::new());
        for Line { peers, ports } in lines {
            match peers {
                Peers::Blocks(intervals) => blocks.entry(ports).or_default().extend(intervals),
                peers => others.entry(peers).or_default().push(ports),
            }
        }
        let others = others.into_iter().flat_map(|(peers, ports)| {
            joined(ports).into_iter().map(move |ports| Line { peers: peers.clone(), ports })
        });
        let blocks = blocks.into_iter().map(|(ports, all)| (ports, merged(all))).filter(|(_, all)| !all.is_empty());
        let whole = [(0, u128::MAX)];
        let blocks = blocks
            .map(|(ports, all)| Line { peers: if all == whole { Peers::Anybody } else { Peers::Blocks(all) }, ports });
        let lines: BTreeSet<Line> = others.chain(blocks).collect();
        let everything = Line { peers: Peers::Anybody, ports: Ports::Every };
        (!lines.contains(&everything)).then(|| Allowed::new(lines.into_iter().collect()))
    }

    fn new(lines: Vec<Line>) -> Allowed {
        // Whoever may write a policy must not find one that is called like another's: a hash of few bits will not do.
        let digest = Sha256::digest(format!("{lines:?}"));
        Allowed { name: hex::encode(&digest[..16]), lines }
    }

    /// The number of address and port intervals in its lines.
    pub fn elements(&self) -> usize {
        let of = |line: &Line| {
            let blocks = if let Peers::Blocks(all) = &line.peers { all.len() } else { 0 };
            blocks + if let Ports::Numbers(_, all) = &line.ports { all.len() } else { 0 }
        };
        self.lines.iter().map(of).sum()
    }

    /// The groups that it names, and whether their ports matter.
    pub fn groups(&self) -> impl Iterator<Item = (&String, bool)> {
        self.lines.iter().flat_map(|line| {
            let pods = if let Peers::Group(name) = &line.peers { Some((name, false)) } else { None };
            let ports = if let Ports::Named(_, name) = &line.ports { Some((name, true)) } else { None };
            pods.into_iter().chain(ports)
        })
    }
}

/// The same ports in as few values as can be.
pub fn joined(all: Vec<Ports>) -> Vec<Ports> {
    let (mut numbers, mut named) = (BTreeMap::<Protocol, Vec<Interval>>::new(), BTreeSet::new());
    for ports in all {
        match ports {
            Ports::Every => return vec![Ports::Every],
            Ports::Numbers(protocol, intervals) => numbers.entry(protocol).or_default().extend(intervals),
            Ports::Named(..) => drop(named.insert(ports)),
        }
    }
    numbers.into_iter().map(|(protocol, all)| Ports::Numbers(protocol, merged(all))).chain(named).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TCP: Protocol = Protocol::Tcp;

    fn block(text: &str, except: &[&str]) -> Peers {
        let except: Vec<Cidr> = except.iter().map(|text| text.parse().unwrap()).collect();
        Peers::block(text.parse().unwrap(), &except)
    }

    fn group(name: &str) -> Peers {
        Peers::Group(name.into())
    }

    fn together(lines: &[(Peers, Ports)]) -> Option<Vec<(Peers, Ports)>> {
        let lines = lines.iter().cloned().map(|(peers, ports)| Line { peers, ports });
        Allowed::together(lines).map(|all| all.lines.into_iter().map(|line| (line.peers, line.ports)).collect())
    }

    #[test]
    fn what_is_allowed_twice_is_one_line() {
        let (http, https) = (Ports::numbers(TCP, 80, 80), Ports::numbers(TCP, 443, 443));
        let check = |lines: &[(Peers, Ports)], expect: Option<&[(Peers, Ports)]>| {
            assert_eq!(together(lines).as_deref(), expect, "{lines:?}");
        };
        check(&[], Some(&[]));
        check(&[(Peers::Anybody, Ports::Every), (group("a"), http.clone())], None);
        let all = ["0.0.0.0/1", "128.0.0.0/1", "::/0"].map(|text| (block(text, &[]), Ports::Every));
        check(&all, None);
        // All of one family is not everybody.
        check(&all[..2], Some(&[(block("0.0.0.0/0", &[]), Ports::Every)]));
        check(&all[2..], Some(&all[2..]));
        let both = Ports::Numbers(TCP, vec![(80, 80), (443, 443)]);
        check(&[(group("a"), https.clone()), (group("a"), http.clone())], Some(&[(group("a"), both)]));
        check(&[(group("a"), http.clone()), (group("a"), Ports::Every)], Some(&[(group("a"), Ports::Every)]));
        let (high, low) = (block("10.1.0.0/16", &[]), block("10.0.0.0/16", &[]));
        check(&[(high, http.clone()), (low, http.clone())], Some(&[(block("10.0.0.0/15", &[]), http.clone())]));
        // Nothing is left of it.
        check(&[(block("10.0.0.0/8", &["10.0.0.0/9", "10.128.0.0/9"]), http)], Some(&[]));
    }

    #[test]
    fn only_what_is_equal_has_one_name() {
        let name = |peers: Peers| Allowed::together([Line { peers, ports: Ports::Every }]).unwrap().name;
        assert_eq!(name(group("a")), name(group("a")));
        assert_ne!(name(group("a")), name(group("b")));
        assert_ne!(name(group("a")), Allowed::default().name);
    }
}
