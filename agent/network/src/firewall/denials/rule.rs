//! A host firewall's rules, as they apply to the first packet of a connection in one IP family.

use crate::config::Protocol;
use crate::values::Values;
use std::collections::BTreeMap;

pub const PROTOCOLS: [Protocol; 3] = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp];
/// Stands for the output device, which is a pod's.
pub const POD_DEVICE: &[u8; 16] = b"sk000000000000\0\0";
/// The packet's TCP flags.
pub const SYN: u8 = 0x02;
/// The packet's conntrack state, as a bit.
pub const STATE_NEW: u32 = 1 << 3;

/// The rules of one table, by chain.
pub type Chains = BTreeMap<String, Vec<Rule>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Field {
    Source,
    Destination,
    Protocol,
    SourcePort,
    Port,
}

impl Field {
    /// Whether a denial by this field is aimed at something, unlike a default.
    pub fn is_selective(self) -> bool {
        matches!(self, Field::Source | Field::Port)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    /// The result is the same for all such packets.
    Constant(bool),
    In(Field, Values),
    /// The input device's name starts with one of these. A full name ends with NUL.
    Device {
        prefixes: Vec<Vec<u8>>,
        is_inverted: bool,
    },
    /// Skiff cannot evaluate it. `is_selective`: it picks out sources or ports.
    Unknown {
        name: String,
        is_selective: bool,
    },
}

impl Condition {
    pub fn unknown(name: &str) -> Condition {
        Condition::Unknown { name: name.into(), is_selective: ["set", "recent", "mac", "geoip"].contains(&name) }
    }

    pub fn values(&self, wanted: Field) -> Option<&Values> {
        match self {
            Condition::In(field, values) if *field == wanted => Some(values),
            _ => None,
        }
    }

    /// False only if it excludes this value of the field.
    pub fn allows(&self, field: Field, value: impl Into<u128>) -> bool {
        self.values(field).is_none_or(|values| values.contains(value.into()))
    }

    fn constant(&self) -> Option<bool> {
        match self {
            Condition::Constant(result) => Some(*result),
            _ if !PROTOCOLS.iter().any(|protocol| self.allows(Field::Protocol, protocol.number())) => Some(false),
            Condition::In(_, values) if values.is_empty() => Some(false),
            Condition::In(_, values) if values.clone().inverted_if(true).is_empty() => Some(true),
            Condition::Device { prefixes, is_inverted } if prefixes.iter().all(|name| name == b"lo\0") => {
                Some(*is_inverted)
            }
            Condition::Device { prefixes, is_inverted } if prefixes.iter().any(Vec::is_empty) => Some(!is_inverted),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    Accept,
    Drop,
    Reject,
    Return,
    Jump(String),
    Goto(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    pub conditions: Vec<Condition>,
    pub action: Action,
}

impl Rule {
    /// The conditions that depend on the packet. `None` if the rule matches no connection from another machine.
    pub fn open_conditions(&self) -> Option<Vec<Condition>> {
        let mut open = Vec::new();
        for condition in &self.conditions {
            match condition.constant() {
                Some(false) => return None,
                Some(true) => {}
                None => open.push(condition.clone()),
            }
        }
        Some(open)
    }
}
