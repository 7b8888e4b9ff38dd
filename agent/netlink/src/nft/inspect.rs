//! Reads nftables state from the kernel: other programs' filter chains, and table snapshots.

use crate::Result;
use crate::nft::batch::{Batch, NEWCHAIN, NEWRULE, NEWSET, NEWSETELEM, NEWTABLE, Nft, SET_USERDATA, SUBSYSTEM};
use crate::nft::data::Verdict;
use crate::nft::family::Family;
use crate::nft::listed::{ListedElement, ListedExpr, ListedSet, number};
use crate::wire::{self, Message};
use std::fmt;

const TABLE_DORMANT: u32 = 1;
const TABLE_OWNER: u32 = 2;
const SET_TIMEOUT: u32 = 16;

/// Identifies a table.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Table {
    pub family: Family,
    pub name: String,
}

impl Table {
    pub fn new(family: Family, name: &str) -> Table {
        Table { family, name: name.to_owned() }
    }

    /// Every nftables object names its table in its first attribute.
    pub(crate) fn named_in(payload: &[u8]) -> Option<Table> {
        let name = wire::text(wire::find(payload.get(4..)?, 1)?);
        Some(Table { family: Family::from_number(payload[0])?, name })
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.family.keyword(), self.name)
    }
}

/// A base chain of type `filter`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FilterChain {
    pub table: Table,
    pub name: String,
    /// As [`crate::nft::Hook::number`].
    pub hook: u32,
    /// Its policy is `drop`.
    pub drops: bool,
}

/// The action of a rule that applies to every packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unconditional {
    /// Drop or reject.
    Deny,
    Jump(String),
}

/// A rule as the kernel lists it.
#[derive(Debug, Clone)]
pub struct Rule {
    pub handle: u64,
    /// None if the rule has a match, or another verdict.
    pub unconditional: Option<Unconditional>,
    attributes: Vec<u8>,
}

impl Rule {
    pub fn expressions(&self) -> Vec<ListedExpr> {
        let list = wire::find(&self.attributes, 4).unwrap_or_default();
        wire::attributes(list).map(|(_, expression)| ListedExpr::parse(expression)).collect()
    }

    /// Whether the rule carries this comment, as nft or as iptables stores it.
    pub fn has_comment(&self, comment: &str) -> bool {
        self.attributes.windows(comment.len()).any(|bytes| bytes == comment.as_bytes())
    }
}

impl Nft {
    pub fn filter_chains(&mut self) -> Result<Vec<FilterChain>> {
        let parse_chain = |payload: &Vec<u8>| {
            let attribute = |kind| wire::find(payload.get(4..)?, kind);
            (wire::text(attribute(7)?) == "filter").then_some(FilterChain {
                table: Table::named_in(payload)?,
                name: wire::text(attribute(3)?),
                hook: number(attribute(4)?, 1)?,
                drops: number(&payload[4..], 5) == Some(0),
            })
        };
        Ok(self.list(NEWCHAIN, None, None)?.iter().filter_map(parse_chain).collect())
    }

    /// The rules of a chain, in order.
    pub fn rules(&mut self, table: &Table, chain: &str) -> Result<Vec<Rule>> {
        let parse_rule = |payload: &Vec<u8>| {
            let attributes = payload.get(4..)?;
            (wire::text(wire::find(attributes, 2)?) == chain).then_some(Rule {
                handle: u64::from_be_bytes(wire::find(attributes, 3)?.try_into().ok()?),
                unconditional: wire::find(attributes, 4).and_then(unconditional),
                attributes: attributes.to_vec(),
            })
        };
        Ok(self.list(NEWRULE, Some(table), Some(chain))?.iter().filter_map(parse_rule).collect())
    }

    /// Whether only the process that created the table may change it.
    pub fn is_owned(&mut self, table: &Table) -> Result<bool> {
        self.has_flag(table, TABLE_OWNER)
    }

    /// Whether the table is switched off.
    pub fn is_dormant(&mut self, table: &Table) -> Result<bool> {
        self.has_flag(table, TABLE_DORMANT)
    }

    fn has_flag(&mut self, table: &Table, flag: u32) -> Result<bool> {
        let is_set = |payload: &Vec<u8>| number(&payload[4..], 2).is_some_and(|flags| flags & flag != 0);
        Ok(self.list(NEWTABLE, Some(table), None)?.iter().any(is_set))
    }

    /// A set or map, with its elements.
    pub fn set(&mut self, table: &Table, name: &str) -> Result<ListedSet> {
        let mut set = ListedSet::default();
        for payload in self.list(NEWSET, Some(table), None)? {
            let attributes = &payload[4..];
            if wire::find(attributes, 2).map(wire::text).as_deref() == Some(name) {
                let flags = number(attributes, 3).unwrap_or(0) as libc::c_int;
                set.key_length = number(attributes, 5).unwrap_or(0) as usize;
                set.has_intervals = flags & libc::NFT_SET_INTERVAL != 0;
                set.is_dynamic = flags & libc::NFT_SET_EVAL != 0;
            }
        }

        for payload in self.list(NEWSETELEM, Some(table), Some(name))? {
            let list = wire::find(&payload[4..], 3).unwrap_or_default();
            set.elements.extend(wire::attributes(list).filter_map(|(_, element)| ListedElement::parse(element)));
        }
        set.elements.sort_by(|left, right| (&left.key, !left.is_end).cmp(&(&right.key, !right.is_end)));
        Ok(set)
    }

    /// A batch that restores the table's current contents, except for elements with timeouts. `None` if the table does
    /// not exist.
    pub fn snapshot(&mut self, table: &Table) -> Result<Option<Batch>> {
        if !self.has_table(table.family, &table.name)? {
            return Ok(None);
        }

        let mut batch = Batch::new(table.family, &table.name);
        batch.add_table();
        batch.delete_table();
        batch.add_table();

        // The kernel assigns handles, positions and reference counts.
        for chain in self.list(NEWCHAIN, Some(table), None)? {
            batch.push(NEWCHAIN, libc::NLM_F_CREATE, |message| copy(message, &chain, &[1, 3, 4, 5, 7]));
        }

        for (id, set) in (1..).zip(self.list(NEWSET, Some(table), None)?) {
            batch.push(NEWSET, libc::NLM_F_CREATE, |message| {
                copy(message, &set, &[1, 2, 3, 4, 5, 6, 7, SET_USERDATA]);
                message.number_be(10, id);
            });

            let name = wire::find(&set[4..], 2).map(wire::text).unwrap_or_default();
            if number(&set[4..], 3).unwrap_or(0) & SET_TIMEOUT != 0 {
                continue;
            }
            self.copy_elements(table, &name, &mut batch)?;
        }

        for rule in self.list(NEWRULE, Some(table), None)? {
            batch.push(NEWRULE, libc::NLM_F_CREATE | libc::NLM_F_APPEND, |message| copy(message, &rule, &[1, 2, 4]));
        }

        Ok(Some(batch))
    }

    /// Adds the current elements of a set to `batch`, with their remaining timeouts.
    pub fn copy_elements(&mut self, table: &Table, set: &str, batch: &mut Batch) -> Result<()> {
        for elements in self.list(NEWSETELEM, Some(table), Some(set))? {
            if wire::find(&elements[4..], 3).is_some_and(|list| !list.is_empty()) {
                batch.push(NEWSETELEM, libc::NLM_F_CREATE, |message| copy(message, &elements, &[1, 2, 3]));
            }
        }
        Ok(())
    }

    /// The payloads of all objects of the kind that `new_message_type` creates. `parent` is a chain or a set of the
    /// table.
    fn list(&mut self, new_message_type: u16, table: Option<&Table>, parent: Option<&str>) -> Result<Vec<Vec<u8>>> {
        // Each GET message follows its NEW message in `enum nf_tables_msg_types`.
        let mut message = Message::new(SUBSYSTEM | (new_message_type + 1), 0);
        message.raw(&[table.map_or(0, |table| table.family as u8), 0, 0, 0]);
        for (kind, name) in (1..).zip(table.map(|table| table.name.as_str()).into_iter().chain(parent)) {
            message.text(kind, name);
        }

        let mut payloads = Vec::new();
        self.socket.dump("list the nftables ruleset", message, |_, payload| {
            if table.is_none() || Table::named_in(payload).as_ref() == table {
                payloads.push(payload.to_vec());
            }
        })?;
        Ok(payloads)
    }
}

fn copy(message: &mut Message, payload: &[u8], kinds: &[u16]) {
    for (kind, value) in wire::attributes(&payload[4..]).filter(|(kind, _)| kinds.contains(kind)) {
        message.attr(kind, value);
    }
}

fn unconditional(expressions: &[u8]) -> Option<Unconditional> {
    for (_, expression) in wire::attributes(expressions) {
        match ListedExpr::parse(expression) {
            ListedExpr::Statement => {}
            ListedExpr::Match { name, .. } if name == "comment" => {}
            ListedExpr::Reject | ListedExpr::Verdict(Verdict::Drop) => return Some(Unconditional::Deny),
            ListedExpr::Verdict(Verdict::Jump(chain) | Verdict::Goto(chain)) => {
                return Some(Unconditional::Jump(chain));
            }
            _ => return None,
        }
    }
    None
}
