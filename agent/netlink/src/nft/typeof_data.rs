//! The `typeof` declaration of a map, which `nft` stores in the set's user data and the kernel ignores.
//!
//! A key with a `numgen` result has no type name, so without this `nft list ruleset` prints a map that `nft -f`
//! rejects. The numbers are those that nft 1.0.6 writes.

use crate::nft::family::Family;

const EXPR_PAYLOAD: u32 = 7;
const EXPR_META: u32 = 9;
const EXPR_CONCAT: u32 = 13;
const EXPR_NUMGEN: u32 = 23;

/// `typeof ip daddr . meta l4proto . th dport . numgen random mod 1 : ip daddr . th dport`, or the same for `ip6`.
pub fn random_endpoint(family: Family) -> Vec<u8> {
    let address = expression(EXPR_PAYLOAD, &numbers(if family == Family::Ipv4 { &[12, 12] } else { &[13, 9] }));
    let protocol = expression(EXPR_META, &numbers(&[16]));
    let port = expression(EXPR_PAYLOAD, &numbers(&[11, 2]));
    let random = expression(EXPR_NUMGEN, &numbers(&[1, 1, 0]));
    let concat = |parts: &[&[u8]]| expression(EXPR_CONCAT, &list(parts));
    [attribute(3, &concat(&[&address, &protocol, &port, &random])), attribute(4, &concat(&[&address, &port]))].concat()
}

fn attribute(kind: u8, value: &[u8]) -> Vec<u8> {
    [&[kind, value.len() as u8], value].concat()
}

/// Attributes whose types count from 0.
fn list(values: &[&[u8]]) -> Vec<u8> {
    (0..).zip(values).flat_map(|(kind, value)| attribute(kind, value)).collect()
}

fn numbers(values: &[u32]) -> Vec<u8> {
    (0..).zip(values).flat_map(|(kind, value)| attribute(kind, &value.to_ne_bytes())).collect()
}

fn expression(kind: u32, data: &[u8]) -> Vec<u8> {
    list(&[&kind.to_ne_bytes(), data])
}
