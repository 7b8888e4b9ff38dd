//! The Node annotation in which a node reports its working WireGuard tunnels. Servers pass it on to every other node.

use std::collections::BTreeMap;
use std::fmt;

/// The annotation's name. Its value has the form `a1=lan,a2=nat`.
pub const TUNNELS: &str = "skiff.dev/tunnels";
/// A longer report is ignored. This has room for 100 nodes with the longest host names.
pub const BYTES_MAX: usize = 7000;

/// Where a tunnel ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Endpoint {
    /// At the peer's own address.
    Lan,
    /// At a translated address.
    Nat,
}

/// The peers that respond through their own tunnel, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TunnelReport(pub BTreeMap<String, Endpoint>);

impl TunnelReport {
    /// Parses a Node's annotation, if it has one. An entry of an unknown form is skipped.
    pub fn of(annotations: Option<&BTreeMap<String, String>>) -> Option<TunnelReport> {
        let entry = |text: &str| match text.split_once('=')? {
            (name, "lan") => Some((name.to_owned(), Endpoint::Lan)),
            (name, "nat") => Some((name.to_owned(), Endpoint::Nat)),
            _ => None,
        };
        let text = annotations?.get(TUNNELS).filter(|text| text.len() <= BYTES_MAX)?;
        Some(TunnelReport(text.split(',').filter_map(entry).collect()))
    }

    /// Whether the tunnel to `peer` works and ends at the peer's own address.
    pub fn is_on_lan(&self, peer: &str) -> bool {
        self.0.get(peer) == Some(&Endpoint::Lan)
    }
}

impl fmt::Display for TunnelReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (name, endpoint)) in self.0.iter().enumerate() {
            let separator = if index == 0 { "" } else { "," };
            write!(f, "{separator}{name}={}", if *endpoint == Endpoint::Lan { "lan" } else { "nat" })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_entries_that_it_knows() {
        let parse = |text: &str| TunnelReport::of(Some(&[(TUNNELS.into(), text.into())].into()));

        for (text, expected) in [("", ""), ("b=nat,a=lan", "a=lan,b=nat"), ("a,b=other,,c=lan", "c=lan")] {
            assert_eq!(parse(text).unwrap().to_string(), expected);
        }
        assert_eq!(parse(&"a=lan,".repeat(BYTES_MAX)), None);
        assert_eq!(TunnelReport::of(None), None);
    }
}
