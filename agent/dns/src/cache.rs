//! Cache of upstream DNS responses. Pure: the current time is an argument.

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// Upper bound on the TTL, because external names change and node caches cannot be flushed.
const TTL_MAX_S: u32 = 30;
/// These two limits bound the cache at 8 MB.
const ENTRIES_MAX: usize = 4096;
const ENTRY_BYTES_MAX: usize = 2048;

/// The cache key, and the only part of a query that is sent upstream, so one client's options cannot affect another's
/// response.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Question {
    pub name: Name,
    pub kind: RecordType,
    /// The DO flag (RFC 3225) and the CD flag (RFC 4035).
    pub signed: bool,
    pub unchecked: bool,
}

impl Question {
    pub fn plain(name: &Name, kind: RecordType) -> Question {
        Question { name: name.to_lowercase(), kind, signed: false, unchecked: false }
    }
}

#[derive(Default)]
pub struct Cache(HashMap<Question, Entry>);

struct Entry {
    answer: Vec<u8>,
    stored_at: Instant,
    ttl: Duration,
    is_prefetched: bool,
}

impl Cache {
    /// Returns the response with its remaining TTL. The flag requests a prefetch, and is set once, in the last fifth of
    /// the TTL.
    pub fn get(&mut self, question: &Question, now: Instant) -> Option<(Message, bool)> {
        let entry = self.0.get_mut(question).filter(|entry| now < entry.stored_at + entry.ttl)?;
        let remaining = entry.stored_at + entry.ttl - now;
        let mut answer = Message::from_vec(&entry.answer).ok()?;
        for record in answer.answers.iter_mut().chain(&mut answer.authorities).chain(&mut answer.additionals) {
            record.ttl = record.ttl.min(remaining.as_secs() as u32);
        }

        let should_prefetch = remaining * 5 <= entry.ttl && !entry.is_prefetched;
        entry.is_prefetched |= should_prefetch;
        Some((answer, should_prefetch))
    }

    pub fn put(&mut self, question: Question, answer: &Message, now: Instant) {
        let bytes = answer.to_vec().ok().filter(|bytes| bytes.len() <= ENTRY_BYTES_MAX);
        let Some((seconds, answer)) = cache_ttl_s(answer).zip(bytes) else { return };

        if self.0.len() >= ENTRIES_MAX {
            // Evict expired entries, then arbitrary ones down to three quarters, so that eviction is rare.
            let mut slots = 0..ENTRIES_MAX * 3 / 4;
            self.0.retain(|_, entry| now < entry.stored_at + entry.ttl && slots.next().is_some());
        }

        self.0.insert(
            question,
            Entry { answer, stored_at: now, ttl: Duration::from_secs(seconds.into()), is_prefetched: false },
        );
    }
}

/// The time to cache a response. Negative responses use the SOA TTL and are not cached without one (RFC 2308, 5).
/// Failures are never cached.
fn cache_ttl_s(answer: &Message) -> Option<u32> {
    let negative_ttl = answer.authorities.iter().filter_map(|record| match &record.data {
        RData::SOA(soa) => Some(soa.minimum.min(record.ttl)),
        _ => None,
    });
    let min_ttl = answer.answers.iter().map(|record| record.ttl).chain(negative_ttl).min()?;
    matches!(answer.metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain)
        .then_some(min_ttl.min(TTL_MAX_S))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hickory_proto::op::OpCode;
    use hickory_proto::rr::Record;
    use hickory_proto::rr::rdata::SOA;

    fn answer(code: ResponseCode, ttl: Option<u32>, negative_ttl: Option<u32>) -> Message {
        let mut answer = Message::error_msg(1, OpCode::Query, code);
        answer.add_answers(
            ttl.map(|ttl| Record::from_rdata(Name::root(), ttl, std::net::IpAddr::from([192, 0, 2, 1]).into())),
        );
        let soa = |minimum| RData::SOA(SOA::new(Name::root(), Name::root(), 1, 1, 1, 1, minimum));
        answer.add_authorities(negative_ttl.map(|minimum| Record::from_rdata(Name::root(), 900, soa(minimum))));
        answer
    }

    #[test]
    fn cache_ttl_follows_records_and_soa() {
        let check = |code, ttl, negative_ttl, expected| {
            assert_eq!(cache_ttl_s(&answer(code, ttl, negative_ttl)), expected, "{code}")
        };

        check(ResponseCode::NoError, Some(7), None, Some(7));
        check(ResponseCode::NoError, Some(86_400), None, Some(30));
        check(ResponseCode::NXDomain, None, Some(5), Some(5));
        check(ResponseCode::NXDomain, None, None, None);
        check(ResponseCode::ServFail, Some(7), None, None);
    }

    #[test]
    fn entry_ages_prefetches_once_and_expires() {
        let mut cache = Cache::default();
        let start_time = Instant::now();
        let response = answer(ResponseCode::NoError, Some(10), None);
        let question = |kind: u16| Question::plain(&Name::root(), kind.into());

        cache.put(question(1), &response, start_time);
        let hits = [3, 8, 9, 10].map(|s| {
            cache
                .get(&question(1), start_time + Duration::from_secs(s))
                .map(|(found, should_prefetch)| (found.answers[0].ttl, should_prefetch))
        });
        assert_eq!(hits, [Some((7, false)), Some((2, true)), Some((1, false)), None]);

        (0..10_000).for_each(|kind| cache.put(question(kind), &response, start_time));
        assert!(cache.0.len() <= ENTRIES_MAX);
    }
}
