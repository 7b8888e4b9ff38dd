//! The controllers' decisions: what is, what should be, and the next writes that bring them together.
//!
//! A controller here is a value without state: [`Controller::keys`] says which objects a change concerns, and [`Controller::plan`] reads the
//! whole view and gives the next actions for one of them. Nothing here acts, waits or looks at a clock; the control plane's loop
//! carries plans out, and does not plan for a key again before the view has caught up with what it wrote for it.
//!
//! | controller | keeps |
//! |---|---|
//! | `deployment` | a ReplicaSet for each template, rolling from old to new |
//! | `replicaset`, `replicationcontroller` | as many pods as asked for |
//! | `statefulset` | numbered pods with claims of their own, in order |
//! | `daemonset` | a pod on each node that takes it |
//! | `job`, `jobstrays` | pods until so many have succeeded; each counts once |
//! | `cronjob` | Jobs by the clock |
//! | `autoscaler` | as many pods as their load asks for |
//! | `endpoints` | EndpointSlices and Endpoints of Services |
//! | `nodes` | conditions and taints of silent nodes; moves their pods |
//! | `subnets` | a part of the pods' addresses for each node |
//! | `garbage` | owner references: deletes dependents, holds owners |
//! | `namespaces` | empties a namespace that is being deleted |
//! | `balancers`, `ingresses` | at which nodes Services and Ingresses are reached from outside |
//! | `accounts` | the default ServiceAccount and the CA's ConfigMap in each namespace |
//! | `pods` | removes pods that nobody else ends: of nodes that are gone, or said to be dead |
//! | `finishedpods` | removes the oldest pods that have ended, where there are very many |
//! | `volumes` | claims and volumes bound to each other; makes and ends local volumes |
//! | `ephemeral` | the claims that are made for one pod |
//! | `claimtemplates`, `resourceclaims` | claims of devices for each pod; takes back the devices that no pod uses |
//! | `protection` | claims and volumes as long as they are in use |
//! | `quota` | what namespaces use of their quotas |
//! | `disruption` | how many pods budgets let go |
//! | `roles` | aggregated ClusterRoles |
//! | `events` | forgets old events |
//! | `tokens` | removes join tokens whose time is over |
//! | `credentials` | fills Secrets that are for the tokens of ServiceAccounts |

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
mod deployment;
mod devices;
mod disruption;
mod endpoints;
mod ephemeral;
mod events;
pub mod failover;
mod garbage;
mod job;
mod namespaces;
mod network_policies;
mod nodes;
mod order;
mod outside;
mod owned;
mod parent;
mod podgc;
mod pods;
mod protection;
mod questions;
mod quota;
mod refusal;
mod replicaset;
mod revisions;
mod roles;
mod statefulset;
#[cfg(test)]
mod testing;
mod tokens;
mod volumes;

pub use account::{MANAGER, account};
pub use action::{Action, Context, EventNote, Liveness, NodeLiveness, Plan, PodRange, Reached, Settings};
pub use controller::{Controller, Reads};
pub use controllers::CONTROLLERS;
pub use nodes::NODE_LOST;
pub use order::lines;
pub use outside::{acme, gateway};
pub use questions::questions;
