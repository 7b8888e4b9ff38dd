//! Reads the rules of an nftables table, including those of iptables-nft, ufw and firewalld.

use super::operand::{Devices, Operand};
use super::rule::{Action, Chains, Condition, Rule};
use super::xtables;
use crate::firewall::placement::COMMENTS;
use crate::intervals::Interval;
use crate::values::{Values, largest, number};
use skiff_netlink::Result;
use skiff_netlink::nft::{Family, ListedExpr, ListedSet, Nft, REG_1, Table, Verdict};
use std::collections::BTreeMap;

pub struct Reader<'a> {
    pub nft: &'a mut Nft,
    pub table: &'a Table,
    pub family: Family,
    pub devices: &'a Devices,
}

impl Reader<'_> {
    /// Reads a chain and those that it leads to.
    pub fn chains(&mut self, start: &str) -> Result<Chains> {
        let mut chains = Chains::new();
        let mut pending = vec![start.to_owned()];
        while let Some(name) = pending.pop() {
            if chains.contains_key(&name) {
                continue;
            }

            let mut rules = Vec::new();
            for listed in self.nft.rules(self.table, &name)? {
                if !COMMENTS.iter().any(|comment| listed.has_comment(comment)) {
                    rules.extend(self.decode(listed.expressions())?);
                }
            }

            for rule in &rules {
                if let Action::Jump(target) | Action::Goto(target) = &rule.action {
                    pending.push(target.clone());
                }
            }
            chains.insert(name, rules);
        }
        Ok(chains)
    }

    /// One rule for each verdict: a verdict map has several, and a rule that only logs has none.
    fn decode(&mut self, expressions: Vec<ListedExpr>) -> Result<Vec<Rule>> {
        let mut conditions = Vec::new();
        let mut operand = Operand::unknown("register");

        for expression in expressions {
            match expression {
                ListedExpr::Payload { register, header, offset, length } => {
                    load(&mut operand, register, Operand::payload(self.family, header, offset, length as usize));
                }
                ListedExpr::Meta { register, key } => load(&mut operand, register, Operand::meta(self.family, key)),
                ListedExpr::Conntrack { register, key, is_reply } => {
                    load(&mut operand, register, Operand::conntrack(key, is_reply))
                }
                ListedExpr::DestinationKind { register } => {
                    load(&mut operand, register, Operand::constant(libc::RTN_LOCAL.into()))
                }
                ListedExpr::Bits { mask, flip } => operand = operand.masked(&mask, &flip),
                ListedExpr::Between { first, last, is_inverted } => {
                    let values = Values::new(first.len(), [(number(&first), number(&last))]);
                    conditions.extend(operand.among(&values, first.len(), is_inverted, self.devices));
                }
                ListedExpr::Lookup { set, is_inverted } => {
                    let set = self.nft.set(self.table, &set)?;
                    let keys = keys_by_verdict(&set).into_values().flatten().collect();
                    conditions.extend(self.look_up(&operand, &set, keys, is_inverted));
                }
                ListedExpr::Verdicts { set } => {
                    let set = self.nft.set(self.table, &set)?;
                    let rules = keys_by_verdict(&set).into_iter().filter_map(|(verdict, keys)| {
                        let conditions = [conditions.clone(), self.look_up(&operand, &set, keys, false)].concat();
                        Some(Rule { conditions: join_bounds(conditions), action: action(verdict?) })
                    });
                    return Ok(rules.collect());
                }
                ListedExpr::Match { name, revision, info } => {
                    let known = xtables::conditions(&name, revision, &info, self.family);
                    conditions.extend(known.unwrap_or_else(|| vec![Condition::unknown(&name)]));
                }
                ListedExpr::Verdict(verdict) => {
                    return Ok(vec![Rule { conditions: join_bounds(conditions), action: action(verdict) }]);
                }
                ListedExpr::Reject => {
                    return Ok(vec![Rule { conditions: join_bounds(conditions), action: Action::Reject }]);
                }
                ListedExpr::Statement => {}
                ListedExpr::Other(name) => {
                    conditions.push(Condition::unknown(&name));
                    operand = Operand::unknown("register");
                }
            }
        }
        Ok(Vec::new())
    }

    fn look_up(&self, operand: &Operand, set: &ListedSet, keys: Vec<Interval>, is_inverted: bool) -> Vec<Condition> {
        // The kernel sends no notification when a rule adds to a set.
        let operand = if set.is_dynamic { operand.obscured("dynamic set") } else { operand.clone() };
        operand.among(&Values::new(set.key_length, keys), set.key_length, is_inverted, self.devices)
    }
}

/// nft and iptables-nft use further registers only to concatenate values.
fn load(operand: &mut Operand, register: u32, loaded: Operand) {
    *operand = if register == libc::NFT_REG_1 as u32 || register == REG_1 {
        loaded
    } else {
        Operand::Unknown { name: "concatenation", is_selective: operand.is_selective() || loaded.is_selective() }
    };
}

/// nft writes a range as two comparisons, which would each seem to cover most values.
fn join_bounds(mut conditions: Vec<Condition>) -> Vec<Condition> {
    conditions.dedup_by(|next, previous| match (previous, next) {
        (Condition::In(field, values), Condition::In(next_field, next_values)) if field == next_field => {
            *values = values.intersection(next_values);
            true
        }
        _ => false,
    });
    conditions
}

fn keys_by_verdict(set: &ListedSet) -> BTreeMap<Option<Verdict>, Vec<Interval>> {
    let mut keys = BTreeMap::<_, Vec<_>>::new();
    for (index, element) in set.elements.iter().enumerate().filter(|(_, element)| !element.is_end) {
        let first = number(&element.key);
        let last = match set.elements.get(index + 1) {
            _ if !set.has_intervals => first,
            Some(end) => number(&end.key).saturating_sub(1),
            None => largest(set.key_length),
        };
        keys.entry(element.verdict.clone()).or_default().push((first, last));
    }
    keys
}

fn action(verdict: Verdict) -> Action {
    match verdict {
        Verdict::Accept => Action::Accept,
        Verdict::Drop => Action::Drop,
        Verdict::Return => Action::Return,
        Verdict::Jump(chain) => Action::Jump(chain),
        Verdict::Goto(chain) => Action::Goto(chain),
    }
}
