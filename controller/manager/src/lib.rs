//! The controller manager: runs the controllers on the leader, and executes their plans.
//!
//! ```text
//!   changes ──► task: affected keys ──► Runner ──► plan ──► act: API writes, for many keys at once
//!                                         ▲                        │
//!                                         └── the view catches up ◄┘
//! ```
//!
//! | Module | Contents |
//! |---|---|
//! | `queue` | the work queue: ready and delayed keys, backoff and rate limits |
//! | `runner` | scheduling of keys: serial per key, concurrent across keys |
//! | `worker` | one controller's non-blocking state machine |
//! | `task` | the async task that drives a worker |
//! | `act`, `events` | executing actions through the API; recording events |
//! | `follow` | building the process's view from the feed |
//! | `pacing` | batching of changes in large clusters |
//! | `term` | the context of one leader term |
//! | [`leadership`] | the leader-only tasks |
//! | [`supervise`] | panic handling |
//! | `custom_metrics` | fetching metrics for HPAs |
//! | `counts`, `metrics` | controller metrics |

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]
#![allow(clippy::result_large_err, reason = "a Status is the API's error type, and is only built on failure")]

mod act;
mod counts;
mod custom_metrics;
mod events;
mod failures;
mod follow;
pub mod leadership;
mod metrics;
mod pacing;
mod queue;
mod rejections;
mod runner;
mod task;
mod term;
mod worker;

pub use counts::Counts;
pub use events::{Recorder, write_event};
pub use failures::{is_rejection, report_write};
pub use follow::follow;
pub use leadership::{Candidate, LivenessSender};
pub use metrics::metrics;
pub use runner::Outcome;
pub use task::run as run_controller;
pub use term::LeaderContext;
pub use worker::{NeedsResync, Work, Worker};
