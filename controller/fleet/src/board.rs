//! The one [`Interest`] of a server, kept by a task and shared by all sessions.

use crate::beats::Beats;
use crate::interest::{Interest, Mark, Moment, Update, Whole, Woken};
use skiff_view::{Change, Changes, SharedView, View};
use std::cell::OnceCell;
use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::{Duration, Instant};
use tokio::sync::broadcast::error::TryRecvError;
use tokio::sync::{broadcast, watch};

/// While a deletion waits for acknowledgements, it is looked at this often even without news: a node may have fallen silent.
const DRAIN_LOOK: Duration = Duration::from_millis(100);

/// All nodes' acknowledgements are gone through this often at most, however many pods are asked for.
const COUNT_EVERY: Duration = Duration::from_millis(5);

/// News that concern everyone cost this much at each session, so the more there are, the further apart they come: as many as leave most of a processor free.
const TO_EACH: Duration = Duration::from_micros(40);

/// What there is to tell, and who is woken when that grows. Clones are the same one.
#[derive(Clone, Default)]
pub struct Board {
    inner: Arc<Inner>,
}

struct Inner {
    interest: RwLock<Interest>,
    everyone: watch::Sender<Mark>,
    /// Sessions that are open, by node.
    nodes: Mutex<HashMap<String, watch::Sender<Mark>>>,
    revision: watch::Sender<u64>,
}

impl Default for Inner {
    fn default() -> Self {
        Inner {
            interest: RwLock::default(),
            everyone: watch::Sender::new(0),
            nodes: Mutex::default(),
            revision: watch::Sender::new(0),
        }
    }
}

/// News that are not taken in yet.
#[derive(Default)]
struct Heard {
    batches: Vec<Arc<[Change]>>,
    /// Some were missed, or the view began anew.
    everything: bool,
}

/// A view with all the news that led to it, no more and no less: what is told of as of its revision is all in it, and nothing newer. None when there are no more news.
async fn moment(
    view: &SharedView,
    revision: &mut watch::Receiver<u64>,
    news: &mut broadcast::Receiver<Changes>,
    heard: &mut Heard,
) -> Option<Arc<View>> {
    loop {
        let now = view.read();
        // A view is there first, then its news, then its revision.
        revision.wait_for(|reached| *reached >= now.revision).await.ok()?;
        loop {
            match news.try_recv() {
                Ok(Changes::These(changes)) => heard.batches.push(changes),
                Ok(Changes::Everything) | Err(TryRecvError::Lagged(_)) => heard.everything = true,
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Closed) => return None,
            }
        }
        if Arc::ptr_eq(&view.read(), &now) {
            return Some(now);
        }
    }
}

/// When everyone is told: at once after a pause, and then so far apart as there are sessions.
#[derive(Default)]
struct Pace {
    told_at: Option<Instant>,
    /// There are news that not everyone was woken for.
    waits: bool,
    sessions: u32,
}

impl Pace {
    /// When it is time; in the past after a pause.
    fn due(&self, now: Instant) -> Instant {
        self.told_at.map_or(now, |at| at + TO_EACH * self.sessions)
    }

    /// Whether everyone is woken now.
    fn begins(&mut self, news: bool, sessions: usize, now: Instant) -> bool {
        self.sessions = u32::try_from(sessions).unwrap_or(u32::MAX);
        self.waits |= news;
        let begins = self.waits && self.due(now) <= now;
        if begins {
            (self.told_at, self.waits) = (Some(now), false);
        }
        begins
    }
}

/// How a session hears of news.
pub struct Ear {
    everyone: watch::Receiver<Mark>,
    own: watch::Receiver<Mark>,
}

impl Ear {
    /// What comes from now on wakes [`Ear::news`].
    pub fn begin(&mut self) {
        self.everyone.borrow_and_update();
        self.own.borrow_and_update();
    }

    /// Returns when there is something new since [`Ear::begin`]; false when there will be nothing any more. Cancel safe.
    pub async fn news(&mut self) -> bool {
        tokio::select! {
            changed = self.everyone.changed() => changed.is_ok(),
            changed = self.own.changed() => changed.is_ok(),
        }
    }
}

impl Board {
    fn nodes(&self) -> MutexGuard<'_, HashMap<String, watch::Sender<Mark>>> {
        self.inner.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What a node has not been told since a mark; None where the cluster has no such node.
    pub fn since(&self, node: &str, mark: Option<Mark>) -> Option<Update> {
        self.inner.interest.read().unwrap_or_else(PoisonError::into_inner).since(node, mark)
    }

    /// Hears what is new for a node.
    pub fn listen(&self, node: &str) -> Ear {
        let mut nodes = self.nodes();
        nodes.retain(|_, open| open.receiver_count() > 0);
        let own = nodes.entry(node.to_owned()).or_insert_with(|| watch::Sender::new(0)).subscribe();
        Ear { everyone: self.inner.everyone.subscribe(), own }
    }

    /// The revision up to which everything is told.
    pub fn revision(&self) -> watch::Receiver<u64> {
        self.inner.revision.subscribe()
    }

    /// Gives what says of a pod, by its uid, whether every live node has taken in that it is an endpoint. A node that comes later takes nothing back.
    pub fn reached(&self, view: SharedView, beats: Arc<Beats>) -> impl Fn(&str) -> bool + Send + Sync + use<> {
        let (inner, counted) = (self.inner.clone(), Mutex::new((0, Instant::now())));
        move |uid| {
            let offered_at = inner.interest.read().unwrap_or_else(PoisonError::into_inner).offered_at(uid);
            let Some(offered_at) = offered_at else { return false };
            let (acknowledged, at) = &mut *counted.lock().unwrap_or_else(PoisonError::into_inner);
            if *acknowledged < offered_at && at.elapsed() >= COUNT_EVERY {
                *at = Instant::now();
                let view = view.read();
                let least = beats.least_applied(view.nodes.iter().map(|(key, _)| key.name.as_str()), *at);
                *acknowledged = least.min(view.revision).max(*acknowledged);
            }
            *acknowledged >= offered_at
        }
    }

    /// Keeps the interest in step with the view, until that ends; `whole` gives the objects of which the view knows.
    pub async fn keep(
        self,
        view: SharedView,
        whole: Arc<Whole>,
        mut news: broadcast::Receiver<Changes>,
        beats: Arc<Beats>,
    ) {
        let mut revision = view.revision.clone();
        let mut acknowledgements = beats.acknowledgements();
        if revision.wait_for(|reached| *reached > 0).await.is_err() {
            return;
        }
        let mut heard = Heard { everything: true, batches: Vec::new() };
        let mut pace = Pace::default();
        loop {
            acknowledgements.borrow_and_update();
            let Some(now) = moment(&view, &mut revision, &mut news, &mut heard).await else { return };
            let (woken, waits) = self.look(&now, &*whole, &beats, std::mem::take(&mut heard));
            self.wake(&woken, &mut pace);
            self.inner.revision.send_replace(now.revision);
            tokio::select! {
                changed = revision.changed() => if changed.is_err() { return },
                _ = acknowledgements.changed(), if waits => {}
                () = tokio::time::sleep(DRAIN_LOOK), if waits => {}
                () = tokio::time::sleep_until(pace.due(Instant::now()).into()), if pace.waits => {}
            }
        }
    }

    /// Takes in what is new: whom it concerns, and whether somebody waits for acknowledgements.
    fn look(&self, view: &View, whole: &Whole, beats: &Beats, heard: Heard) -> (Vec<Woken>, bool) {
        let now = Instant::now();
        // All nodes are asked, so only when a deletion waits for them.
        let least = OnceCell::new();
        let known = || view.nodes.iter().map(|(key, _)| key.name.as_str());
        let acknowledged = |revision| *least.get_or_init(|| beats.least_applied(known(), now)) >= revision;
        let reached = view.revision;
        let moment = Moment { view, whole, now, acknowledged: &acknowledged };
        let mut interest = self.inner.interest.write().unwrap_or_else(PoisonError::into_inner);
        let mut woken = Vec::new();
        if heard.everything {
            woken.push(interest.reset(&moment, reached));
        } else {
            for change in heard.batches.iter().flat_map(|batch| batch.iter()) {
                // An object that cannot be told must not keep the others from their nodes.
                let one = AssertUnwindSafe(|| interest.take(&moment, [change], reached));
                match std::panic::catch_unwind(one) {
                    Ok(one) => woken.push(one),
                    Err(_) => {
                        tracing::error!(key = %change.key, "this is a bug of Skiff, please report it: the object is not told to nodes")
                    }
                }
            }
            interest.reached(reached);
            woken.push(interest.look_at_waiting(&moment));
        }
        (woken, interest.is_waiting())
    }

    fn wake(&self, woken: &[Woken], pace: &mut Pace) {
        let nodes = self.nodes();
        if pace.begins(woken.iter().any(|one| one.everyone), nodes.len(), Instant::now()) {
            self.inner.everyone.send_modify(|n| *n += 1);
        }
        for node in woken.iter().flat_map(|one| &one.nodes) {
            if let Some(open) = nodes.get(node) {
                open.send_modify(|n| *n += 1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everyone_hears_at_once_after_a_pause_and_then_by_turns() {
        let (begun, mut pace) = (Instant::now(), Pace::default());
        let mut check = |at_ms: u64, news: bool, expect: bool| {
            assert_eq!(pace.begins(news, 1000, begun + Duration::from_millis(at_ms)), expect, "{at_ms}");
        };
        check(0, false, false);
        check(0, true, true);
        check(10, true, false);
        check(20, false, false);
        // Nothing new, but something that was not told yet.
        check(40, false, true);
        check(100, false, false);
        check(101, true, true);
    }
}
