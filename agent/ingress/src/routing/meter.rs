//! Counts the requests, errors and latencies of each site, and keeps its latest requests.
//!
//! A rule looks up its counters on its first request. Each later one costs three readings of the clock, one
//! allocation and a lock that belongs to its thread. Names come from the configuration and never from a request, so
//! visitors create no series.

use crate::listener::workers::{self, THREADS};
use crate::routing::request_log::{Entry, RequestLog, Visit};
use http::StatusCode;
use parking_lot::Mutex;
use skiff_routes::history::{Counts, HOUR, Key};
use skiff_routes::sites::{Query, Requests};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, UNIX_EPOCH};

const SITES_MAX: usize = 500;
const SITES_PER_NAMESPACE_MAX: usize = 100;
/// The name that a namespace's sites beyond the limits share.
const OTHER: &str = "(other)";
/// A client that leaves sooner has not given up on the site.
const CLIENT_PATIENCE_MIN: Duration = Duration::from_secs(1);
/// The requests that each thread keeps for one site, and for all together.
const LOGGED_PER_SITE_MAX: usize = 500;
const LOGGED_MAX: usize = 10_000;

/// The counters outlive the routing tables, which every change of a route replaces.
static REGISTRY: Mutex<Registry> = Mutex::new(Registry(BTreeMap::new()));

/// One thread's requests, on cache lines of its own.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Shard(Mutex<Recent>);

#[derive(Debug, Default)]
struct Recent {
    /// Both since the last [`Reading::Take`].
    counts: Counts,
    last_request: Option<Instant>,
    log: RequestLog,
    /// The site's share of [`LOGGED_MAX`].
    log_capacity: usize,
}

type Shards = [Arc<Shard>; THREADS];

/// A rule's link to its site's counters. The default one counts nothing.
#[derive(Debug, Default)]
pub struct Meter {
    host: Option<Arc<str>>,
    shards: OnceLock<Shards>,
}

impl PartialEq for Meter {
    fn eq(&self, other: &Meter) -> bool {
        self.host == other.host
    }
}

impl Meter {
    pub fn new(host: Arc<str>) -> Meter {
        Meter { host: Some(host), shards: OnceLock::new() }
    }

    /// The rule's host, with a leading dot for a wildcard. `None` if it has none.
    pub fn host(&self) -> Option<&str> {
        self.host.as_deref().filter(|host| !host.is_empty())
    }

    /// Starts to time a request. `owner` returns the rule's namespace and Service.
    pub fn start<'r>(
        &self,
        visit: impl FnOnce() -> Visit,
        owner: impl FnOnce() -> (&'r str, &'r str),
    ) -> Option<Timer> {
        let host = self.host.as_deref()?;
        let shards = self.shards.get_or_init(|| {
            let (namespace, service) = owner();
            let name = if host.is_empty() || host.starts_with('.') { format!("*{host}") } else { host.to_owned() };
            REGISTRY.lock().shards(Key { namespace: namespace.into(), name, service: Some(service.into()) })
        });
        Some(Timer::new(shards[workers::current()].clone(), visit()))
    }
}

/// Counts a request when it is dropped, so also if its client leaves.
pub struct Timer {
    shard: Arc<Shard>,
    started: Instant,
    visit: Option<Visit>,
    status: Option<StatusCode>,
    is_in_maintenance: bool,
}

impl Timer {
    fn new(shard: Arc<Shard>, visit: Visit) -> Timer {
        Timer { shard, started: Instant::now(), visit: Some(visit), status: None, is_in_maintenance: false }
    }

    pub fn finish(mut self, status: StatusCode) {
        self.status = Some(status);
    }

    /// The maintenance page is no error.
    pub fn finish_in_maintenance(mut self) {
        self.is_in_maintenance = true;
        self.finish(StatusCode::SERVICE_UNAVAILABLE);
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        let now = Instant::now();
        let latency = now - self.started;
        let latency_us = latency.as_micros() as u64;
        let has_failed = self.status.map_or(latency >= CLIENT_PATIENCE_MIN, |status| status.is_server_error());
        let is_error = has_failed && !self.is_in_maintenance;

        let mut recent = self.shard.0.lock();
        recent.counts.count_request(latency_us, is_error);
        recent.last_request = Some(now);

        // The time is read under the lock, so a reader that came before cannot have covered it.
        let Some(visit) = self.visit.take() else { return };
        let entry = Entry { visit, time_us: unix_us(), latency_us, status: self.status.map(u16::from) };
        let capacity = recent.log_capacity;
        recent.log.push(entry, is_error, capacity);
    }
}

fn unix_us() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64
}

/// The latest requests to some sites of a namespace.
pub fn read_requests(namespace: &str, query: &Query) -> Requests {
    let until_us = unix_us();
    let shards: Vec<_> = {
        let registry = REGISTRY.lock();
        let selected = registry.0.iter().filter(|(key, _)| key.namespace == namespace && query.selects(key));
        selected.flat_map(|(_, counters)| counters.shards.clone()).collect()
    };

    let mut requests = Vec::new();
    let mut has_gap = false;
    for shard in shards {
        has_gap |= shard.0.lock().log.read(query, until_us, &mut requests);
    }

    requests.sort_by_key(|request| request.time_us);
    let excess = requests.len().saturating_sub(query.limit());
    requests.drain(..excess);
    Requests { requests, until_us, has_gap: has_gap || excess > 0 }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Reading {
    /// The requests since the last `Take`.
    Peek,
    /// The same, which no later `Peek` or `Take` includes.
    Take,
    /// All requests of this process.
    Totals,
}

/// The sites that have had requests. `now` is in Unix seconds.
pub fn read_sites(reading: Reading, now: u64) -> Vec<(Key, Counts)> {
    REGISTRY.lock().read(reading, now)
}

#[derive(Default)]
struct Counters {
    shards: Shards,
    taken: Counts,
}

struct Registry(BTreeMap<Key, Counters>);

impl Registry {
    fn shards(&mut self, mut key: Key) -> Shards {
        let siblings = self.0.keys().filter(|other| other.namespace == key.namespace);
        if !self.0.contains_key(&key) && (self.0.len() >= SITES_MAX || siblings.count() >= SITES_PER_NAMESPACE_MAX) {
            key.name = OTHER.into();
            key.service = Some(String::new());
        }

        let is_new = !self.0.contains_key(&key);
        let shards = self.0.entry(key).or_default().shards.clone();
        if is_new {
            self.share_log();
        }
        shards
    }

    /// Namespaces get equal shares, so that one with many sites shortens only its own logs.
    fn share_log(&self) {
        let mut sites_by_namespace = BTreeMap::<&str, usize>::new();
        for key in self.0.keys() {
            *sites_by_namespace.entry(&key.namespace).or_default() += 1;
        }

        for (key, counters) in &self.0 {
            let share = LOGGED_MAX / sites_by_namespace.len() / sites_by_namespace[key.namespace.as_str()];
            for shard in &counters.shards {
                shard.0.lock().log_capacity = share.min(LOGGED_PER_SITE_MAX);
            }
        }
    }

    fn read(&mut self, reading: Reading, now: u64) -> Vec<(Key, Counts)> {
        let count_before = self.0.len();
        let mut sites = Vec::new();
        self.0.retain(|key, counters| {
            // Checked first, because a request that ends during the reading releases its shard.
            let is_in_use = counters.shards.iter().any(|shard| Arc::strong_count(shard) > 1);
            let counts = counters.read(reading, now);
            if !counts.buckets.is_empty() {
                sites.push((key.clone(), counts));
            }
            reading != Reading::Take || is_in_use || now.abs_diff(counters.taken.seen) < HOUR
        });

        if self.0.len() < count_before {
            self.share_log();
        }
        sites
    }
}

impl Counters {
    fn read(&mut self, reading: Reading, now: u64) -> Counts {
        let mut counts = Counts::default();
        for shard in &self.shards {
            let mut recent = shard.0.lock();
            let capacity = recent.log_capacity;
            recent.log.shrink(capacity);
            let Some(last_request) = recent.last_request else { continue };

            counts.merge(&recent.counts);
            counts.seen = counts.seen.max(now.saturating_sub(last_request.elapsed().as_secs()));
            if reading == Reading::Take {
                recent.counts = Counts::default();
                recent.last_request = None;
            }
        }

        match reading {
            Reading::Peek => {}
            Reading::Take => self.taken.merge(&counts),
            Reading::Totals => counts.merge(&self.taken),
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timer(registry: &mut Registry, namespace: usize, host: usize) -> Timer {
        let key = Key { namespace: namespace.to_string(), name: host.to_string(), service: Some("web".into()) };
        Timer::new(registry.shards(key)[0].clone(), Visit::new([192, 0, 2, 7].into(), &http::Method::GET, "a", "/"))
    }

    #[test]
    fn a_request_is_taken_once_and_stays_in_the_totals() {
        let mut registry = Registry(BTreeMap::new());
        for status in [StatusCode::OK, StatusCode::NOT_FOUND, StatusCode::BAD_GATEWAY] {
            timer(&mut registry, 0, 0).finish(status);
        }
        let mut abandoned = timer(&mut registry, 0, 0);
        abandoned.started -= CLIENT_PATIENCE_MIN;
        drop(abandoned);

        for (reading, now, expected) in [
            (Reading::Peek, HOUR, Some((4, 2))),
            (Reading::Take, HOUR, Some((4, 2))),
            (Reading::Peek, HOUR, None),
            (Reading::Totals, HOUR, Some((4, 2))),
            (Reading::Take, 3 * HOUR, None),
            (Reading::Totals, 3 * HOUR, None),
        ] {
            let sites = registry.read(reading, now);
            assert_eq!(sites.first().map(|(_, counts)| (counts.requests(), counts.errors)), expected, "{reading:?}");
        }
    }

    #[test]
    fn a_namespace_with_many_sites_shortens_only_its_own_logs() {
        let mut registry = Registry(BTreeMap::new());
        let single = timer(&mut registry, 0, 0);
        let many: Vec<_> = (0..100).map(|host| timer(&mut registry, 1, host)).collect();

        let capacities = [&single, &many[0], &many[99]].map(|timer| timer.shard.0.lock().log_capacity);
        assert_eq!(capacities, [LOGGED_PER_SITE_MAX, 50, 50]);
    }

    #[test]
    fn sites_beyond_the_limits_share_a_series_of_their_namespace() {
        let mut registry = Registry(BTreeMap::new());
        for index in 0..1200 {
            timer(&mut registry, index / 150, index).finish(StatusCode::OK);
        }

        let sites = registry.read(Reading::Totals, HOUR);
        assert_eq!(sites.iter().filter(|(key, _)| key.namespace == "0").count(), SITES_PER_NAMESPACE_MAX + 1);
        assert!(sites.len() <= SITES_MAX + 8);
        assert_eq!(sites.iter().map(|(_, counts)| counts.requests()).sum::<u64>(), 1200);
    }
}
