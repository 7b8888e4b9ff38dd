//! Whoever leads: the product's own workers and placer, and what of them is under way.
//!
//! A leader may end at any moment, and another server leads, whose view is behind in its own way. What the last one had planned is lost, or is written late:
//! then by a term that is over, and the store must refuse it. Between its end and the next leader's beginning its writes still count. Writes fail, and who is
//! slow misses news.

use crate::invariants::{FENCED, Violation};
use crate::nodes::Node;
use crate::servers::SERVERS;
use crate::world::{Event, World};
use jiff::Timestamp;
use skiff_api::fencing::{LAPSED_MS, is_marked};
use skiff_fleet::Renewals;
use skiff_manager::{Leading, Outcome, Work, Worker};
use skiff_reconcile::{CONTROLLERS, Liveness, NodeLiveness};
use skiff_scheduler::Decision;
use skiff_server::{Placer, Placing};
use skiff_view::{Change, Changes, Key, Resource};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::{self, error::TryRecvError};
use tokio::sync::watch;

/// Decisions of the scheduler that are carried out at once.
const ROOM: usize = 16;

/// So many writes of a thousand fail, and so many batches of news are missed.
const FAILING: u64 = 20;
const MISSED: u64 = 10;

pub struct Leader {
    /// Which server it is.
    pub server: usize,
    leading: Leading,
    judged: watch::Sender<Arc<Liveness>>,
    workers: Vec<(Worker, broadcast::Receiver<Changes>)>,
    placer: Placer,
    placer_news: broadcast::Receiver<Changes>,
    placing: usize,
    renewals: Renewals,
    /// When each controller has its next turn, and last the scheduler.
    turns_ms: Vec<i64>,
    begun: Timestamp,
}

/// The scheduler's place among the controllers.
const PLACER: usize = CONTROLLERS.len();
/// No turn is due.
const NEVER: i64 = i64::MAX;

/// Something that a leader has to do.
pub enum Pending {
    /// A controller hears and plans, or the scheduler hears and decides.
    Turn(usize),
    Write(usize, Box<Work>),
    Wrote(usize, Key, Outcome),
    Bind(Box<Placing>),
    Bound(skiff_server::Outcome),
}

/// All news that is there; what was missed means everything.
fn drain(news: &mut broadcast::Receiver<Changes>, missed: bool) -> Vec<Changes> {
    let mut heard = Vec::new();
    if missed && !news.is_empty() {
        while !matches!(news.try_recv(), Err(TryRecvError::Empty | TryRecvError::Closed)) {}
        heard.push(Changes::Everything);
    }
    loop {
        match news.try_recv() {
            Ok(changes) => heard.push(changes),
            Err(TryRecvError::Lagged(_)) => heard.push(Changes::Everything),
            Err(TryRecvError::Empty | TryRecvError::Closed) => return heard,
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
        world.tell(&format!("leader {} begins, server {server}", world.epoch));
        world.checks.led(Some(world.now_ms));
        // Who leads is the better connected.
        (0..world.servers[server].behind()).for_each(|_| world.soon(400, Event::Deliver(server)));
        let (judged, liveness) = watch::channel(Arc::new(Liveness::default()));
        let leading = Leading {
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
            let news = leading.changes.subscribe();
            let mut worker = Worker::new(*controller, leading.clone(), 1, Default::default());
            let _ = worker.look_at_everything();
            (worker, news)
        };
        let workers = CONTROLLERS.iter().map(worker).collect();
        let placer_news = leading.changes.subscribe();
        let placer = Placer::new(leading.clone());
        let begun = world.now();
        let turns_ms = vec![NEVER; PLACER + 1];
        let renewals = Renewals::default();
        renewals.lead(world.epoch, leading.from_revision);
        let leader =
            Leader { server, leading, judged, workers, placer, placer_news, placing: 0, renewals, turns_ms, begun };
        world.leader = Some(leader);
        Leader::wake_all(world);
        world.after(100, Event::Judge);
        world.after(LAPSED_MS as i64, Event::Judge);
    }

    /// Whether a node that comes back may start members again.
    pub fn gives_leave(&self, term: u64, node: &str) -> bool {
        let view = self.leading.view.read();
        let is_marked = view.nodes.get(&Key::new("", node)).is_some_and(|node| is_marked(node));
        self.renewals.renew(node, term, is_marked, view.revision).is_some()
    }

    /// Everybody hears before long that there is news, each after a time of its own.
    pub fn wake_all(world: &mut World) {
        for who in 0..=PLACER {
            Leader::wake(world, who, 60);
        }
    }

    /// Somebody has a turn before long.
    fn wake(world: &mut World, who: usize, most_ms: u64) {
        let wait = world.rng.below(most_ms) as i64;
        Leader::turn_in(world, who, wait);
    }

    /// Somebody has a turn after so long, or sooner: like a task, it waits for one time only.
    fn turn_in(world: &mut World, who: usize, wait_ms: i64) {
        let (at, epoch) = (world.now_ms.saturating_add(wait_ms), world.epoch);
        let Some(turn) = world.leader.as_mut().map(|leader| &mut leader.turns_ms[who]) else { return };
        if at < *turn {
            *turn = at;
            world.after(wait_ms, Event::Leader(epoch, Pending::Turn(who)));
        }
    }

    fn turn(world: &mut World, who: usize) {
        let Some(turn) = world.leader.as_mut().map(|leader| &mut leader.turns_ms[who]) else { return };
        if *turn > world.now_ms {
            // It had a sooner one.
            return;
        }
        *turn = NEVER;
        if who == PLACER { Leader::place(world) } else { Leader::run(world, who) }
    }

    fn soon(world: &mut World, most_ms: u64, pending: Pending) {
        let epoch = world.epoch;
        world.soon(most_ms, Event::Leader(epoch, pending));
    }

    /// Its process ends in the middle of everything.
    pub fn end(world: &mut World) {
        if !world.calm && world.leader.take().is_some() {
            world.tell("the leader ends");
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
            Pending::Turn(who) if leads => Leader::turn(world, who),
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
                    leader.placer.learn(outcome, elapsed);
                    Leader::wake(world, PLACER, 5);
                }
            }
            // Its process is gone.
            Pending::Turn(_) | Pending::Wrote(..) | Pending::Bound(_) => {}
        }
        Ok(())
    }

    fn elapsed(&self, now: Timestamp) -> Duration {
        Duration::try_from(now.duration_since(self.begun)).unwrap_or(Duration::ZERO)
    }

    fn run(world: &mut World, index: usize) {
        let (now, missed) = (world.now(), world.rng.chance(MISSED));
        let Some(leader) = &mut world.leader else { return };
        let (worker, news) = &mut leader.workers[index];
        for changes in drain(news, missed) {
            let _ = worker.hear(&changes);
        }
        let (work, more) = worker.plan();
        let due = worker.next_due();
        for work in work {
            world.tell(&format!("{} plans {} writes for {}", CONTROLLERS[index].name(), work.actions.len(), work.key));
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
        let (now, missed) = (world.now(), world.rng.chance(MISSED));
        let Some(leader) = &mut world.leader else { return };
        for changes in drain(&mut leader.placer_news, missed) {
            leader.placer.note(changes);
        }
        let elapsed = leader.elapsed(now);
        let placings = leader.placer.decide(elapsed, ROOM.saturating_sub(leader.placing));
        leader.placing += placings.len();
        let due = leader.placer.next_due().filter(|_| leader.placing < ROOM);
        for placing in placings {
            world.tell(&format!("the scheduler decides {:?}", placing.decision));
            Leader::soon(world, 200, Pending::Bind(Box::new(placing)));
        }
        if let Some(due) = due {
            let wait = due.saturating_sub(elapsed).as_millis() as i64;
            Leader::turn_in(world, PLACER, wait.max(1));
        }
    }

    /// Whether what a leader that has ended had under way is written all the same.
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
            let mut outcome = work.carry_out().await;
            if fails {
                outcome = Outcome { revision: world.api.store().revision(), failed: true };
            }
            world.tell(&format!("{name} wrote for {}: {outcome:?}", work.key));
            Leader::soon(world, 50, Pending::Wrote(index, work.key, outcome));
        } else if epoch == world.epoch {
            // Its process ended in the middle of it.
            let done = world.rng.below(work.actions.len() as u64 + 1) as usize;
            work.actions.truncate(done);
            if Leader::is_late(world) {
                let outcome = work.carry_out().await;
                world.tell(&format!("{name} had written for {}, at its end: {outcome:?}", work.key));
            }
        } else if let Some(leading) = Leader::stale(world) {
            let key = work.key.clone();
            let late = Work::new(CONTROLLERS[index], leading, work.key.clone(), work.actions);
            let outcome = late.carry_out().await;
            world.tell(&format!("{name} would write late for {key}: {outcome:?}"));
            Leader::refused(world, &format!("{name} wrote for {key}"))?;
        }
        Ok(())
    }

    async fn bind(world: &mut World, epoch: u64, placing: Placing) -> Result<(), Violation> {
        if epoch == world.epoch && world.leader.is_some() && Leader::fails(world) {
            let outcome = refusal(placing.decision);
            world.tell(&format!("the scheduler could not write: {outcome:?}"));
            Leader::soon(world, 50, Pending::Bound(outcome));
        } else if epoch == world.epoch && (world.leader.is_some() || Leader::is_late(world)) {
            let outcome = placing.carry_out().await;
            world.tell(&format!("the scheduler wrote: {outcome:?}"));
            Leader::soon(world, 50, Pending::Bound(outcome));
        } else if epoch != world.epoch
            && let Some(leading) = Leader::stale(world)
        {
            let outcome = Placing::new(leading, placing.decision.clone()).carry_out().await;
            world.tell(&format!("the scheduler would write late: {outcome:?}"));
            Leader::refused(world, &format!("the scheduler wrote {:?}", placing.decision))?;
        }
        Ok(())
    }

    /// A leading of a term that is not the one of the store: which of two terms is the later one makes no difference to a fence.
    fn stale(world: &World) -> Option<Leading> {
        let leading = &world.leader.as_ref()?.leading;
        Some(Leading { term: leading.term + 1, ..leading.clone() })
    }

    /// Every other write was taken in when it was made: what is new was written by the term that is over.
    fn refused(world: &World, what: &str) -> Result<(), Violation> {
        match world.api.store().revision() == world.truth.revision {
            true => Ok(()),
            false => Err(Violation::new(FENCED, what)),
        }
    }

    /// Tells the leader who is live.
    pub fn judge(world: &mut World) {
        let now = world.now();
        let exists = |name: &String| world.truth.nodes.get(&Key::new("", name.as_str())).is_some();
        let silent = world.nodes.list.iter().filter(|n| n.silent && exists(&n.name)).map(|n| n.name.clone());
        let silent: BTreeSet<_> = silent.collect();
        world.checks.heard(&world.truth, silent, world.now_ms);
        let Some(leader) = &mut world.leader else { return };
        // A leader counts silence from its own beginning.
        let led_ms = now.duration_since(leader.begun).as_millis() as i64;
        let now_ms = world.now_ms;
        let lapsed = |node: &Node| led_ms.min(now_ms - node.down_ms) >= LAPSED_MS as i64;
        let state = |node: &Node| match node.silent {
            true => NodeLiveness::Lost { since: now, lapsed: lapsed(node) },
            false => NodeLiveness::Live,
        };
        let down: Vec<_> = world.nodes.list.iter().map(|n| (n.name.clone(), state(n))).collect();
        let old = leader.judged.borrow().clone();
        let there = leader.leading.view.read();
        let known = down.into_iter().filter(|(name, _)| there.nodes.get(&Key::new("", name)).is_some());
        let new = old.next(known, now);
        if new == *old {
            return;
        }
        let differs = new.0.iter().filter(|(name, state)| old.0.get(*name) != Some(*state));
        let changes: Vec<Change> = differs
            .map(|(name, _)| Change::beside_the_store(Resource::new("", "v1", "nodes"), Key::new("", name)))
            .collect();
        let new = Arc::new(new);
        leader.judged.send_replace(new.clone());
        new.0.keys().for_each(|name| leader.renewals.judged(name, new.lost_since(name).is_some()));
        let _ = leader.leading.changes.send(Changes::These(changes.into()));
        Leader::wake_all(world);
    }
}

/// What the scheduler hears where nothing was written.
fn refusal(decision: Decision) -> skiff_server::Outcome {
    let why = "the store is busy".to_owned();
    match decision {
        Decision::Bind { pod, uid, .. } | Decision::Preempt { pod, uid, .. } => {
            skiff_server::Outcome::Refused { pod, uid, why }
        }
        Decision::Unschedulable { pod, uid, .. } | Decision::Failed { pod, uid, .. } => {
            skiff_server::Outcome::NotTold { pod, uid, why }
        }
    }
}
