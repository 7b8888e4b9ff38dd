//! Backoff and rate limiting of ACME orders. CAs count orders and failures per account, which all tenants share.

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use skiff_health::observed::FailedOrder;
use skiff_view::Key;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum orders per namespace and hour.
const ORDERS_MAX: usize = 20;
/// Backoff in minutes after consecutive failures. Let's Encrypt allows five failures per host and hour, and pauses a
/// host that keeps failing more than once a day.
const WAITS_MINUTES: [i64; 8] = [1, 5, 20, 55, 180, 360, 720, 1440];
/// Failures that the CA does not see use only the first waits.
const LOCAL_WAITS: usize = 4;
/// Events expire after an hour.
const REPORT_INTERVAL: SignedDuration = SignedDuration::from_mins(55);
const REASON_BYTES_MAX: usize = 2000;

#[derive(Clone, Copy, PartialEq)]
pub enum Severity {
    /// No order has failed: the request is invalid, the CA is unreachable, or the Secret cannot be written.
    Local,
    /// The CA counts the failure.
    Order,
    /// The CA will reject the same request again.
    Final,
}

/// What is known about one attempt to get a certificate.
pub struct Attempt {
    /// Identifies all of its inputs.
    pub situation: String,
    pub severity: Severity,
    /// When the Secret's current certificate expires.
    pub expiry: Option<Timestamp>,
}

/// The leader's limiter state. A new leader gets only the failed orders.
#[derive(Default)]
pub struct OrderLimiter {
    waiting: BTreeMap<Key, Wait>,
    orders: Vec<(String, Timestamp)>,
    /// `Retry-After` deadlines for these hosts, or for all hosts with `None`.
    holds: Vec<(Option<BTreeSet<String>>, Timestamp)>,
    /// The version of the ConfigMap to which the holds apply.
    config: String,
}

/// The result of a Secret's last attempt. It is a stored format.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Wait {
    situation: String,
    until: Timestamp,
    expiry: Option<Timestamp>,
    failures: usize,
    /// `None` after a success.
    reason: Option<String>,
    #[serde(skip)]
    reported: Option<Timestamp>,
}

impl OrderLimiter {
    pub fn resume(failures: BTreeMap<Key, Wait>) -> OrderLimiter {
        OrderLimiter { waiting: failures, ..OrderLimiter::default() }
    }

    pub fn waits(&self, key: &Key, situation: &str, now: Timestamp) -> bool {
        self.waiting.get(key).is_some_and(|wait| wait.situation == situation && now < wait.until)
    }

    pub fn failure(&self, key: &Key) -> Option<&Wait> {
        self.waiting.get(key).filter(|wait| wait.reason.is_some())
    }

    pub fn expiries(&self) -> BTreeMap<Key, Timestamp> {
        self.waiting.iter().filter_map(|(key, wait)| Some((key.clone(), wait.expiry?))).collect()
    }

    pub fn failed_orders(&self) -> Vec<FailedOrder> {
        let describe = |(key, wait): (&Key, &Wait)| {
            let reason = wait.reason.clone()?;
            Some(FailedOrder { namespace: key.namespace.clone(), secret: key.name.clone(), reason, retry: wait.until })
        };
        self.waiting.iter().filter_map(describe).collect()
    }

    pub fn rest(&mut self, key: &Key, Attempt { situation, expiry, .. }: Attempt, until: Timestamp) {
        self.waiting.insert(key.clone(), Wait { situation, until, expiry, ..Wait::default() });
    }

    pub fn hold(&mut self, hosts: Option<BTreeSet<String>>, until: Timestamp) {
        self.holds.push((hosts, until));
    }

    /// Clears the holds and returns true if the ConfigMap has changed. A tenant's edits do not clear them.
    pub fn follow_config(&mut self, version: &str) -> bool {
        let has_changed = self.config != version;
        if has_changed {
            self.config = version.to_owned();
            self.holds.clear();
        }
        has_changed
    }

    pub fn held_until(&self, hosts: &BTreeSet<String>, now: Timestamp) -> Option<Timestamp> {
        let holds = self
            .holds
            .iter()
            .filter(|(held_hosts, _)| held_hosts.as_ref().is_none_or(|held_hosts| !held_hosts.is_disjoint(hosts)));
        holds.map(|(_, until)| *until).max().filter(|until| *until > now)
    }

    /// Records a failure, and decides when to try again.
    pub fn fail(&mut self, key: &Key, attempt: Attempt, hosts: &BTreeSet<String>, reason: &str, now: Timestamp) {
        let Attempt { situation, severity, expiry } = attempt;
        let previous_failures =
            self.waiting.get(key).filter(|wait| wait.situation == situation).map_or(0, |wait| wait.failures);
        let step = match severity {
            Severity::Local => (previous_failures + 1).min(LOCAL_WAITS),
            Severity::Order => (previous_failures + 1).min(WAITS_MINUTES.len()),
            Severity::Final => WAITS_MINUTES.len(),
        };

        let backoff = now + SignedDuration::from_mins(WAITS_MINUTES[step - 1]);
        let until = self.held_until(hosts, now).map_or(backoff, |hold_deadline| hold_deadline.max(backoff));
        let reason = Some(reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].to_owned());
        let wait = Wait { situation, until, expiry, failures: step.max(previous_failures), reason, reported: None };
        self.waiting.insert(key.clone(), wait);
    }

    /// Describes a new failure, and again each time before its event expires.
    pub fn take_report(&mut self, key: &Key, now: Timestamp) -> Option<String> {
        let wait = self.waiting.get_mut(key)?;
        let is_due = wait.reported.is_none_or(|reported| now >= reported + REPORT_INTERVAL);
        let reason = wait.reason.as_ref().filter(|_| is_due)?;
        wait.reported = Some(now);

        let remaining = SignedDuration::from_mins((wait.until.duration_since(now).as_secs() + 59) / 60);
        let mut report = format!("{reason}; retrying in {remaining:#}");
        if remaining > REPORT_INTERVAL {
            report += ", or once you remove the ACME annotation and add it again";
        }
        report.extend(wait.expiry.map(|expiry| format!("; the current certificate is valid until {expiry}")));
        Some(report)
    }

    /// Counts an order if the namespace is within its limit.
    pub fn spend(&mut self, namespace: &str, now: Timestamp) -> bool {
        let is_allowed = self.orders.iter().filter(|(ordered_in, _)| ordered_in == namespace).count() < ORDERS_MAX;
        if is_allowed {
            self.orders.push((namespace.to_owned(), now));
        }
        is_allowed
    }

    /// Drops expired and unused entries.
    pub fn prune(&mut self, is_requested: impl Fn(&Key) -> bool, now: Timestamp) {
        self.waiting.retain(|key, _| is_requested(key));
        self.holds.retain(|(_, until)| *until > now);
        self.orders.retain(|(_, ordered_at)| now.duration_since(*ordered_at).as_hours() < 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(minute: i64) -> Timestamp {
        Timestamp::from_second(60 * minute).unwrap()
    }

    fn key() -> Key {
        Key::new("d", "s")
    }

    fn hosts(names: &str) -> BTreeSet<String> {
        names.split(' ').map(str::to_owned).collect()
    }

    /// Returns the minute of the next attempt.
    fn fail(limiter: &mut OrderLimiter, situation: &str, severity: Severity) -> i64 {
        let attempt = Attempt { situation: situation.into(), severity, expiry: Some(at(9000)) };
        limiter.fail(&key(), attempt, &hosts("a b"), "no way", at(0));
        limiter.failure(&key()).unwrap().until.as_second() / 60
    }

    #[test]
    fn failing_orders_slow_down_to_one_a_day_across_leaders() {
        let mut limiter = OrderLimiter::default();
        let waits = [0; 9].map(|_| {
            let minute = fail(&mut limiter, "a", Severity::Order);
            let stored = skiff_json::to_vec(limiter.failure(&key()).unwrap()).unwrap();
            limiter = OrderLimiter::resume([(key(), skiff_json::from_slice(&stored).unwrap())].into());
            minute
        });
        assert_eq!(waits, [1, 5, 20, 55, 180, 360, 720, 1440, 1440]);

        let cases = [("a", 1439), ("a", 1440), ("b", 0)];
        assert_eq!(cases.map(|(situation, minute)| limiter.waits(&key(), situation, at(minute))), [true, false, false]);
        assert_eq!(limiter.expiries(), [(key(), at(9000))].into());
    }

    #[test]
    fn the_wait_depends_on_what_has_failed() {
        let mut limiter = OrderLimiter::default();
        assert_eq!([0; 6].map(|_| fail(&mut limiter, "a", Severity::Local)), [1, 5, 20, 55, 55, 55]);
        assert_eq!(fail(&mut limiter, "b", Severity::Final), 1440);
        assert_eq!([Severity::Local, Severity::Order].map(|severity| fail(&mut limiter, "b", severity)), [55, 1440]);
        assert_eq!(fail(&mut limiter, "c", Severity::Order), 1);
    }

    #[test]
    fn a_long_wait_is_reported_again_before_its_event_expires() {
        let mut limiter = OrderLimiter::default();
        fail(&mut limiter, "a", Severity::Final);

        let reports = [0, 54, 60].map(|minute| limiter.take_report(&key(), at(minute)));
        assert!(reports[0].as_ref().unwrap().starts_with("no way; retrying in 24h, or once"), "{reports:?}");
        assert_eq!(reports[1], None);
        assert!(reports[2].as_ref().unwrap().ends_with("valid until 1970-01-07T06:00:00Z"), "{reports:?}");
    }

    #[test]
    fn a_namespace_does_not_use_up_the_account() {
        let mut limiter = OrderLimiter::default();
        assert_eq!((0..99).filter(|_| limiter.spend("d", at(0))).count(), ORDERS_MAX);

        for (namespace, minute, expected) in [("e", 0, true), ("d", 59, false), ("d", 60, true)] {
            limiter.prune(|_| false, at(minute));
            assert_eq!(limiter.spend(namespace, at(minute)), expected, "{namespace} {minute}");
        }
    }

    #[test]
    fn retry_after_holds_its_hosts_despite_edits() {
        let mut limiter = OrderLimiter::default();
        limiter.hold(Some(hosts("a")), at(180));
        assert_eq!(fail(&mut limiter, "edited", Severity::Local), 180);

        let held = [("a b", 179), ("a", 180), ("c", 0)].map(|(names, now)| limiter.held_until(&hosts(names), at(now)));
        assert_eq!(held, [Some(at(180)), None, None]);
        limiter.hold(None, at(10));
        assert_eq!(limiter.held_until(&hosts("c"), at(0)), Some(at(10)));

        limiter.follow_config("another server");
        assert_eq!(limiter.held_until(&hosts("a"), at(0)), None);
    }
}
