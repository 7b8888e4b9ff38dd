//! nftables tables, chains, sets, rules and atomic batches (include/uapi/linux/netfilter/nf_tables.h).
//!
//! A [`Batch`] collects changes to one table. [`Nft::commit`] applies it as one transaction, so packets never see a
//! partial update.

mod batch;
mod data;
mod expr;
mod family;
mod inspect;
mod listed;
pub mod typeof_data;

pub use batch::{Batch, Chain, Hook, Kind, Map, Nft};
pub(crate) use batch::{DELSETELEM, NEWGEN, NEWSETELEM};
pub use data::{Data, Verdict};
pub use expr::{Expr, Load, REG, REG_1, REG_AFTER_NAME};
pub use family::Family;
pub use inspect::{FilterChain, Rule, Table, Unconditional};
pub use listed::{ListedElement, ListedExpr, ListedSet};
