//! What one controller does at one moment, without waiting: it hears news, plans for the keys that its [`Runner`] gives it, and learns what came of their
//! writes. Who waits for the moments is the [task](crate::task), or a simulation.

use crate::act::{Writing, carry_out};
use crate::counts::Counts;
use crate::runner::{Outcome, Runner};
use crate::term::Leading;
use jiff::Timestamp;
use skiff_api::bug;
use skiff_daemon::supervise;
use skiff_reconcile::{Action, Context, Controller, Plan};
use skiff_view::{Changes, Key};

/// Keys that are planned for in one go, before news are heard again and other tasks have their turn.
const PLANS_AT_ONCE: usize = 32;
/// Writes of one controller that may be under way at once, over all its keys.
pub const WRITES_MAX: usize = 128;

/// One controller in one term.
pub struct Worker {
    writing: Writing,
    runner: Runner,
}

/// Something could not be read or decided: all of it is to be looked at again before long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mistake;

/// A plan that is to be carried out.
pub struct Work {
    writing: Writing,
    pub key: Key,
    pub actions: Vec<Action>,
}

impl Work {
    /// What `leading` is to write for a key, one write after another.
    pub fn new(controller: &'static dyn Controller, leading: Leading, key: Key, actions: Vec<Action>) -> Work {
        Work { writing: Writing::new(controller, leading, 1), key, actions }
    }

    /// Writes. A panic in it is a failure: what it was about to write is not known to be written, and planned for again from what is there then.
    pub async fn carry_out(&self) -> Outcome {
        let (name, key) = (self.writing.controller.name(), &self.key);
        let outcome = supervise::caught_async(name, key, carry_out(&self.writing, key, &self.actions)).await;
        outcome.unwrap_or_else(|_| Outcome { revision: self.writing.leading.api.store().revision(), failed: true })
    }
}

impl Worker {
    /// Knows of no key yet, and writes at most `writes_max` objects at once; what was counted before is counted on.
    pub fn new(controller: &'static dyn Controller, leading: Leading, writes_max: usize, counts: Counts) -> Worker {
        Worker { writing: Writing::new(controller, leading, writes_max), runner: Runner::counting_on(counts) }
    }

    fn now(&self) -> Timestamp {
        self.writing.leading.api.outside().now()
    }

    /// The keys that news concern come up.
    ///
    /// # Errors
    /// What a change concerns could not be told.
    pub fn hear(&mut self, changes: &Changes) -> Result<(), Mistake> {
        let Changes::These(changes) = changes else {
            return if bug!("missed_news_forgotten") { Ok(()) } else { self.look_at_everything() };
        };
        let controller = self.writing.controller;
        let reads = controller.reads();
        let mut concerning = changes.iter().filter(|change| reads.concerns(&change.resource)).peekable();
        if concerning.peek().is_none() {
            return Ok(());
        }
        let (now, view) = (self.now(), self.writing.leading.view.read());
        let mut heard = Ok(());
        for change in concerning {
            match supervise::caught(controller.name(), &change.key, || controller.keys(&view, change)) {
                Ok(keys) => keys.into_iter().for_each(|key| self.runner.add(key, now)),
                Err(_) => heard = Err(Mistake),
            }
        }
        heard
    }

    /// Every key comes up.
    ///
    /// # Errors
    /// The keys could not be told.
    pub fn look_at_everything(&mut self) -> Result<(), Mistake> {
        let (controller, now) = (self.writing.controller, self.now());
        let view = self.writing.leading.view.read();
        let all = supervise::caught(controller.name(), &"all keys", || controller.all(&view)).map_err(|_| Mistake)?;
        all.into_iter().for_each(|key| self.runner.add(key, now));
        Ok(())
    }

    /// Plans for the next keys, from the view as it is: what is to be written, and whether there may be more to plan for.
    pub fn plan(&mut self) -> (Vec<Work>, bool) {
        let mut work = Vec::new();
        let leading = self.writing.leading.clone();
        let (view, usage) = (leading.view.read(), leading.api.usage());
        // After the view: a node that is heard of again is given leave only when the view shows it untainted (`skiff_fleet::Lessor`), so that none has leave which counts as silent here.
        let liveness = leading.liveness.borrow().clone();
        if view.revision < leading.from_revision && !bug!("begins_with_an_old_view") {
            return (work, false);
        }
        self.runner.reached(view.revision, self.now());
        for _ in 0..PLANS_AT_ONCE {
            let now = self.now();
            let controller = self.writing.controller;
            let Some(key) = self.runner.next(now) else { return (work, false) };
            let context = Context {
                view: &view,
                now,
                settings: &leading.settings,
                liveness: &liveness,
                reached: &*leading.reached,
                usage: &usage,
            };
            let planned = supervise::caught(controller.name(), &key, || controller.plan(&context, &key));
            // A key that cannot be planned for is set aside; the others must not wait for it.
            let Ok(Plan { actions, again_at }) = planned else {
                self.runner.failed(&key, now);
                continue;
            };
            if actions.is_empty() {
                self.runner.settled(&key, again_at, self.now());
                continue;
            }
            self.runner.acts(&key, again_at);
            work.push(Work { writing: self.writing.clone(), key, actions });
        }
        (work, true)
    }

    /// A plan's writes have ended.
    pub fn wrote(&mut self, key: &Key, outcome: Outcome) {
        let now = self.now();
        self.runner.wrote(key, outcome, now);
    }

    /// Whether a key waits for the view to go on.
    pub fn is_waiting(&self) -> bool {
        self.runner.is_waiting()
    }

    /// The soonest time at which there may be something to plan for though nothing happens.
    pub fn next_due(&mut self) -> Option<Timestamp> {
        self.runner.next_due()
    }

    /// Keys that are ready, and those whose writes are under way.
    pub fn load(&self) -> (usize, usize) {
        self.runner.load()
    }

    pub fn counts(&self) -> &Counts {
        &self.runner.counts
    }
}
