//! nftables batches: changes to one table, committed as one transaction.

use crate::nft::data::{DATA_VALUE, Data, write_data};
use crate::nft::expr::Expr;
use crate::nft::family::Family;
use crate::socket::Socket;
use crate::wire::{self, Message};
use crate::{Error, Result};

pub(super) const SUBSYSTEM: u16 = (libc::NFNL_SUBSYS_NFTABLES as u16) << 8;
pub(super) const NEWTABLE: u16 = 0;
const GETTABLE: u16 = 1;
const DELTABLE: u16 = 2;
pub(super) const NEWCHAIN: u16 = 3;
const DELCHAIN: u16 = 5;
pub(super) const NEWRULE: u16 = 6;
const DELRULE: u16 = 8;
pub(super) const NEWSET: u16 = 9;
const DELSET: u16 = 11;
pub(crate) const NEWSETELEM: u16 = 12;
pub(crate) const DELSETELEM: u16 = 14;
pub(crate) const NEWGEN: u16 = 15;
const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;

const LIST_ELEM: u16 = 1;
const SET_ANONYMOUS: u32 = 1;
const SET_CONSTANT: u32 = 2;
const SET_INTERVAL: u32 = 4;
const SET_MAP: u32 = 8;
const SET_TIMEOUT: u32 = 16;
const SET_EVAL: u32 = 32;
pub(super) const SET_USERDATA: u16 = 13;
const SET_DATA_VERDICT: u32 = 0xffff_ff00;
/// Marks the first element past the end of a range.
const ELEMENT_RANGE_END: u32 = 1;
/// Elements per message. The list is one attribute, which is limited to 64 KiB.
const ELEMENTS_PER_MESSAGE: usize = 200;

/// The type of a base chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Filter,
    Nat,
}

/// The hook of a base chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hook {
    pub kind: Kind,
    /// `NF_INET_PRE_ROUTING` (0), `LOCAL_IN` (1), `FORWARD` (2), `LOCAL_OUT` (3), `POST_ROUTING` (4); at a device
    /// ingress (0), egress (1).
    pub number: u32,
    /// Lower values run first.
    pub priority: i32,
    /// The device, for [`Family::Netdev`].
    pub device: Option<String>,
    /// Whether the chain's policy is drop instead of accept.
    pub drop: bool,
}

/// A chain: a base chain when it has a hook.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chain {
    pub name: String,
    pub hook: Option<Hook>,
}

/// A named set or map. The types are nft's numeric IDs, used only for display: 7 IPv4 address, 12 protocol, 13 port, 4
/// integer. Concatenations use six bits per type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Map {
    pub name: String,
    pub key_type: u32,
    pub key_length: u32,
    /// None for a set; `Some(None)` for verdicts; otherwise type and length of the data.
    pub data: Option<Option<(u32, u32)>>,
}

/// Changes to one table, in order.
#[derive(Debug, Clone)]
pub struct Batch {
    family: Family,
    table: String,
    messages: Vec<Message>,
    last_set_id: u32,
}

impl Batch {
    pub fn new(family: Family, table: &str) -> Batch {
        Batch { family, table: table.to_owned(), messages: Vec::new(), last_set_id: 0 }
    }

    /// The batch that [`Batch::into_bytes`] encoded.
    pub fn from_bytes(family: Family, table: &str, bytes: &[u8]) -> Batch {
        let messages = wire::messages(bytes).map(|stored| {
            let mut message = Message::new(stored.kind, stored.flags.into());
            message.raw(stored.payload);
            message
        });
        Batch { messages: messages.collect(), ..Batch::new(family, table) }
    }

    /// Its netlink messages.
    pub fn into_bytes(mut self) -> Vec<u8> {
        self.messages.iter_mut().map(|message| message.finish(0)).collect::<Vec<_>>().concat()
    }

    pub fn family(&self) -> Family {
        self.family
    }

    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// The number of messages, as a measure of cost.
    pub fn len(&self) -> usize {
        self.messages.len()
    }

    /// Creates the table if it does not exist.
    pub fn add_table(&mut self) {
        let table = self.table.clone();
        self.push(NEWTABLE, libc::NLM_F_CREATE, |message| {
            message.text(1, &table).number_be(2, 0);
        });
    }

    /// Creates a table owned by the committing socket. The kernel deletes it when the socket closes, even if the
    /// process crashes (Linux 5.12).
    pub fn add_owned_table(&mut self) {
        const OWNER: u32 = 2;
        let table = self.table.clone();
        self.push(NEWTABLE, libc::NLM_F_CREATE, |message| {
            message.text(1, &table).number_be(2, OWNER);
        });
    }

    /// Deletes the table and its contents. The table must exist.
    pub fn delete_table(&mut self) {
        let table = self.table.clone();
        self.push(DELTABLE, 0, |message| {
            message.text(1, &table);
        });
    }

    pub fn add_chain(&mut self, chain: &Chain) {
        let table = self.table.clone();
        self.push(NEWCHAIN, libc::NLM_F_CREATE, |message| {
            message.text(1, &table).text(3, &chain.name);
            if let Some(hook) = &chain.hook {
                message.nest(4, |attributes| {
                    attributes.number_be(1, hook.number).number_be(2, hook.priority as u32);
                    if let Some(device) = &hook.device {
                        attributes.text(3, device);
                    }
                });
                message.number_be(5, u32::from(!hook.drop));
                message.text(7, if hook.kind == Kind::Nat { "nat" } else { "filter" });
            }
        });
    }

    /// Deletes a chain that nothing refers to.
    pub fn delete_chain(&mut self, name: &str) {
        let table = self.table.clone();
        self.push(DELCHAIN, 0, |message| {
            message.text(1, &table).text(3, name);
        });
    }

    /// Empties a chain.
    pub fn flush_chain(&mut self, name: &str) {
        let table = self.table.clone();
        self.push(DELRULE, 0, |message| {
            message.text(1, &table).text(2, name);
        });
    }

    /// Appends a rule.
    pub fn add_rule(&mut self, chain: &str, expressions: &[Expr]) {
        self.rule(chain, expressions, libc::NLM_F_APPEND, |_| {});
    }

    /// Inserts a rule with a comment before the rule with this handle, or at the end.
    pub fn insert_rule(&mut self, chain: &str, before: Option<u64>, expressions: &[Expr], comment: &str) {
        self.rule(chain, expressions, if before.is_some() { 0 } else { libc::NLM_F_APPEND }, |message| {
            if let Some(handle) = before {
                message.attr(6, &handle.to_be_bytes());
            }
            // User data as libnftnl writes it: type 0 (comment), length, text.
            message.attr(7, &[&[0, comment.len() as u8 + 1], comment.as_bytes(), &[0]].concat());
        });
    }

    pub fn delete_rule(&mut self, chain: &str, handle: u64) {
        let table = self.table.clone();
        self.push(DELRULE, 0, |message| {
            message.text(1, &table).text(2, chain).attr(3, &handle.to_be_bytes());
        });
    }

    fn rule(&mut self, chain: &str, expressions: &[Expr], flags: i32, add_attributes: impl FnOnce(&mut Message)) {
        let table = self.table.clone();
        let family = self.family;
        self.push(NEWRULE, libc::NLM_F_CREATE | flags, |message| {
            message.text(1, &table).text(2, chain).nest(4, |list| {
                for expression in expressions {
                    list.nest(LIST_ELEM, |element| expression.write(element, family));
                }
            });
            add_attributes(message);
        });
    }

    pub fn add_map(&mut self, map: &Map) {
        self.new_set(map, 0);
    }

    /// Like [`Batch::add_map`], with a declaration from [`crate::nft::typeof_data`].
    pub fn add_map_with_typeof(&mut self, map: &Map, declaration: &[u8]) {
        self.new_set(map, 0);
        if let Some(message) = self.messages.last_mut() {
            message.attr(SET_USERDATA, declaration);
        }
    }

    /// Creates a dynamic set of at most 65,535 addresses, which rules update ([`Expr::Remember`]).
    pub fn add_dynamic_set(&mut self, name: &str) {
        let (key_type, key_length) = self.family.address();
        self.new_set(&Map { name: name.to_owned(), key_type, key_length, data: None }, SET_TIMEOUT | SET_EVAL);
    }

    /// Creates an anonymous constant map for one rule and returns its ID for [`Expr::LookupAnonymous`].
    pub fn add_anonymous(&mut self, key: (u32, u32), data: (u32, u32), elements: &[(Vec<u8>, Data)]) -> u32 {
        let map = Map { name: "__map%d".to_owned(), key_type: key.0, key_length: key.1, data: Some(Some(data)) };
        let id = self.new_set(&map, SET_ANONYMOUS | SET_CONSTANT);
        self.elements(NEWSETELEM, &map.name, Some(id), elements);
        id
    }

    /// Creates an anonymous constant interval set for one rule and returns its ID for [`Expr::InAnonymous`]. `ranges`
    /// are inclusive, in network byte order, sorted and non-adjacent.
    pub fn add_anonymous_ranges(&mut self, key: (u32, u32), ranges: &[(Vec<u8>, Vec<u8>)]) -> u32 {
        let set = Map { name: "__set%d".to_owned(), key_type: key.0, key_length: key.1, data: None };
        let id = self.new_set(&set, SET_ANONYMOUS | SET_CONSTANT | SET_INTERVAL);

        let bounds = ranges.iter().flat_map(|(first, last)| {
            let end = increment(last).map(|end| (end, ELEMENT_RANGE_END));
            std::iter::once((first.clone(), 0)).chain(end)
        });
        let bounds: Vec<_> = bounds.collect();

        for chunk in bounds.chunks(ELEMENTS_PER_MESSAGE) {
            let table = self.table.clone();
            self.push(NEWSETELEM, libc::NLM_F_CREATE, |message| {
                message.text(1, &table).text(2, &set.name).number_be(4, id);
                message.nest(3, |list| {
                    for (key, flags) in chunk {
                        list.nest(LIST_ELEM, |element| {
                            element.nest(1, |value| {
                                value.attr(DATA_VALUE, key);
                            });
                            element.number_be(3, *flags);
                        });
                    }
                });
            });
        }

        id
    }

    /// Deletes a named map or set that nothing refers to.
    pub fn delete_map(&mut self, name: &str) {
        let table = self.table.clone();
        self.push(DELSET, 0, |message| {
            message.text(1, &table).text(2, name);
        });
    }

    fn new_set(&mut self, map: &Map, flags: u32) -> u32 {
        self.last_set_id += 1;
        let table = self.table.clone();
        let id = self.last_set_id;

        self.push(NEWSET, libc::NLM_F_CREATE, |message| {
            let flags = flags | if map.data.is_some() { SET_MAP } else { 0 };
            message.text(1, &table).text(2, &map.name).number_be(3, flags);
            message.number_be(4, map.key_type).number_be(5, map.key_length);
            match map.data {
                None => {}
                Some(None) => {
                    message.number_be(6, SET_DATA_VERDICT).number_be(7, 0);
                }
                Some(Some((kind, length))) => {
                    message.number_be(6, kind).number_be(7, length);
                }
            }
            message.number_be(10, id);
        });
        id
    }

    /// Adds elements to a named map. An existing element with the same data is not an error.
    pub fn add_elements(&mut self, map: &str, elements: &[(Vec<u8>, Data)]) {
        self.elements(NEWSETELEM, map, None, elements);
    }

    /// Deletes elements from a named map. Each must exist.
    pub fn delete_elements(&mut self, map: &str, keys: &[Vec<u8>]) {
        let elements: Vec<_> = keys.iter().map(|key| (key.clone(), Data::None)).collect();
        self.elements(DELSETELEM, map, None, &elements);
    }

    fn elements(&mut self, kind: u16, set: &str, id: Option<u32>, elements: &[(Vec<u8>, Data)]) {
        let flags = if kind == NEWSETELEM { libc::NLM_F_CREATE } else { 0 };
        for chunk in elements.chunks(ELEMENTS_PER_MESSAGE) {
            let table = self.table.clone();
            self.push(kind, flags, |message| {
                message.text(1, &table).text(2, set);
                if let Some(id) = id {
                    message.number_be(4, id);
                }
                message.nest(3, |list| {
                    for (key, data) in chunk {
                        list.nest(LIST_ELEM, |element| {
                            element.nest(1, |value| {
                                value.attr(DATA_VALUE, key);
                            });
                            if *data != Data::None {
                                element.nest(2, |value| write_data(value, data));
                            }
                        });
                    }
                });
            });
        }
    }

    pub(super) fn push(&mut self, kind: u16, flags: i32, fill: impl FnOnce(&mut Message)) {
        let mut message = Message::new(SUBSYSTEM | kind, flags);
        message.raw(&[self.family as u8, 0, 0, 0]);
        fill(&mut message);
        self.messages.push(message);
    }
}

/// Increments a big-endian number. Returns `None` on overflow.
fn increment(number: &[u8]) -> Option<Vec<u8>> {
    let mut next = number.to_vec();
    for byte in next.iter_mut().rev() {
        *byte = byte.wrapping_add(1);
        if *byte != 0 {
            return Some(next);
        }
    }
    None
}

/// An nftables client for the namespace in which it was opened.
#[derive(Debug)]
pub struct Nft {
    pub(super) socket: Socket,
}

impl Nft {
    pub fn open() -> Result<Nft> {
        Ok(Nft { socket: Socket::netfilter_tagged()? })
    }

    /// Returns `None` if the kernel lacks nfnetlink or nftables.
    pub fn open_if_supported() -> Result<Option<Nft>> {
        match Nft::open().and_then(|mut nft| nft.has_table(Family::Ipv4, "").map(|_| nft)) {
            Err(error) if [libc::EPROTONOSUPPORT, libc::EINVAL, libc::EOPNOTSUPP].contains(&error.errno()) => Ok(None),
            opened => opened.map(Some),
        }
    }

    /// Applies the batch atomically. On failure, nothing changes and the first error is returned.
    pub fn commit(&mut self, operation: &str, batch: Batch) -> Result<()> {
        let delimiter = |kind| {
            let mut message = Message::new(kind, 0);
            let subsystem = (libc::NFNL_SUBSYS_NFTABLES as u16).to_be_bytes();
            message.raw(&[libc::AF_UNSPEC as u8, 0, subsystem[0], subsystem[1]]);
            message
        };
        self.socket.batch(operation, delimiter(BATCH_BEGIN), batch.messages, delimiter(BATCH_END))
    }

    /// Whether a table exists.
    pub fn has_table(&mut self, family: Family, name: &str) -> Result<bool> {
        let mut exists = false;
        let mut message = Message::new(SUBSYSTEM | GETTABLE, 0);
        message.raw(&[family as u8, 0, 0, 0]);
        let on_message = |_, payload: &[u8]| {
            let table = payload.get(4..).and_then(|attributes| wire::find(attributes, 1)).map(wire::text);
            exists |= table.as_deref() == Some(name);
        };
        self.socket.dump("list the nftables tables", message, on_message)?;
        Ok(exists)
    }

    /// Deletes a table if it exists.
    pub fn drop_table(&mut self, family: Family, name: &str) -> Result<()> {
        let mut batch = Batch::new(family, name);
        batch.add_table();
        batch.delete_table();
        self.commit(&format!("delete the nftables table {name}"), batch)
            .or_else(|error: Error| if error.is_not_found() { Ok(()) } else { Err(error) })
    }
}
