//! Reconciliation logic of the built-in controllers, as pure functions.
//!
//! Controllers are stateless. [`Controller::keys`] maps a change to the affected keys, and [`Controller::plan`] reads
//! the view and returns the next actions for one key. This crate does no I/O and reads no clock. The controller manager
//! executes plans, and does not plan a key again until the view includes its writes.
//!
//! | controller | responsibility |
//! |---|---|
//! | `deployment` | one ReplicaSet per template, and rollouts |
//! | `replicaset`, `replicationcontroller` | the desired number of pods |
//! | `statefulset` | ordered pods with their own PVCs |
//! | `daemonset` | one pod on each eligible node |
//! | `job`, `jobstrays` | runs pods to completion and counts each once |
//! | `cronjob` | creates Jobs on a schedule |
//! | `autoscaler` | HPA scaling |
//! | `endpoints` | EndpointSlices and Endpoints of Services |
//! | `nodes` | conditions and taints of unreachable nodes, and pod failover |
//! | `moves` | moves at a shutdown, and the turns of drained pods that get no spare |
//! | `subnets` | pod CIDR allocation |
//! | `garbage` | garbage collection by owner reference |
//! | `namespaces` | deletes the content of terminating namespaces |
//! | `balancers`, `ingresses` | external addresses of Services and Ingresses |
//! | `accounts` | the default ServiceAccount and the CA ConfigMap in each namespace |
//! | `pods` | deletes pods of deleted or out-of-service nodes |
//! | `finishedpods` | deletes the oldest terminated pods above a threshold |
//! | `volumes` | binds PVCs to PVs, and provisions and deletes local volumes |
//! | `ephemeral` | PVCs of generic ephemeral volumes |
//! | `claimtemplates`, `resourceclaims` | creates ResourceClaims for pods and deallocates unused devices |
//! | `protection` | protects PVCs and PVs that are in use |
//! | `quota` | ResourceQuota usage |
//! | `disruption` | PDB status |
//! | `roles` | aggregated ClusterRoles |
//! | `events` | deletes expired events |
//! | `tokens` | deletes expired join tokens |
//! | `credentials` | populates ServiceAccount token Secrets |
//!
//! # Invariants
//!
//! - Suspicion of a node is a condition of Skiff's own. The standard conditions and taints change only after the grace
//!   period, because other software takes irreversible steps on them, such as promoting a database replica.
//! - Only a heartbeat ends a node's suspicion. A new leader measures silence from the start of its term, and would
//!   otherwise send traffic to a dead node again.
//! - If more than half of the nodes are unreachable, nothing is evicted, because the fault is more likely in the server
//!   or the network. Failed network probes never evict either, since they depend on other nodes.
//! - A fenced pod moves only after its lease must have expired, because the leader cannot know whether a silent node
//!   still runs it. See `docs/decisions/0026-self-fencing.md`.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod account;
mod accounts;
mod action;
mod amount;
mod autoscaler;
mod backoff;
mod clock;
mod controller;
mod controllers;
mod credentials;
mod cronjob;
mod daemonset;
pub mod deploy;
mod deployment;
mod devices;
mod disruption;
mod endpoints;
mod ephemeral;
mod events;
mod external;
pub mod failover;
mod garbage;
mod job;
mod liveness;
pub mod moves;
mod namespaces;
mod network_policies;
mod nodes;
mod order;
mod owned;
mod parent;
mod podgc;
mod pods;
mod protection;
mod queries;
mod quota;
mod replacement;
mod replica_failure;
mod replicaset;
mod revisions;
mod roles;
pub mod serving;
#[cfg(test)]
mod serving_tests;
mod stalled;
mod statefulset;
#[cfg(test)]
mod testing;
mod tokens;
mod volumes;

pub use account::{MANAGER, account};
pub use action::{Action, Context, EndpointProgrammed, EventNote, Plan, PodRange, Settings};
pub use controller::{Controller, Reads};
pub use controllers::CONTROLLERS;
pub use external::{acme, gateway, harmless, new_sites, ports, records, sites, unserved};
pub use liveness::{Liveness, NodeLiveness, Stage};
pub use nodes::{NODE_LOST, is_being_fenced, is_ready as is_node_ready};
pub use order::chains;
pub use podgc::has_orphaned_pods;
pub use queries::queries;
