//! Decodes the expressions and sets of other programs' rules, as the kernel lists them.

use crate::nft::data::{DATA_VALUE, Verdict};
use crate::wire;

/// An expression of a listed rule. Comparisons apply to the value that was loaded last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ListedExpr {
    Payload {
        register: u32,
        header: u32,
        offset: u32,
        length: u32,
    },
    Meta {
        register: u32,
        key: u32,
    },
    Conntrack {
        register: u32,
        key: u32,
        is_reply: bool,
    },
    DestinationKind {
        register: u32,
    },
    Bits {
        mask: Vec<u8>,
        flip: Vec<u8>,
    },
    /// Any comparison, as an inclusive range.
    Between {
        first: Vec<u8>,
        last: Vec<u8>,
        is_inverted: bool,
    },
    Lookup {
        set: String,
        is_inverted: bool,
    },
    Verdicts {
        set: String,
    },
    /// An xtables match, with its C structure.
    Match {
        name: String,
        revision: u32,
        info: Vec<u8>,
    },
    Verdict(Verdict),
    Reject,
    /// It neither matches nor decides, like a counter.
    Statement,
    Other(String),
}

#[derive(Debug, Clone, Default)]
pub struct ListedSet {
    pub key_length: usize,
    /// An element then stands for the keys before the next one.
    pub has_intervals: bool,
    /// Rules add its elements.
    pub is_dynamic: bool,
    /// Sorted by key, with the end of an interval before the start of the next.
    pub elements: Vec<ListedElement>,
}

#[derive(Debug, Clone)]
pub struct ListedElement {
    pub key: Vec<u8>,
    pub is_end: bool,
    pub verdict: Option<Verdict>,
}

impl ListedElement {
    /// `None` for a map's default, which has no key.
    pub(super) fn parse(attributes: &[u8]) -> Option<ListedElement> {
        let is_end = number(attributes, 3).is_some_and(|flags| flags & 1 != 0);
        Some(ListedElement { key: value(attributes, 1)?, is_end, verdict: verdict(attributes, 2) })
    }
}

impl ListedExpr {
    pub(super) fn parse(attributes: &[u8]) -> ListedExpr {
        let name = wire::find(attributes, 1).map(wire::text).unwrap_or_default();
        known(&name, wire::find(attributes, 2).unwrap_or_default()).unwrap_or(ListedExpr::Other(name))
    }
}

fn known(name: &str, data: &[u8]) -> Option<ListedExpr> {
    let field = |kind| number(data, kind);
    let text = |kind| wire::find(data, kind).map(wire::text);

    Some(match name {
        // Without a destination register, they set the value.
        "payload" | "meta" | "ct" if field(1).is_none() => ListedExpr::Statement,
        "payload" => {
            ListedExpr::Payload { register: field(1)?, header: field(2)?, offset: field(3)?, length: field(4)? }
        }
        "meta" => ListedExpr::Meta { register: field(1)?, key: field(2)? },
        "ct" => ListedExpr::Conntrack {
            register: field(1)?,
            key: field(2)?,
            is_reply: matches!(wire::find(data, 3), Some([1])),
        },
        "fib" if field(2)? == 3 && field(3)? & 2 != 0 => ListedExpr::DestinationKind { register: field(1)? },
        "bitwise" => ListedExpr::Bits { mask: value(data, 4)?, flip: value(data, 5)? },
        "cmp" => comparison(field(2)? as libc::c_int, value(data, 3)?),
        "range" => ListedExpr::Between { first: value(data, 3)?, last: value(data, 4)?, is_inverted: field(2)? != 0 },
        "lookup" if field(3).is_none() => ListedExpr::Lookup { set: text(1)?, is_inverted: field(5) == Some(1) },
        "lookup" if field(3)? == 0 => ListedExpr::Verdicts { set: text(1)? },
        "match" => ListedExpr::Match { name: text(1)?, revision: field(2)?, info: wire::find(data, 3)?.to_vec() },
        "immediate" => verdict(data, 2).map_or(ListedExpr::Statement, ListedExpr::Verdict),
        "reject" => ListedExpr::Reject,
        "target" if text(1)? == "REJECT" => ListedExpr::Reject,
        // A named counter.
        "objref" if field(1)? == 1 => ListedExpr::Statement,
        "counter" | "log" | "target" => ListedExpr::Statement,
        _ => return None,
    })
}

fn comparison(operator: libc::c_int, value: Vec<u8>) -> ListedExpr {
    let is_inverted = matches!(operator, libc::NFT_CMP_NEQ | libc::NFT_CMP_LT | libc::NFT_CMP_GT);
    match operator {
        libc::NFT_CMP_GTE | libc::NFT_CMP_LT => {
            ListedExpr::Between { last: vec![0xff; value.len()], first: value, is_inverted }
        }
        libc::NFT_CMP_LTE | libc::NFT_CMP_GT => {
            ListedExpr::Between { first: vec![0; value.len()], last: value, is_inverted }
        }
        _ => ListedExpr::Between { first: value.clone(), last: value, is_inverted },
    }
}

pub(super) fn number(attributes: &[u8], kind: u16) -> Option<u32> {
    Some(u32::from_be_bytes(wire::find(attributes, kind)?.try_into().ok()?))
}

fn value(attributes: &[u8], kind: u16) -> Option<Vec<u8>> {
    Some(wire::find(wire::find(attributes, kind)?, DATA_VALUE)?.to_vec())
}

fn verdict(attributes: &[u8], kind: u16) -> Option<Verdict> {
    let verdict = wire::find(wire::find(attributes, kind)?, 2)?;
    let chain = wire::find(verdict, 2).map(wire::text);

    match number(verdict, 1)? as libc::c_int {
        libc::NF_DROP => Some(Verdict::Drop),
        libc::NF_ACCEPT => Some(Verdict::Accept),
        libc::NFT_RETURN => Some(Verdict::Return),
        libc::NFT_JUMP => chain.map(Verdict::Jump),
        libc::NFT_GOTO => chain.map(Verdict::Goto),
        _ => None,
    }
}
