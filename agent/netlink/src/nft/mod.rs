//! nftables: tables, chains, sets, rules, and batches that change them all at once (include/uapi/linux/netfilter/nf_tables.h).
//!
//! A [`Batch`] collects changes to one table and is committed by [`Nft::commit`] as one transaction: packets see the rules before or after it,
//! never between.

mod batch;
mod data;
mod expr;
mod family;
mod inspect;
pub mod typeof_data;

pub use batch::{Batch, Chain, Hook, Kind, Map, Nft};
pub(crate) use batch::{DELSETELEM, NEWGEN, NEWSETELEM};
pub use data::{Data, Verdict};
pub use expr::{Expr, Load, REG, REG_1, REG_BEHIND_NAME};
pub use family::Family;
pub use inspect::{FilterChain, Rule, Table, Unconditional};
