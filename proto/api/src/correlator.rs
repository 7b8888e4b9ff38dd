//! Events as people can read them: what happens again is counted, what differs only in words is put together, and what floods is dropped.
//!
//! The rules and numbers are those of Kubernetes' client-go (`tools/record/events_cache.go`): the same object, reason and message are one event whose count
//! rises; more than ten messages of one object and reason within ten minutes become one event; and an object has 25 events at once, then one every five minutes.

use std::collections::{BTreeMap, BTreeSet};

/// Series, groups and objects that are remembered; the one that was quiet for longest is forgotten first.
const REMEMBERED_MAX: usize = 4096;
/// Messages of one object and reason within [`GROUP_MS`] after which further ones are put together.
const MESSAGES_MAX: usize = 10;
const GROUP_MS: u64 = 600_000;
/// Events that one object has at once.
const BURST: u64 = 25;
/// After which it has one more.
const REFILL_MS: u64 = 300_000;
/// A message of an event has at most so many bytes (the API's own limit, events.k8s.io/v1 `note`).
const MESSAGE_BYTES_MAX: usize = 1024;

/// Something that happened to an object, as it is told by whoever saw it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct About {
    pub uid: String,
    /// Of what the events' names are made.
    pub name: String,
    /// `spec.containers{web}`, or empty.
    pub field_path: String,
    /// `Warning` rather than `Normal`.
    pub warning: bool,
    /// `Pulled`, ...
    pub reason: String,
}

/// An event as it is to be written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Correlated {
    /// The event's own name: the same as long as it is the same event.
    pub name: String,
    pub message: String,
    /// How often it has happened; above 1, the event is there already.
    pub count: u32,
    pub first_ms: u64,
}

#[derive(Default)]
struct Group {
    messages: BTreeSet<String>,
    last_ms: u64,
}

struct Series {
    name: String,
    count: u32,
    first_ms: u64,
    last_ms: u64,
}

/// A bucket of tokens that fills up by itself.
struct Bucket {
    /// Milliseconds' worth of events: [`REFILL_MS`] each.
    level_ms: u64,
    last_ms: u64,
}

/// What was told lately.
#[derive(Default)]
pub struct Correlator {
    groups: BTreeMap<About, Group>,
    series: BTreeMap<(About, String), Series>,
    /// By the objects' uids.
    buckets: BTreeMap<String, Bucket>,
    /// Makes names unique that were made within one millisecond.
    made: u64,
}

impl Correlator {
    /// What to write, at a time in milliseconds since 1970; nothing when the object floods.
    pub fn take(&mut self, about: About, mut message: String, now_ms: u64) -> Option<Correlated> {
        cut(&mut message, MESSAGE_BYTES_MAX);
        let group = self.groups.entry(about.clone()).or_default();
        if now_ms.saturating_sub(group.last_ms) > GROUP_MS {
            group.messages.clear();
        }
        group.last_ms = now_ms;
        let together = group.messages.len() >= MESSAGES_MAX && !group.messages.contains(&message);
        let distinct = if together { String::new() } else { message.clone() };
        if !together {
            group.messages.insert(message.clone());
        }
        let (uid, made) = (about.uid.clone(), &mut self.made);
        let series = self.series.entry((about, distinct)).or_insert_with_key(|(about, _)| {
            *made = made.wrapping_add(1);
            let name = format!("{}.{now_ms:x}{:04x}", about.name, *made & 0xffff);
            Series { name, count: 0, first_ms: now_ms, last_ms: now_ms }
        });
        series.count = series.count.saturating_add(1);
        series.last_ms = now_ms;
        if together {
            message.insert_str(0, "(combined from similar events): ");
            cut(&mut message, MESSAGE_BYTES_MAX);
        }
        let told = Correlated { name: series.name.clone(), message, count: series.count, first_ms: series.first_ms };
        let passes = self.passes(&uid, now_ms);
        self.forget();
        passes.then_some(told)
    }

    fn passes(&mut self, uid: &str, now_ms: u64) -> bool {
        let full_ms = BURST * REFILL_MS;
        let bucket = self.buckets.entry(uid.to_owned()).or_insert(Bucket { level_ms: full_ms, last_ms: now_ms });
        let gained_ms = now_ms.saturating_sub(bucket.last_ms);
        bucket.level_ms = bucket.level_ms.saturating_add(gained_ms).min(full_ms);
        bucket.last_ms = now_ms;
        let passes = bucket.level_ms >= REFILL_MS;
        if passes {
            bucket.level_ms -= REFILL_MS;
        }
        passes
    }

    fn forget(&mut self) {
        trim(&mut self.groups, |group| group.last_ms);
        trim(&mut self.series, |series| series.last_ms);
        trim(&mut self.buckets, |bucket| bucket.last_ms);
    }
}

/// Forgets what was quiet for longest, an eighth at a time, so that a full table is not searched at every event.
fn trim<K: Ord + Clone, V>(table: &mut BTreeMap<K, V>, last_ms: impl Fn(&V) -> u64) {
    if table.len() <= REMEMBERED_MAX {
        return;
    }
    let mut ages: Vec<u64> = table.values().map(&last_ms).collect();
    ages.sort_unstable();
    let bound = ages.get(REMEMBERED_MAX / 8).copied().unwrap_or_default();
    table.retain(|_, value| last_ms(value) > bound);
}

/// Shortens a text to a number of bytes, at a character's end.
fn cut(text: &mut String, bytes_max: usize) {
    let mut end = text.len().min(bytes_max);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text.truncate(end);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take(events: &mut Correlator, uid: &str, reason: &str, message: &str, now_ms: u64) -> Option<Correlated> {
        let about = About {
            uid: uid.into(),
            name: "p".into(),
            field_path: String::new(),
            warning: true,
            reason: reason.into(),
        };
        events.take(about, message.into(), now_ms)
    }

    #[test]
    fn the_same_is_one_event_that_is_counted() {
        let mut events = Correlator::default();
        let first = take(&mut events, "u", "FailedMount", "no map", 1_000).unwrap();
        let other = take(&mut events, "u", "Pulled", "image", 1_500).unwrap();
        let again = take(&mut events, "u", "FailedMount", "no map", 2_000).unwrap();
        assert_eq!((first.count, again.count), (1, 2));
        assert_eq!((&first.name, again.first_ms), (&again.name, 1_000));
        assert_ne!(first.name, other.name);
        assert_ne!(take(&mut events, "v", "FailedMount", "no map", 2_000).unwrap().name, first.name);
    }

    #[test]
    fn what_differs_in_words_only_is_put_together() {
        let mut events = Correlator::default();
        let said: Vec<_> =
            (0..14).map(|n| take(&mut events, "u", "Failed", &format!("try {n}"), n * 1_000).unwrap()).collect();
        let series: BTreeSet<&str> = said.iter().map(|event| event.name.as_str()).collect();
        assert_eq!(series.len(), MESSAGES_MAX + 1);
        let last = said.last().unwrap();
        assert_eq!((last.count, last.message.as_str()), (4, "(combined from similar events): try 13"));
        let later = take(&mut events, "u", "Failed", "try 99", 14_000 + GROUP_MS).unwrap();
        assert_eq!((later.count, later.message.as_str()), (1, "try 99"));
    }

    #[test]
    fn a_flood_of_one_object_ends_and_is_no_other_ones() {
        let mut events = Correlator::default();
        let passed = (0..1_000).filter(|n| take(&mut events, "u", "BackOff", "again", *n).is_some()).count();
        assert_eq!(passed as u64, BURST);
        assert!(take(&mut events, "v", "BackOff", "again", 1_000).is_some());
        let later = take(&mut events, "u", "BackOff", "again", 1_000 + REFILL_MS).unwrap();
        assert_eq!(later.count, 1_001, "what was not told is counted all the same");
    }

    #[test]
    fn memory_is_bounded() {
        let mut events = Correlator::default();
        for n in 0..3 * REMEMBERED_MAX as u64 {
            take(&mut events, &n.to_string(), "Pulled", &"x".repeat(5_000), n);
        }
        assert!(events.series.len() <= REMEMBERED_MAX && events.buckets.len() <= REMEMBERED_MAX);
        assert!(events.series.keys().all(|(_, message)| message.len() <= MESSAGE_BYTES_MAX));
        let mut text = "ä".repeat(3);
        cut(&mut text, 3);
        assert_eq!(text, "ä");
    }
}
