//! The synchronous core of a controller's reconcile loop. It maps changes to keys, plans the keys from its [`Runner`],
//! and records write results. The [task](crate::task) or a simulation drives it.

use crate::act::{WriteContext, execute_plan};
use crate::counts::Counts;
use crate::runner::{Outcome, Runner};
use crate::term::LeaderContext;
use jiff::Timestamp;
use skiff_daemon::supervise;
use skiff_reconcile::{Action, Context, Controller, Plan};
use skiff_types::bug;
use skiff_view::{Changes, Key};
use tracing::Instrument as _;

/// Keys planned in one batch before the task reads changes again and yields.
const BATCH_PLANS_MAX: usize = 32;
/// Maximum concurrent writes per controller, across all keys.
pub const WRITES_MAX: usize = 128;

/// One controller in one term.
pub struct Worker {
    write_context: WriteContext,
    runner: Runner,
}

/// Computing keys panicked, so a full resync is needed soon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NeedsResync;

/// A plan that is ready to execute.
pub struct Work {
    write_context: WriteContext,
    pub key: Key,
    pub actions: Vec<Action>,
}

impl Work {
    /// Creates work that executes the key's actions sequentially.
    pub fn new(controller: &'static dyn Controller, leader: LeaderContext, key: Key, actions: Vec<Action>) -> Work {
        Work { write_context: WriteContext::new(controller, leader, 1), key, actions }
    }

    /// Executes the writes. A panic counts as a failure with an unknown outcome, and the key is planned again from the
    /// latest state.
    pub async fn execute(&self) -> Outcome {
        let name = self.write_context.controller.name();
        let key = &self.key;
        let writes =
            execute_plan(&self.write_context, key, &self.actions).instrument(tracing::debug_span!("reconcile", %key));
        let outcome = supervise::catch_panic_async(name, key, writes).await;
        outcome
            .unwrap_or_else(|_| Outcome { revision: self.write_context.leading.api.store().revision(), failed: true })
    }
}

impl Worker {
    /// Creates a worker with no keys and at most `writes_max` concurrent writes. Counters continue from `counts`.
    pub fn new(
        controller: &'static dyn Controller,
        leader: LeaderContext,
        writes_max: usize,
        counts: Counts,
    ) -> Worker {
        Worker { write_context: WriteContext::new(controller, leader, writes_max), runner: Runner::with_counts(counts) }
    }

    fn now(&self) -> Timestamp {
        self.write_context.leading.api.outside().now()
    }

    /// Enqueues the keys affected by `changes`.
    ///
    /// # Errors
    /// The keys for a change could not be computed.
    pub fn on_changes(&mut self, changes: &Changes) -> Result<(), NeedsResync> {
        let Changes::These(changes) = changes else {
            return if bug!("missed_news_forgotten") { Ok(()) } else { self.resync_all() };
        };

        let controller = self.write_context.controller;
        let reads = controller.reads();
        let mut relevant = changes.iter().filter(|change| reads.matches(&change.resource)).peekable();
        if relevant.peek().is_none() {
            return Ok(());
        }

        let now = self.now();
        let view = self.write_context.leading.view.read();
        let mut result = Ok(());
        for change in relevant {
            match supervise::catch_panic(controller.name(), &change.key, || controller.keys(&view, change)) {
                Ok(keys) => {
                    for key in keys {
                        self.runner.add(key, now);
                    }
                }
                Err(_) => result = Err(NeedsResync),
            }
        }
        result
    }

    /// Enqueues every key.
    ///
    /// # Errors
    /// The keys could not be listed.
    pub fn resync_all(&mut self) -> Result<(), NeedsResync> {
        let controller = self.write_context.controller;
        let now = self.now();
        let view = self.write_context.leading.view.read();
        let keys = supervise::catch_panic(controller.name(), &"all keys", || controller.all(&view))
            .map_err(|_| NeedsResync)?;
        for key in keys {
            self.runner.add(key, now);
        }
        Ok(())
    }

    /// Plans the next keys from the current view. Returns the work to execute and whether more keys may be ready.
    pub fn plan(&mut self) -> (Vec<Work>, bool) {
        let mut work = Vec::new();
        let leader = self.write_context.leading.clone();
        let view = leader.view.read();
        let usage = leader.api.usage();
        // Read liveness after the view. A recovered node gets a fencing lease only once the view shows it untainted
        // (`skiff_fleet::Renewals`), so no node counted as lost here holds one.
        let liveness = leader.liveness.borrow().clone();
        if view.revision < leader.from_revision && !bug!("begins_with_an_old_view") {
            return (work, false);
        }

        self.runner.reached(view.revision, self.now());
        for _ in 0..BATCH_PLANS_MAX {
            let now = self.now();
            let controller = self.write_context.controller;
            let Some(key) = self.runner.next(now) else { return (work, false) };
            let context = Context {
                view: &view,
                now,
                settings: &leader.settings,
                liveness: &liveness,
                reached: &*leader.reached,
                usage: &usage,
            };

            let planned = supervise::catch_panic(controller.name(), &key, || controller.plan(&context, &key));
            // A key whose plan panics is retried with backoff, so it does not block the others.
            let Ok(Plan { actions, again_at }) = planned else {
                self.runner.failed(&key, now);
                continue;
            };
            if actions.is_empty() {
                tracing::trace!(%key, ?again_at, "nothing to change");
                self.runner.settled(&key, again_at, self.now());
                continue;
            }

            tracing::debug!(%key, actions = actions.len(), revision = view.revision, "the state differs from the desired one");
            self.runner.start_writes(&key, again_at);
            work.push(Work { write_context: self.write_context.clone(), key, actions });
        }
        (work, true)
    }

    /// Records that a plan's writes have finished.
    pub fn wrote(&mut self, key: &Key, outcome: Outcome) {
        let now = self.now();
        self.runner.wrote(key, outcome, now);
    }

    /// Whether any key is waiting for the view to catch up.
    pub fn is_waiting(&self) -> bool {
        self.runner.is_waiting()
    }

    /// The earliest time at which a key may become ready without a new change.
    pub fn next_due(&mut self) -> Option<Timestamp> {
        self.runner.next_due()
    }

    /// The number of ready keys and of keys with writes in flight.
    pub fn load(&self) -> (usize, usize) {
        self.runner.load()
    }

    pub fn counts(&self) -> &Counts {
        &self.runner.counts
    }
}
