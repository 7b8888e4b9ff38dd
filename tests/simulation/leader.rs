//! The simulated control plane leader: the real controller workers and scheduler, and their in-flight writes.
//!
//! A leader may crash at any moment, and another server takes over with its own lagging view. The old leader's planned
//! writes are lost or arrive late with a stale term, which the store must reject. Until the next leader starts, they
//! still apply. Writes can fail, and slow readers miss changes.

use crate::invariants::{FENCED, Violation};
use crate::nodes::Node;
use crate::servers::SERVERS;
use crate::world::{Event, World};
use jiff::Timestamp;
use skiff_failover::fencing::{LAPSED_MS, is_lease_withheld};
use skiff_fleet::Renewals;
use skiff_manager::{LeaderContext, Outcome, Work, Worker};
use skiff_reconcile::{CONTROLLERS, Liveness, NodeLiveness, Stage};
use skiff_scheduler::Decision;
use skiff_server::{Placement, Placer};
use skiff_view::{Change, Changes, Key, Resource};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::{self, error::TryRecvError};
use tokio::sync::watch;

/// The maximum scheduler decisions in flight.
const PLACING_MAX: usize = 16;

/// Per thousand: the writes that fail, and the change batches that are missed.
const FAILING: u64 = 20;
const MISSED: u64 = 10;

pub struct Leader {
    /// The server's index.
    pub server: usize,
    leading: LeaderContext,
    liveness_tx: watch::Sender<Arc<Liveness>>,
    workers: Vec<(Worker, broadcast::Receiver<Changes>)>,
    placer: Placer,
    placer_changes: broadcast::Receiver<Changes>,
    placing: usize,
    renewals: Renewals,
    /// The next turn of each controller, followed by the scheduler's.
    turns_ms: Vec<i64>,
    started: Timestamp,
}

/// The scheduler's index, after the controllers.
const PLACER: usize = CONTROLLERS.len();
/// No turn is due.
const NEVER: i64 = i64::MAX;

/// Pending leader work.
pub enum Pending {
    /// A controller or the scheduler reads changes and plans.
    Turn(usize),
    Write(usize, Box<Work>),
    Wrote(usize, Key, Outcome),
    Bind(Box<Placement>),
    Bound(skiff_server::PlacementOutcome),
}

/// Drains all pending changes. Missed ones become a full resync.
fn drain(changes_rx: &mut broadcast::Receiver<Changes>, missed: bool) -> Vec<Changes> {
    let mut received = Vec::new();
    if missed && !changes_rx.is_empty() {
        while !matches!(changes_rx.try_recv(), Err(TryRecvError::Empty | TryRecvError::Closed)) {}
        received.push(Changes::Everything);
    }
    loop {
        match changes_rx.try_recv() {
            Ok(changes) => received.push(changes),
            Err(TryRecvError::Lagged(_)) => received.push(Changes::Everything),
            Err(TryRecvError::Empty | TryRecvError::Closed) => return received,
        }
    }
}

impl Leader {
    pub fn begin(world: &mut World) {
        if world.leader.is_some() {
            return;
        }

        world.epoch += 1;
        let server = world.rng.below(SERVERS as u64) as usize;
        world.log(&format!("leader {} starts, server {server}", world.epoch));
        world.checks.led(Some(world.now_ms));
        // The leader's view catches up faster.
        (0..world.servers[server].behind()).for_each(|_| world.soon(400, Event::Deliver(server)));

        let (liveness_tx, liveness) = watch::channel(Arc::new(Liveness::default()));
        let leading = LeaderContext {
            api: world.api.clone(),
            term: world.api.store().leadership().borrow().term,
            from_revision: world.api.store().revision(),
            view: world.servers[server].view.clone(),
            changes: world.servers[server].changes.clone(),
            liveness,
            settings: world.settings.clone(),
            reached: Arc::new(|_| true),
            events: Arc::default(),
        };

        let worker = |controller: &&'static dyn skiff_reconcile::Controller| {
            let changes_rx = leading.changes.subscribe();
            let mut worker = Worker::new(*controller, leading.clone(), 1, Default::default());
            let _ = worker.resync_all();
            (worker, changes_rx)
        };
        let workers = CONTROLLERS.iter().map(worker).collect();
        let placer_changes = leading.changes.subscribe();
        let placer = Placer::new(leading.clone());

        let started = world.now();
        let turns_ms = vec![NEVER; PLACER + 1];
        let renewals = Renewals::default();
        renewals.lead(world.epoch, leading.from_revision);
        let leader = Leader {
            server,
            leading,
            liveness_tx,
            workers,
            placer,
            placer_changes,
            placing: 0,
            renewals,
            turns_ms,
            started,
        };
        world.leader = Some(leader);

        Leader::wake_all(world);
        world.after(100, Event::Judge);
        world.after(LAPSED_MS as i64, Event::Judge);
    }

    /// Whether a returning node gets a fencing lease.
    pub fn grants_lease(&self, term: u64, node: &str) -> bool {
        let view = self.leading.view.read();
        let object = view.nodes.get(&Key::new("", node));
        if object.is_some_and(|object| skiff_reconcile::has_orphaned_pods(&view, object)) {
            return false;
        }

        let is_marked = object.is_some_and(|object| is_lease_withheld(object));
        self.renewals.renew(node, term, is_marked, view.revision).is_some()
    }

    /// Wakes every controller and the scheduler, each after its own delay.
    pub fn wake_all(world: &mut World) {
        for index_of_worker in 0..=PLACER {
            Leader::wake(world, index_of_worker, 60);
        }
    }

    /// Schedules a turn after a random delay.
    fn wake(world: &mut World, index_of_worker: usize, most_ms: u64) {
        let wait = world.rng.below(most_ms) as i64;
        Leader::turn_in(world, index_of_worker, wait);
    }

    /// Schedules a turn after this delay, unless an earlier one is set. Like a task, each has one timer.
    fn turn_in(world: &mut World, index_of_worker: usize, wait_ms: i64) {
        let at = world.now_ms.saturating_add(wait_ms);
        let epoch = world.epoch;
        let Some(turn) = world.leader.as_mut().map(|leader| &mut leader.turns_ms[index_of_worker]) else { return };
        if at < *turn {
            *turn = at;
            world.after(wait_ms, Event::Leader(epoch, Pending::Turn(index_of_worker)));
        }
    }

    fn turn(world: &mut World, index_of_worker: usize) {
        let Some(turn) = world.leader.as_mut().map(|leader| &mut leader.turns_ms[index_of_worker]) else { return };
        if *turn > world.now_ms {
            // An earlier turn superseded this one.
            return;
        }
        *turn = NEVER;
        if index_of_worker == PLACER { Leader::place(world) } else { Leader::run(world, index_of_worker) }
    }

    fn soon(world: &mut World, most_ms: u64, pending: Pending) {
        let epoch = world.epoch;
        world.soon(most_ms, Event::Leader(epoch, pending));
    }

    /// Crashes the leader mid-operation.
    pub fn end(world: &mut World) {
        if !world.calm && world.leader.take().is_some() {
            world.log("the leader ends");
            world.checks.led(None);
            let most_ms = world.rng.pick(&[100, 2000]).unwrap_or(100);
            world.soon(most_ms, Event::LeaderBegins);
            world.soon(20_000, Event::LeaderEnds);
        }
    }

    pub async fn act(world: &mut World, epoch: u64, pending: Pending) -> Result<(), Violation> {
        let leads = epoch == world.epoch;
        match pending {
            Pending::Write(index, work) => Leader::write(world, epoch, index, *work).await?,
            Pending::Bind(placing) => Leader::bind(world, epoch, *placing).await?,
            Pending::Turn(index_of_worker) if leads => Leader::turn(world, index_of_worker),
            Pending::Wrote(index, key, outcome) if leads => {
                if let Some(leader) = &mut world.leader {
                    leader.workers[index].0.wrote(&key, outcome);
                    Leader::wake(world, index, 5);
                }
            }
            Pending::Bound(outcome) if leads => {
                if let Some(leader) = &mut world.leader {
                    leader.placing -= 1;
                    let elapsed = leader.elapsed(leader.leading.api.outside().now());
                    leader.placer.record_outcome(outcome, elapsed);
                    Leader::wake(world, PLACER, 5);
                }
            }

            // Its process is gone.
            Pending::Turn(_) | Pending::Wrote(..) | Pending::Bound(_) => {}
        }
        Ok(())
    }

    fn elapsed(&self, now: Timestamp) -> Duration {
        Duration::try_from(now.duration_since(self.started)).unwrap_or(Duration::ZERO)
    }

    fn run(world: &mut World, index: usize) {
        let now = world.now();
        let missed = world.rng.chance(MISSED);
        let Some(leader) = &mut world.leader else { return };
        let (worker, changes_rx) = &mut leader.workers[index];
        for changes in drain(changes_rx, missed) {
            let _ = worker.on_changes(&changes);
        }

        let (work, more) = worker.plan();
        let due = worker.next_due();

        for work in work {
            world.log(&format!("{} plans {} writes for {}", CONTROLLERS[index].name(), work.actions.len(), work.key));
            Leader::soon(world, 200, Pending::Write(index, Box::new(work)));
        }
        if more {
            Leader::wake(world, index, 5);
        } else if let Some(due) = due {
            let wait = i64::try_from(due.duration_since(now).as_millis()).unwrap_or(NEVER);
            Leader::turn_in(world, index, wait.max(1));
        }
    }

    fn place(world: &mut World) {
        let now = world.now();
        let missed = world.rng.chance(MISSED);
        let Some(leader) = &mut world.leader else { return };
        for changes in drain(&mut leader.placer_changes, missed) {
            leader.placer.note(changes);
        }

        let elapsed = leader.elapsed(now);
        let placings = leader.placer.decide(elapsed, PLACING_MAX.saturating_sub(leader.placing));
        leader.placing += placings.len();
        let due = leader.placer.next_due().filter(|_| leader.placing < PLACING_MAX);

        for placing in placings {
            world.log(&format!("the scheduler decides {:?}", placing.decision));
            Leader::soon(world, 200, Pending::Bind(Box::new(placing)));
        }
        if let Some(due) = due {
            let wait = due.saturating_sub(elapsed).as_millis() as i64;
            Leader::turn_in(world, PLACER, wait.max(1));
        }
    }

    /// Whether a crashed leader's in-flight write is still sent.
    fn is_late(world: &mut World) -> bool {
        world.leader.is_none() && world.rng.chance(500)
    }

    fn fails(world: &mut World) -> bool {
        !world.calm && world.rng.chance(FAILING)
    }

    async fn write(world: &mut World, epoch: u64, index: usize, mut work: Work) -> Result<(), Violation> {
        let name = CONTROLLERS[index].name();
        if epoch == world.epoch && world.leader.is_some() {
            let fails = Leader::fails(world);
            if fails {
                work.actions.truncate(world.rng.below(work.actions.len() as u64) as usize);
            }
            let mut outcome = work.execute().await;
            if fails {
                outcome = Outcome { revision: world.api.store().revision(), failed: true };
            }

            world.log(&format!("{name} wrote for {}: {outcome:?}", work.key));
            Leader::soon(world, 50, Pending::Wrote(index, work.key, outcome));
        } else if epoch == world.epoch {
            // The process crashed partway through the writes.
            let written = world.rng.below(work.actions.len() as u64 + 1) as usize;
            work.actions.truncate(written);
            if Leader::is_late(world) {
                let outcome = work.execute().await;
                world.log(&format!("{name} had written for {}, at its end: {outcome:?}", work.key));
            }
        } else if let Some(leading) = Leader::stale(world) {
            let key = work.key.clone();
            let late = Work::new(CONTROLLERS[index], leading, work.key.clone(), work.actions);
            let outcome = late.execute().await;
            world.log(&format!("{name} would write late for {key}: {outcome:?}"));
            Leader::expect_rejected(world, &format!("{name} wrote for {key}"))?;
        }
        Ok(())
    }

    async fn bind(world: &mut World, epoch: u64, placing: Placement) -> Result<(), Violation> {
        if epoch == world.epoch && world.leader.is_some() && Leader::fails(world) {
            let outcome = failed_outcome(placing.decision);
            world.log(&format!("the scheduler could not write: {outcome:?}"));
            Leader::soon(world, 50, Pending::Bound(outcome));
        } else if epoch == world.epoch && (world.leader.is_some() || Leader::is_late(world)) {
            let outcome = placing.execute().await;
            world.log(&format!("the scheduler wrote: {outcome:?}"));
            Leader::soon(world, 50, Pending::Bound(outcome));
        } else if epoch != world.epoch
            && let Some(leading) = Leader::stale(world)
        {
            let outcome = Placement::new(leading, placing.decision.clone()).execute().await;
            world.log(&format!("the scheduler would write late: {outcome:?}"));
            Leader::expect_rejected(world, &format!("the scheduler wrote {:?}", placing.decision))?;
        }
        Ok(())
    }

    /// A leader context with a term other than the store's. Fencing does not depend on which term is later.
    fn stale(world: &World) -> Option<LeaderContext> {
        let leading = &world.leader.as_ref()?.leading;
        Some(LeaderContext { term: leading.term + 1, ..leading.clone() })
    }

    /// All other writes were ingested when they were made, so any new revision came from the stale term.
    fn expect_rejected(world: &World, what: &str) -> Result<(), Violation> {
        match world.api.store().revision() == world.truth.revision {
            true => Ok(()),
            false => Err(Violation::new(FENCED, what)),
        }
    }

    /// Updates the leader's node liveness.
    pub fn judge(world: &mut World) {
        let now = world.now();
        let exists = |name: &String| world.truth.nodes.get(&Key::new("", name.as_str())).is_some();
        let silent = world.nodes.list.iter().filter(|n| n.silent && exists(&n.name)).map(|n| n.name.clone());
        let silent: BTreeSet<_> = silent.collect();
        world.checks.set_lost_nodes(&world.truth, silent, world.now_ms);

        let Some(leader) = &mut world.leader else { return };
        // A leader measures missing heartbeats from its own start.
        let led_ms = now.duration_since(leader.started).as_millis() as i64;
        let now_ms = world.now_ms;
        let lapsed = |node: &Node| led_ms.min(now_ms - node.down_ms) >= LAPSED_MS as i64;
        let state = |node: &Node| match node.silent {
            // The grace period is as short as the lease, so that a run passes through both stages.
            true if lapsed(node) => NodeLiveness::Silent { stage: Stage::Unreachable, since: now, lapsed: true },
            true => NodeLiveness::Silent { stage: Stage::Suspected, since: now, lapsed: false },
            false => NodeLiveness::Live,
        };

        let down: Vec<_> = world.nodes.list.iter().map(|n| (n.name.clone(), state(n))).collect();
        let old = leader.liveness_tx.borrow().clone();
        let view = leader.leading.view.read();
        let known = down.into_iter().filter(|(name, _)| view.nodes.get(&Key::new("", name)).is_some());
        let new = old.next(known, now);
        if new == *old {
            return;
        }

        let differs = new.0.iter().filter(|(name, state)| old.0.get(*name) != Some(*state));
        let changes: Vec<Change> =
            differs.map(|(name, _)| Change::synthetic(Resource::new("", "v1", "nodes"), Key::new("", name))).collect();

        let new = Arc::new(new);
        leader.liveness_tx.send_replace(new.clone());
        new.0.keys().for_each(|name| leader.renewals.set_liveness(name, new.lost_since(name).is_some()));
        let _ = leader.leading.changes.send(Changes::These(changes.into()));
        Leader::wake_all(world);
    }
}

/// The scheduler's outcome for a failed write.
fn failed_outcome(decision: Decision) -> skiff_server::PlacementOutcome {
    let reason = "the store is busy".to_owned();
    match decision {
        Decision::Bind { pod, uid, .. } | Decision::Preempt { pod, uid, .. } => {
            skiff_server::PlacementOutcome::Rejected { pod, uid, reason }
        }
        Decision::Unschedulable { pod, uid, .. } | Decision::Failed { pod, uid, .. } => {
            skiff_server::PlacementOutcome::StatusNotWritten { pod, uid, reason }
        }
    }
}
