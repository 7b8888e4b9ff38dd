//! The proxy's state for each annotated Ingress on this node: rate limits per client address, verified passwords and
//! the address of the authentication server. Each Ingress has its own, so one tenant cannot evict another's entries.

use crate::features::passwords;
use crate::routing::offload::offload;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use skiff_routing::annotations::Limits;
use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

const CLIENTS_MAX: usize = 16_384;
const VERIFIED_MAX: usize = 1024;
/// Password hashes computed at once on a node. A namespace gets one of them.
const HASHERS: usize = 2;
/// DNS lookups at once for a namespace.
const LOOKUPS_MAX: usize = 4;
const ADDRESS_LIFETIME: Duration = Duration::from_secs(30);

static HASHING: Semaphore = Semaphore::const_new(HASHERS);

/// Counts a request against its client's limit until dropped.
pub type Slot = Arc<()>;

/// Keyed by the source of a route, `Ingress NAMESPACE/NAME`.
#[derive(Default)]
pub struct IngressStates(Mutex<HashMap<String, Arc<IngressState>>>);

#[derive(Default)]
pub struct IngressState {
    clients: Mutex<HashMap<IpAddr, Client>>,
    /// Digests of a hash with its password, so a changed Secret takes effect at once.
    verified: Mutex<HashSet<Vec<u8>>>,
    limiters: NamespaceLimiters,
    resolved: Arc<tokio::sync::Mutex<Option<Resolved>>>,
}

/// Shared by a namespace, which therefore cannot occupy all blocking threads.
#[derive(Clone)]
struct NamespaceLimiters {
    hashing: Arc<tokio::sync::Mutex<()>>,
    lookups: Arc<Semaphore>,
}

impl Default for NamespaceLimiters {
    fn default() -> NamespaceLimiters {
        NamespaceLimiters { hashing: Arc::default(), lookups: Arc::new(Semaphore::new(LOOKUPS_MAX)) }
    }
}

struct Resolved {
    name: (String, u16),
    resolved_at: Instant,
    addresses: Vec<SocketAddr>,
}

struct Client {
    /// For each rate, when the client's requests so far are paid for (the generic cell rate algorithm).
    paid_at: [Instant; 2],
    requests: Slot,
}

impl IngressStates {
    pub fn get(&self, source: &str) -> Arc<IngressState> {
        let mut states = self.0.lock();
        states.get(source).cloned().unwrap_or_else(|| {
            let sibling = states.iter().find(|(other, _)| other.split('/').next() == source.split('/').next());
            let limiters = sibling.map(|(_, state)| state.limiters.clone()).unwrap_or_default();
            states
                .entry(source.into())
                .or_insert(Arc::new(IngressState { limiters, ..IngressState::default() }))
                .clone()
        })
    }

    /// Drops the state of Ingresses that are gone.
    pub fn prune<'s>(&self, sources: impl Iterator<Item = &'s str>) {
        if !self.0.lock().is_empty() {
            let sources: HashSet<_> = sources.collect();
            self.0.lock().retain(|source, _| sources.contains(source.as_str()));
        }
    }
}

impl IngressState {
    /// Counts a request. `None` if its client is over a limit.
    pub fn admit(&self, limits: &Limits, address: IpAddr, now: Instant) -> Option<Slot> {
        if limits.exempt.iter().any(|range| range.contains(address)) {
            return Some(Slot::default());
        }

        let mut clients = self.clients.lock();
        if clients.len() >= CLIENTS_MAX {
            // Forget the half that is furthest from its limit.
            let mut times: Vec<_> = clients.values().map(|client| client.paid_at[0].max(client.paid_at[1])).collect();
            let median = *times.select_nth_unstable(CLIENTS_MAX / 2).1;
            clients.retain(|_, client| {
                Arc::strong_count(&client.requests) > 1 || client.paid_at.iter().any(|deadline| *deadline > median)
            });
        }

        let client = clients.entry(address).or_insert_with(|| Client { paid_at: [now; 2], requests: Slot::default() });
        if limits.connections.is_some_and(|max| Arc::strong_count(&client.requests) > max as usize) {
            return None;
        }

        let mut paid_at = client.paid_at;
        for (deadline, (interval, burst)) in
            paid_at.iter_mut().zip(limits.rates).filter_map(|(deadline, rate)| Some((deadline, rate?)))
        {
            if deadline.saturating_duration_since(now) > interval.saturating_mul(burst) {
                return None;
            }
            *deadline = now.max(*deadline) + interval;
        }

        client.paid_at = paid_at;
        Some(client.requests.clone())
    }

    /// Checks a password off the proxy's threads, and remembers a right one.
    pub async fn verify(&self, hash: &str, password: Vec<u8>) -> bool {
        let key = digest(&SHA256, &[hash.as_bytes(), b"\n", &password].concat()).as_ref().to_vec();
        if self.verified.lock().contains(&key) {
            return true;
        }

        let namespace_guard = self.limiters.hashing.clone().lock_owned().await;
        // A browser sends its first requests in parallel.
        if self.verified.lock().contains(&key) {
            return true;
        }

        // The task holds both, because it continues if the client disconnects.
        let permits = (namespace_guard, HASHING.acquire().await);
        let hash = hash.to_owned();
        let outcome = offload(move || (passwords::verify(&hash, &password), permits)).await;
        let Ok((true, _permits)) = outcome else { return false };

        let mut verified = self.verified.lock();
        if verified.len() >= VERIFIED_MAX {
            verified.clear();
        }
        verified.insert(key);
        true
    }

    /// The addresses of an authentication server.
    pub async fn resolve(&self, host: &str, port: u16) -> Vec<SocketAddr> {
        let mut cached = self.resolved.clone().lock_owned().await;
        let name = (host.to_owned(), port);
        let is_fresh = |resolved: &&Resolved| {
            let lifetime = if resolved.addresses.is_empty() { Duration::from_secs(1) } else { ADDRESS_LIFETIME };
            resolved.name == name && resolved.resolved_at.elapsed() < lifetime
        };
        if let Some(entry) = cached.as_ref().filter(is_fresh) {
            return entry.addresses.clone();
        }

        let lookups = self.limiters.lookups.clone();
        // The task holds the lock, so an Ingress has one lookup at a time.
        let lookup = tokio::spawn(async move {
            let _permit = lookups.acquire().await;
            let results = tokio::net::lookup_host((name.0.trim_matches(['[', ']']), port)).await.into_iter().flatten();
            let addresses: Vec<_> = results.collect();
            cached.insert(Resolved { name: name.clone(), resolved_at: Instant::now(), addresses }).addresses.clone()
        });
        lookup.await.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_allow_a_burst_then_the_rate_for_each_client() {
        let state = IngressState::default();
        let start = Instant::now();
        let mut limits =
            Limits { rates: [None, Some((Duration::from_millis(500), 10))], connections: None, exempt: Vec::new() };

        let admitted = |limits: &Limits, client: u8, after_ms: u64| {
            let now = start + Duration::from_millis(after_ms);
            let slots: Vec<_> = (0..50).filter_map(|_| state.admit(limits, [192, 0, 2, client].into(), now)).collect();
            slots.len()
        };

        assert_eq!(
            [(1, 0), (2, 0), (1, 499), (1, 1000)].map(|(client, after_ms)| admitted(&limits, client, after_ms)),
            [11, 11, 0, 2]
        );
        (limits.rates, limits.connections) = ([None; 2], Some(3));
        assert_eq!([admitted(&limits, 1, 0), admitted(&limits, 1, 0)], [3, 3]);

        for client in 0..2 * CLIENTS_MAX as u32 {
            state.admit(&limits, client.to_be_bytes().into(), start);
        }
        assert!(state.clients.lock().len() <= CLIENTS_MAX);
    }
}
