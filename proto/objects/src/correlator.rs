//! Event correlation: counts repeats, aggregates similar events and rate-limits floods.
//!
//! The rules and limits match client-go (`tools/record/events_cache.go`). The same object, reason and message form one
//! event with a rising count. More than ten messages for one object and reason within ten minutes are combined. Each
//! object gets a burst of 25 events, then one every five minutes.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};

/// Maximum tracked series, groups and objects. The least recently active are evicted first.
const TRACKED_MAX: usize = 4096;
/// Distinct messages per object and reason within [`GROUP_MS`] before further ones are combined.
const MESSAGES_MAX: usize = 10;
const GROUP_MS: u64 = 600_000;
/// Burst size per object.
const BURST: u64 = 25;
/// Time to regain one event.
const REFILL_MS: u64 = 300_000;
/// Maximum message size, the API's limit for `note` in events.k8s.io/v1.
const MESSAGE_BYTES_MAX: usize = 1024;

/// The involved object and reason of an event.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct EventKey {
    pub uid: String,
    /// The prefix of event names.
    pub name: String,
    /// `spec.containers{web}`, or empty.
    pub field_path: String,
    /// `Warning` rather than `Normal`.
    pub warning: bool,
    /// `Pulled`, ...
    pub reason: String,
}

/// An event to write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Correlated {
    /// The event name, stable across repeats.
    pub name: String,
    pub message: String,
    /// The number of occurrences. Above 1, the event already exists.
    pub count: u32,
    pub first_ms: u64,
}

/// A keyed hash that stands for text. Entries outlive their objects, and thousands of small strings would keep many
/// times their size of the heap in memory. A collision would only share a counter.
type Fingerprint = u64;

/// The recent messages of one object and reason.
#[derive(Default)]
struct Group {
    messages: [Fingerprint; MESSAGES_MAX],
    length: usize,
    last_ms: u64,
}

impl Group {
    /// Returns false if the group is full of other messages.
    fn admit(&mut self, message: Fingerprint, now_ms: u64) -> bool {
        if now_ms.saturating_sub(self.last_ms) > GROUP_MS {
            self.length = 0;
        }
        self.last_ms = now_ms;

        if !self.messages[..self.length].contains(&message) {
            let Some(slot) = self.messages.get_mut(self.length) else { return false };
            *slot = message;
            self.length += 1;
        }
        true
    }
}

struct Series {
    sequence: u16,
    count: u32,
    first_ms: u64,
    last_ms: u64,
}

/// A token bucket.
struct Bucket {
    /// Available tokens in milliseconds, at [`REFILL_MS`] per event.
    level_ms: u64,
    last_ms: u64,
}

/// Tracks recent events.
#[derive(Default)]
pub struct Correlator {
    groups: HashMap<Fingerprint, Group>,
    series: HashMap<Fingerprint, Series>,
    /// Keyed by object UID.
    buckets: HashMap<Fingerprint, Bucket>,
    /// A counter that makes names unique within one millisecond.
    sequence: u16,
    hasher: RandomState,
}

impl Correlator {
    /// Returns the event to write, or `None` if the object is rate-limited. `now_ms` is milliseconds since the epoch.
    pub fn take(&mut self, key: EventKey, mut message: String, now_ms: u64) -> Option<Correlated> {
        truncate_text(&mut message, MESSAGE_BYTES_MAX);
        let group = self.hasher.hash_one(&key);
        let message_hash = self.hasher.hash_one(&message);

        let is_distinct = self.groups.entry(group).or_default().admit(message_hash, now_ms);
        if !is_distinct {
            message.insert_str(0, "(combined from similar events): ");
            truncate_text(&mut message, MESSAGE_BYTES_MAX);
        }

        let series = self.hasher.hash_one((group, is_distinct.then_some(message_hash)));
        let series = self.series.entry(series).or_insert_with(|| {
            self.sequence = self.sequence.wrapping_add(1);
            Series { sequence: self.sequence, count: 0, first_ms: now_ms, last_ms: now_ms }
        });
        series.count = series.count.saturating_add(1);
        series.last_ms = now_ms;

        let name = format!("{}.{:x}{:04x}", key.name, series.first_ms, series.sequence);
        let correlated = Correlated { name, message, count: series.count, first_ms: series.first_ms };
        let is_allowed = self.take_token(&key.uid, now_ms);
        self.evict();
        is_allowed.then_some(correlated)
    }

    fn take_token(&mut self, uid: &str, now_ms: u64) -> bool {
        let full_ms = BURST * REFILL_MS;
        let bucket =
            self.buckets.entry(self.hasher.hash_one(uid)).or_insert(Bucket { level_ms: full_ms, last_ms: now_ms });

        let gained_ms = now_ms.saturating_sub(bucket.last_ms);
        bucket.level_ms = bucket.level_ms.saturating_add(gained_ms).min(full_ms);
        bucket.last_ms = now_ms;

        let has_token = bucket.level_ms >= REFILL_MS;
        if has_token {
            bucket.level_ms -= REFILL_MS;
        }
        has_token
    }

    fn evict(&mut self) {
        trim(&mut self.groups, |group| group.last_ms);
        trim(&mut self.series, |series| series.last_ms);
        trim(&mut self.buckets, |bucket| bucket.last_ms);
    }
}

/// Evicts the least recently active eighth, so that a full table is not scanned for every event.
fn trim<V>(table: &mut HashMap<Fingerprint, V>, last_ms: impl Fn(&V) -> u64) {
    if table.len() <= TRACKED_MAX {
        return;
    }
    let mut timestamps: Vec<u64> = table.values().map(&last_ms).collect();
    timestamps.sort_unstable();
    let cutoff = timestamps.get(TRACKED_MAX / 8).copied().unwrap_or_default();
    table.retain(|_, value| last_ms(value) > cutoff);
}

/// Truncates a string at a character boundary.
fn truncate_text(text: &mut String, bytes_max: usize) {
    let mut end = text.len().min(bytes_max);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text.truncate(end);
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn take(events: &mut Correlator, uid: &str, reason: &str, message: &str, now_ms: u64) -> Option<Correlated> {
        let key = EventKey {
            uid: uid.into(),
            name: "p".into(),
            field_path: String::new(),
            warning: true,
            reason: reason.into(),
        };

        events.take(key, message.into(), now_ms)
    }

    #[test]
    fn repeats_increment_one_event() {
        let mut events = Correlator::default();
        let first = take(&mut events, "u", "FailedMount", "no map", 1_000).unwrap();
        let other = take(&mut events, "u", "Pulled", "image", 1_500).unwrap();
        let repeated = take(&mut events, "u", "FailedMount", "no map", 2_000).unwrap();

        assert_eq!((first.count, repeated.count), (1, 2));
        assert_eq!((&first.name, repeated.first_ms), (&repeated.name, 1_000));
        assert_ne!(first.name, other.name);
        assert_ne!(take(&mut events, "v", "FailedMount", "no map", 2_000).unwrap().name, first.name);
    }

    #[test]
    fn combines_similar_events() {
        let mut events = Correlator::default();
        let messages: Vec<_> =
            (0..14).map(|n| take(&mut events, "u", "Failed", &format!("try {n}"), n * 1_000).unwrap()).collect();
        let series: BTreeSet<&str> = messages.iter().map(|event| event.name.as_str()).collect();

        assert_eq!(series.len(), MESSAGES_MAX + 1);
        let last = messages.last().unwrap();
        assert_eq!((last.count, last.message.as_str()), (4, "(combined from similar events): try 13"));

        let later = take(&mut events, "u", "Failed", "try 99", 14_000 + GROUP_MS).unwrap();
        assert_eq!((later.count, later.message.as_str()), (1, "try 99"));
    }

    #[test]
    fn rate_limits_each_object_separately() {
        let mut events = Correlator::default();
        let passed = (0..1_000).filter(|n| take(&mut events, "u", "BackOff", "again", *n).is_some()).count();
        assert_eq!(passed as u64, BURST);
        assert!(take(&mut events, "v", "BackOff", "again", 1_000).is_some());

        let later = take(&mut events, "u", "BackOff", "again", 1_000 + REFILL_MS).unwrap();
        assert_eq!(later.count, 1_001, "suppressed events are still counted");
    }

    #[test]
    fn memory_is_bounded() {
        let mut events = Correlator::default();
        for n in 0..3 * TRACKED_MAX as u64 {
            let event = take(&mut events, &n.to_string(), "Pulled", &"x".repeat(5_000), n).unwrap();
            assert_eq!(event.message.len(), MESSAGE_BYTES_MAX);
        }

        assert!(events.series.len() <= TRACKED_MAX && events.buckets.len() <= TRACKED_MAX);
        let mut text = "ä".repeat(3);
        truncate_text(&mut text, 3);
        assert_eq!(text, "ä");
    }
}
