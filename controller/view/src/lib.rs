//! The control plane's view: an ordered prefix of what the store holds, as typed tables, identities of every object of every kind, and the indexes that
//! decisions walk.
//!
//! One stream of changes feeds it; everything that decides (controllers, scheduler, what a node should know) reads it and nothing else.
//!
//! ```text
//!   feed (the store's changes in order) -> follow -> View, a value -> SharedView: who decides takes it as it is
//!                                            \-> Changes: who decides is woken by them
//! ```
//!
//! | module | is |
//! |---|---|
//! | `view` | the tables (one line a kind) and what is asked of them |
//! | `table`, `index` | persistent maps: a copy costs nothing, and shares what did not change |
//! | `indexes`, `identities` | what is found by what |
//! | `identity`, `owner`, `metadata` | what every object has, whatever its kind |
//! | `pod`, `spec`, `sets`, `small`, `network_policy`, `bytes` | what is kept of an object: what is decided by, or its bytes |
//! | `devices` | which claims of devices a pod has |
//! | `claims` | what a claim of storage stands for |
//! | `ingress` | which Ingresses the nodes serve |
//! | `pool`, `shared_parts` | what many objects have in common is kept once |
//! | `news` | what a change touched |
//! | `shared`, `follow` | the process's one view, and the task that takes changes in |

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod autoscaler;
mod bytes;
pub mod claims;
mod devices;
mod document;
mod follow;
mod identities;
mod identity;
mod index;
mod indexes;
mod ingress;
mod metadata;
mod network_policy;
mod news;
mod owner;
mod pod;
mod pool;
mod row;
mod sets;
mod shared;
mod shared_parts;
mod small;
mod spec;
mod table;
mod view;

pub use bytes::{Packed, without};
pub use claims::ClaimState;
pub use devices::DeviceClaim;
pub use document::Document;
pub use follow::{Guard, follow};
pub use identity::Identity;
pub use metadata::Labels;
pub use network_policy::NetworkPolicy;
pub use news::{Change, Changes};
pub use owner::Owner;
pub use pod::{Condition, End, Lease, Pod};
pub use sets::ReplicaSet;
pub use shared::{Publisher, SharedView};
pub use skiff_api::object::{Key, Resource};
pub use small::{ConfigMap, Credential, Event, Purpose, Secret};
pub use spec::{Container, PodSpec};
pub use table::Table;
pub use view::{Unreadable, View};
