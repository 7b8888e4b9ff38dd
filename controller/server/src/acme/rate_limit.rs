//! Backoff and rate limiting of ACME orders. CAs count orders and failures per account, which all tenants share.

use jiff::{SignedDuration, Timestamp};
use skiff_view::Key;
use std::collections::{BTreeMap, BTreeSet};
use x509_parser::extensions::GeneralName;

/// Maximum orders per namespace and hour.
const ORDERS_MAX: usize = 20;
/// Backoff in minutes after consecutive failures. Let's Encrypt allows five failures per host and hour, and events
/// expire after an hour.
const WAITS_MINUTES: [i64; 4] = [1, 5, 20, 55];

/// The leader's in-memory limiter state. A new leader starts empty.
#[derive(Default)]
pub struct OrderLimiter {
    waiting: BTreeMap<Key, Wait>,
    orders: Vec<(String, Timestamp)>,
    /// `Retry-After` deadlines for these hosts, or for all hosts with `None`.
    holds: Vec<(Option<BTreeSet<String>>, Timestamp)>,
    /// The version of the ConfigMap to which the holds apply.
    config: String,
}

struct Wait {
    /// All inputs of the last attempt.
    situation: String,
    until: Timestamp,
    failures: usize,
}

impl OrderLimiter {
    pub fn waits(&self, key: &Key, situation: &str, now: Timestamp) -> bool {
        self.waiting.get(key).is_some_and(|wait| wait.situation == situation && now < wait.until)
    }

    pub fn rest(&mut self, key: &Key, situation: String, until: Timestamp) {
        self.waiting.insert(key.clone(), Wait { situation, until, failures: 0 });
    }

    pub fn hold(&mut self, hosts: Option<BTreeSet<String>>, until: Timestamp) {
        self.holds.push((hosts, until));
    }

    /// Clears the holds when the ConfigMap changes. A tenant's edits do not clear them.
    pub fn follow_config(&mut self, version: &str) {
        if self.config != version {
            (self.config, self.holds) = (version.to_owned(), Vec::new());
        }
    }

    pub fn held_until(&self, hosts: &BTreeSet<String>, now: Timestamp) -> Option<Timestamp> {
        let holds = self.holds.iter().filter(|(held, _)| held.as_ref().is_none_or(|held| !held.is_disjoint(hosts)));
        holds.map(|(_, until)| *until).max().filter(|until| *until > now)
    }

    /// Records a failure and returns the time until the next order.
    pub fn fail(&mut self, key: &Key, situation: String, hosts: &BTreeSet<String>, now: Timestamp) -> SignedDuration {
        let before = self.waiting.get(key).filter(|wait| wait.situation == situation).map_or(0, |wait| wait.failures);
        if let Some(until) = self.held_until(hosts, now) {
            let wait = SignedDuration::from_secs(until.duration_since(now).as_secs().saturating_add(1).max(60));
            // A longer hold is reported again before its event expires.
            let until = now + wait.min(SignedDuration::from_mins(WAITS_MINUTES[WAITS_MINUTES.len() - 1]));
            self.waiting.insert(key.clone(), Wait { situation, until, failures: before });
            return wait;
        }
        let wait = SignedDuration::from_mins(WAITS_MINUTES[before.min(WAITS_MINUTES.len() - 1)]);
        self.waiting.insert(key.clone(), Wait { situation, until: now + wait, failures: before + 1 });
        wait
    }

    /// Counts an order if the namespace is within its limit.
    pub fn spend(&mut self, namespace: &str, now: Timestamp) -> bool {
        let may = self.orders.iter().filter(|(of, _)| of == namespace).count() < ORDERS_MAX;
        self.orders.extend(may.then(|| (namespace.to_owned(), now)));
        may
    }

    /// Drops expired and unused entries.
    pub fn prune(&mut self, is_requested: impl Fn(&Key) -> bool, now: Timestamp) {
        self.waiting.retain(|key, _| is_requested(key));
        self.holds.retain(|(_, until)| *until > now);
        self.orders.retain(|(_, at)| now.duration_since(*at).as_hours() < 1);
    }
}

/// Returns the time at two thirds of a certificate's lifetime, or `None` if it does not cover all `hosts`.
pub fn renewal(pem: &[u8], hosts: &BTreeSet<String>) -> Option<Timestamp> {
    let (_, first) = x509_parser::pem::parse_x509_pem(pem).ok()?;
    let certificate = first.parse_x509().ok()?;
    let names = &certificate.subject_alternative_name().ok()??.value.general_names;
    let is_named = |host: &String| names.iter().any(|name| matches!(name, GeneralName::DNSName(name) if name == host));
    let (from, to) = (certificate.validity().not_before.timestamp(), certificate.validity().not_after.timestamp());
    Timestamp::from_second(from + (to - from) / 3 * 2).ok().filter(|_| hosts.iter().all(is_named))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(minute: i64) -> Timestamp {
        Timestamp::from_second(60 * minute).unwrap()
    }

    #[test]
    fn backoff_grows_until_inputs_change() {
        let (mut pace, key) = (OrderLimiter::default(), Key::new("d", "s"));
        assert_eq!([0; 5].map(|_| pace.fail(&key, "a".into(), &BTreeSet::new(), at(0)).as_mins()), [1, 5, 20, 55, 55]);
        let waits = [("a", 54), ("a", 55), ("b", 0)].map(|(situation, minute)| pace.waits(&key, situation, at(minute)));
        assert_eq!(waits, [true, false, false]);
    }

    #[test]
    fn a_namespace_does_not_use_up_the_account() {
        let mut pace = OrderLimiter::default();
        assert_eq!((0..99).filter(|_| pace.spend("d", at(0))).count(), ORDERS_MAX);
        for (namespace, minute, expect) in [("e", 0, true), ("d", 59, false), ("d", 60, true)] {
            pace.prune(|_| false, at(minute));
            assert_eq!(pace.spend(namespace, at(minute)), expect, "{namespace} {minute}");
        }
    }

    #[test]
    fn renews_at_two_thirds_or_on_host_change() {
        let mut params = rcgen::CertificateParams::new(["a".into(), "b".into()]).unwrap();
        (params.not_before, params.not_after) = (rcgen::date_time_ymd(1970, 1, 2), rcgen::date_time_ymd(1970, 1, 5));
        let pem = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem();
        assert_eq!(renewal(pem.as_bytes(), &["b".into()].into()), Some(at(3 * 24 * 60)));
        assert_eq!(renewal(pem.as_bytes(), &["b".into(), "c".into()].into()), None);
        assert_eq!(renewal(b"none", &BTreeSet::new()), None);
    }

    #[test]
    fn retry_after_holds_its_hosts_despite_edits() {
        let (mut pace, key) = (OrderLimiter::default(), Key::new("d", "s"));
        let hosts = |names: &str| names.split(' ').map(str::to_owned).collect::<BTreeSet<_>>();
        pace.hold(Some(hosts("a")), at(180));
        assert_eq!(pace.fail(&key, "edited".into(), &hosts("a b"), at(0)).as_mins(), 180);
        let held = [("a b", 179), ("a", 180), ("c", 0)].map(|(names, now)| pace.held_until(&hosts(names), at(now)));
        assert_eq!(held, [Some(at(180)), None, None]);
        pace.hold(None, at(10));
        assert_eq!(pace.held_until(&hosts("c"), at(0)), Some(at(10)));
        pace.follow_config("another server");
        assert_eq!(pace.held_until(&hosts("a"), at(0)), None);
    }
}
