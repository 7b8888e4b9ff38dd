//! A server: the product's heartbeats, judge and renewals, by a view that is behind. One that has led never learns that its term is over.

use crate::controller::{Plan, Plans};
use crate::rng::Rng;
use crate::timeline::{Clock, Event, NODES, Stored, Timeline};
use jiff::Timestamp;
use skiff_fleet::{Beats, Renewals};
use skiff_reconcile::Liveness;
use skiff_server::Judge;
use std::time::{Duration, Instant};

pub struct Server {
    /// The process is stopped until then.
    pub paused_ms: u64,
    /// The revision that its view shows.
    pub sees: usize,
    pub leading: Option<Leading>,
    clock: Clock,
    beats: Beats,
    begun: Instant,
    renewals: Renewals,
}

pub struct Leading {
    pub term: u64,
    /// For each node, the revision that the view must show before the next plan: that of the last one's writes.
    pub awaited: [usize; NODES.len()],
    judge: Judge,
    liveness: Liveness,
}

impl Server {
    pub fn new(rng: &mut Rng) -> Server {
        let (clock, beats, begun) = (Clock::new(rng), Beats::new(Default::default()), Instant::now());
        beats.listen_anew(begun);
        Server { paused_ms: 0, sees: 0, leading: None, clock, beats, begun, renewals: Renewals::default() }
    }

    fn now(&self, true_ms: u64) -> Instant {
        self.begun + Duration::from_millis(self.clock.shows(true_ms))
    }

    pub fn leads_in(&self, term: u64) -> bool {
        self.leading.as_ref().is_some_and(|leading| leading.term == term)
    }

    pub fn hear(&self, node: usize, true_ms: u64) {
        self.beats.beat(NODES[node], 0, false, self.now(true_ms));
    }

    /// What a node must know to go on; None: it gets no leave.
    pub fn leave(&self, node: usize, term: u64, history: &[Stored]) -> Option<u64> {
        self.renewals.renew(NODES[node], term, history[self.sees].marked[node], self.sees as u64)
    }

    pub fn lead(&mut self, term: u64, revision: usize, true_ms: u64) {
        let judge = Judge::begin(&self.beats, self.now(true_ms));
        self.renewals.lead(term, revision as u64);
        self.leading = Some(Leading { term, awaited: [revision; NODES.len()], judge, liveness: Liveness::default() });
    }

    /// Judges, and plans for each node whose last plan it has seen carried out.
    pub fn judge(&mut self, plans: &Plans, history: &[Stored], time: &mut Timeline) {
        // The calendar is set anew at each look.
        let at = Timestamp::from_second(time.rng.below(1 << 31) as i64).expect("a time");
        let (now, seen) = (self.now(time.now_ms), history[self.sees]);
        let Some(leading) = &mut self.leading else { return };
        leading.liveness = leading.judge.next(&self.beats, NODES.into_iter(), &leading.liveness, (now, at));
        for (node, name) in NODES.into_iter().enumerate() {
            self.renewals.judged(name, leading.liveness.lost_since(name).is_some());
            let mut plan = plans.of(&leading.liveness, name, seen.marked[node]);
            plan.moves &= seen.node == node;
            if plan != Plan::default() && leading.awaited[node] <= self.sees {
                leading.awaited[node] = usize::MAX;
                time.send(Event::Write { term: leading.term, node, pod: seen.pod, plan });
            }
        }
    }
}
