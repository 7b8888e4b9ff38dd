//! The open connections of all ports. Admits connections and requests within the limits, makes room at a limit, and
//! remembers that it was reached.
//!
//! A request below the limits changes only a few counters. The connections are searched when there is no room, and a
//! search closes enough of them to be rare.

use crate::listener::activity::{Activity, Observation};
use crate::listener::eviction::{self, Candidate, Patience};
use crate::listener::limits::ClientLimits;
use crate::listener::quota::{Charge, Quota, SiteLoad, SiteName};
use crate::routing::site::RouteRule;
use parking_lot::Mutex;
use skiff_daemon::limiter::{Limiter, Slot, source_of};
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

/// One search closes up to this fraction of the capacity.
const CLOSED_PER_SEARCH_DIVISOR: usize = 64;
/// The pause after a search that found nothing to close.
const SEARCH_INTERVAL: Duration = Duration::from_millis(250);
/// A limit counts as reached for this long after the last time, so that a flood is one report.
const REPORTED_FOR: Duration = Duration::from_secs(60);

/// A report that the proxy has recently been at a limit while one site had the most connections.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Crowding {
    pub capacity: usize,
    /// `None` for the connections that had not named a site.
    pub site: Option<SiteName>,
    /// The number of those connections.
    pub held: usize,
    /// The connections that were closed to make room.
    pub closed_idle: u64,
    pub closed_slow: u64,
    /// Whether a request has been rejected, because no connection could be closed for it.
    pub is_rejecting: bool,
}

struct Episode {
    crowding: Crowding,
    reached_at: Instant,
    rejected_at: Option<Instant>,
}

type OpenConnections = Arc<Mutex<HashMap<usize, Arc<Activity>>>>;

pub struct ConnectionLimiter {
    limits: ClientLimits,
    slots: Arc<Semaphore>,
    per_source: Limiter,
    quota: Quota,
    /// Keyed by the address of the value.
    open: OpenConnections,
    episodes: Mutex<BTreeMap<Option<SiteName>, Episode>>,
}

/// A connection's place among the open ones, until dropped.
pub struct Place {
    pub activity: Arc<Activity>,
    /// Its share of its source address's limit.
    pub source_slot: Option<Slot>,
    open: OpenConnections,
    _permit: OwnedSemaphorePermit,
}

impl Drop for Place {
    fn drop(&mut self) {
        self.open.lock().remove(&Arc::as_ptr(&self.activity).addr());
    }
}

impl ConnectionLimiter {
    pub fn new(limits: ClientLimits) -> ConnectionLimiter {
        ConnectionLimiter {
            limits,
            slots: Arc::new(Semaphore::new(limits.connections)),
            per_source: Limiter::new("Ingress connections", usize::MAX, limits.connections_per_client),
            quota: Quota::new(limits.busy_capacity()),
            open: Arc::default(),
            episodes: Mutex::default(),
        }
    }

    /// Waits for a place for a new connection.
    pub async fn acquire(&self) -> Option<Place> {
        // Without yielding if possible: an accept loop that is cancelled here would lose the connection it holds.
        let permit = match self.slots.clone().try_acquire_owned() {
            Ok(permit) => permit,
            Err(_) => loop {
                self.make_room(None);
                if let Ok(permit) = timeout(SEARCH_INTERVAL, self.slots.clone().acquire_owned()).await {
                    break permit.ok()?;
                }
            },
        };

        let activity = Activity::new();
        self.open.lock().insert(Arc::as_ptr(&activity).addr(), activity.clone());
        Some(Place { activity, source_slot: None, open: self.open.clone(), _permit: permit })
    }

    /// Waits until no connection is open.
    pub async fn wait_empty(&self) {
        drop(self.slots.acquire_many(u32::try_from(self.limits.connections).unwrap_or(u32::MAX)).await);
    }

    /// Returns `None` if the source address is at its limit.
    pub fn admit_source(&self, source: IpAddr) -> Option<Slot> {
        self.per_source.try_acquire(source_of(source))
    }

    /// Counts a connection as one of the rule's site.
    pub fn attribute(&self, activity: &Activity, rule: &RouteRule) -> Arc<SiteLoad> {
        let namespace = rule.namespace();
        let name = rule.site_name();
        let is_same = |load: &SiteLoad| load.site.name == name && load.site.namespace == namespace;
        activity.enter_site(is_same, || self.quota.load_of(namespace, name))
    }

    /// Charges a connection with a request in flight to the rule's site. False if that site has used up its quota.
    pub fn admit_request(&self, activity: &Activity, rule: &RouteRule) -> bool {
        let load = self.attribute(activity, rule);
        if activity.is_charged() {
            return true;
        }

        let has_room = self.quota.has_room(&load) || self.make_room_for_request(&load);
        has_room && activity.hold(Charge::new(load))
    }

    fn make_room_for_request(&self, load: &SiteLoad) -> bool {
        if load.searched_at.lock().is_some_and(|at| at.elapsed() < SEARCH_INTERVAL) {
            return false;
        }

        let has_room = self.make_room(Some(load));
        if !has_room {
            *load.searched_at.lock() = Some(Instant::now());
        }
        has_room
    }

    /// Closes connections for a request to this site, or else for a new connection. Returns whether it found any.
    fn make_room(&self, requester: Option<&SiteLoad>) -> bool {
        let activities: Vec<_> = self.open.lock().values().cloned().collect();
        let observed: Vec<_> = activities.iter().filter_map(|activity| Some((activity, activity.observe()?))).collect();
        let patience = Patience { idle: self.limits.idle_after, slow: self.limits.slow_after };
        let (candidates, requester_busy) = to_candidates(observed.iter().map(|(_, seen)| seen), requester, patience);

        let (victims, capacity) = match requester {
            Some(_) => (eviction::for_request(&candidates, requester_busy, patience), self.limits.busy_capacity()),
            None => (eviction::for_connection(&candidates, self.limits.connections, patience), self.limits.connections),
        };
        let victims = victims.into_iter().map(|index| &observed[index]);
        let evicted = victims.filter(|(activity, seen)| activity.evict(seen)).map(|(_, seen)| seen.usage);
        let evicted: Vec<_> = evicted.take(capacity.div_ceil(CLOSED_PER_SEARCH_DIVISOR)).collect();

        let counted = candidates.iter().filter(|candidate| requester.is_none() || !candidate.usage.is_idle());
        let (site, held) = eviction::largest_site(counted).map_or((None, 0), |(site, held)| (site.cloned(), held));
        let closed_idle = evicted.iter().filter(|usage| usage.is_idle()).count() as u64;
        let closed_slow = evicted.len() as u64 - closed_idle;
        let is_rejecting = requester.is_some() && evicted.is_empty();
        self.record(Crowding { capacity, site, held, closed_idle, closed_slow, is_rejecting });
        !evicted.is_empty()
    }

    /// Adds one search to the episode of its site.
    fn record(&self, mut crowding: Crowding) {
        let now = Instant::now();
        let mut rejected_at = crowding.is_rejecting.then_some(now);
        let mut episodes = self.episodes.lock();

        if let Some(earlier) = episodes.get(&crowding.site).filter(|earlier| is_recent(earlier.reached_at)) {
            crowding.closed_idle += earlier.crowding.closed_idle;
            crowding.closed_slow += earlier.crowding.closed_slow;
            rejected_at = rejected_at.or(earlier.rejected_at);
        } else {
            let Crowding { capacity, held, site, .. } = &crowding;
            let namespace = site.as_ref().map(|site| &site.namespace);
            let site = site.as_ref().map(|site| &site.name);
            tracing::warn!(capacity, namespace, site, held, "the proxy is at its limit of connections");
        }
        episodes.insert(crowding.site.clone(), Episode { crowding, reached_at: now, rejected_at });
    }

    /// Empty unless a limit has been reached recently.
    pub fn crowding(&self) -> Vec<Crowding> {
        let episodes = self.episodes.lock();
        let recent = episodes.values().filter(|episode| is_recent(episode.reached_at));
        let reports = recent.map(|Episode { crowding, rejected_at, .. }| Crowding {
            is_rejecting: rejected_at.is_some_and(is_recent),
            ..crowding.clone()
        });
        reports.collect()
    }

    pub fn prune(&self) {
        self.quota.prune();
        self.episodes.lock().retain(|_, episode| is_recent(episode.reached_at));
    }
}

fn is_recent(time: Instant) -> bool {
    time.elapsed() < REPORTED_FOR
}

/// Also returns the requester's busy connections. The other thread changes the counters, so each site's are read once.
fn to_candidates<'o>(
    observed: impl Iterator<Item = &'o Observation>,
    requester: Option<&SiteLoad>,
    patience: Patience,
) -> (Vec<Candidate<Option<&'o SiteName>>>, (usize, usize)) {
    let now = Instant::now();
    let mut counts = HashMap::new();
    let mut busy_of = |load: &SiteLoad| *counts.entry(std::ptr::from_ref(load).addr()).or_insert_with(|| load.busy());
    let requester_busy = requester.map(&mut busy_of).unwrap_or_default();

    let candidates = observed.map(|seen| {
        let lag = seen.delivered_bytes.map(|bytes| patience.lag(now - seen.opened_at, bytes));
        Candidate {
            site: seen.site.as_ref().map(|load| &load.site),
            usage: seen.usage,
            waited: (now - seen.waiting_since).min(lag.unwrap_or(Duration::MAX)),
            busy: seen.site.as_deref().map(&mut busy_of).unwrap_or_default(),
        }
    });
    (candidates.collect(), requester_busy)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_test_support::count_polls;

    #[tokio::test(start_paused = true)]
    async fn a_full_proxy_searches_only_now_and_then_and_the_report_expires() {
        let limiter = ConnectionLimiter::new(ClientLimits::with_connections(1));
        let place = limiter.acquire().await.unwrap();
        let request = place.activity.begin();
        assert_eq!(limiter.crowding(), []);

        let polled = count_polls(SEARCH_INTERVAL * 9 / 2, limiter.acquire()).await;
        assert_eq!((polled.polls, polled.output.is_none()), (5, true));
        assert_eq!(limiter.crowding(), [Crowding { capacity: 1, held: 1, ..Crowding::default() }]);

        drop((request, place));
        tokio::time::sleep(REPORTED_FOR).await;
        assert_eq!((limiter.crowding(), limiter.open.lock().len()), (vec![], 0));
    }
}
