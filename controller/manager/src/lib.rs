//! Carries out what the controllers decide, on the server that leads.
//!
//! ```text
//!   news ──► task: keys of a change ──► Runner ──► plan ──► act: writes through the API, of many keys at once
//!                                          ▲                        │
//!                                          └─ the view shows them ◄─┘
//! ```
//!
//! | module | is |
//! |---|---|
//! | `queue` | the keys that are ready, and those whose time is to come; pauses and rates of what failed |
//! | `runner` | which keys are planned for next: equal keys one after another, different ones together |
//! | `worker` | one controller at one moment: hears, plans, learns what was written; waits for nothing |
//! | `task` | one controller's task: waits for what its worker does next |
//! | `act`, `events` | one action as a call of the API; events |
//! | `follow` | the process's view, made from the feed |
//! | `term` | one term of this server's lead: what to read, and the API to write by |
//! | [`leadership`] | what only the leader does, for as long as its term lasts |
//! | [`supervise`] | what becomes of a panic |
//! | `figures` | what others are asked for autoscalers |
//! | `counts`, `metrics` | how busy the controllers are |

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]
#![allow(clippy::result_large_err, reason = "a Status is the API's answer; it is made on failures only")]

mod act;
mod counts;
mod events;
mod figures;
mod follow;
pub mod leadership;
mod metrics;
mod queue;
mod runner;
mod task;
mod term;
mod worker;

pub use counts::Counts;
pub use events::{Recorder, write_event};
pub use follow::follow;
pub use leadership::{Candidate, Judged};
pub use metrics::metrics;
pub use runner::Outcome;
pub use task::run as run_controller;
pub use term::Leading;
pub use worker::{Mistake, Work, Worker};
