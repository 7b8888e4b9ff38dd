//! What upstream answered lately. Pure: the time is an argument.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};

/// Whatever an answer says, it is kept no longer: names outside move, and nobody can empty every node's cache.
const KEPT_MAX_S: u32 = 30;
/// Together at most 8 MB.
const ENTRIES_MAX: usize = 4096;
const ENTRY_BYTES_MAX: usize = 2048;

/// All of a client's question that upstream gets to see: so no client's options decide what another is told.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Question {
    pub name: Name,
    pub kind: RecordType,
    /// Signatures are wanted (DO, RFC 3225); they are not to be checked (CD, RFC 4035).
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
    at: Instant,
    life: Duration,
    is_asked_again: bool,
}

impl Cache {
    /// The answer with the time that it has left; and, once, in the last fifth of its life, that it should be fetched again before anybody has to wait for it.
    pub fn get(&mut self, question: &Question, now: Instant) -> Option<(Message, bool)> {
        let entry = self.0.get_mut(question).filter(|entry| now < entry.at + entry.life)?;
        let left = entry.at + entry.life - now;
        let mut answer = Message::from_vec(&entry.answer).ok()?;
        for record in answer.answers.iter_mut().chain(&mut answer.authorities).chain(&mut answer.additionals) {
            record.ttl = record.ttl.min(left.as_secs() as u32);
        }
        Some((answer, left * 5 <= entry.life && !std::mem::replace(&mut entry.is_asked_again, true)))
    }

    pub fn put(&mut self, question: Question, answer: &Message, now: Instant) {
        let bytes = answer.to_vec().ok().filter(|bytes| bytes.len() <= ENTRY_BYTES_MAX);
        let Some((seconds, answer)) = life_s(answer).zip(bytes) else { return };
        if self.0.len() >= ENTRIES_MAX {
            // What has ended goes, and of the rest whatever comes last in the table, so that this is done seldom.
            let mut room = 0..ENTRIES_MAX * 3 / 4;
            self.0.retain(|_, entry| now < entry.at + entry.life && room.next().is_some());
        }
        self.0.insert(
            question,
            Entry { answer, at: now, life: Duration::from_secs(seconds.into()), is_asked_again: false },
        );
    }
}

/// "No" is kept for as long as its start of authority says, and not at all without one (RFC 2308, 5); nor is a failure.
fn life_s(answer: &Message) -> Option<u32> {
    let of_no = answer.authorities.iter().filter_map(|record| match &record.data {
        RData::SOA(start) => Some(start.minimum.min(record.ttl)),
        _ => None,
    });
    let least = answer.answers.iter().map(|record| record.ttl).chain(of_no).min()?;
    matches!(answer.metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain)
        .then_some(least.min(KEPT_MAX_S))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hickory_proto::op::OpCode;
    use hickory_proto::rr::Record;
    use hickory_proto::rr::rdata::SOA;

    fn answer(code: ResponseCode, ttl: Option<u32>, of_no: Option<u32>) -> Message {
        let mut answer = Message::error_msg(1, OpCode::Query, code);
        answer.add_answers(
            ttl.map(|ttl| Record::from_rdata(Name::root(), ttl, std::net::IpAddr::from([192, 0, 2, 1]).into())),
        );
        let start = |minimum| RData::SOA(SOA::new(Name::root(), Name::root(), 1, 1, 1, 1, minimum));
        answer.add_authorities(of_no.map(|minimum| Record::from_rdata(Name::root(), 900, start(minimum))));
        answer
    }

    #[test]
    fn how_long_an_answer_is_kept() {
        let check = |code, ttl, of_no, expect| assert_eq!(life_s(&answer(code, ttl, of_no)), expect, "{code}");
        check(ResponseCode::NoError, Some(7), None, Some(7));
        check(ResponseCode::NoError, Some(86_400), None, Some(30));
        check(ResponseCode::NXDomain, None, Some(5), Some(5));
        check(ResponseCode::NXDomain, None, None, None);
        check(ResponseCode::ServFail, Some(7), None, None);
    }

    #[test]
    fn an_answer_ages_is_fetched_again_once_and_ends() {
        let (mut cache, begun, yes) = (Cache::default(), Instant::now(), answer(ResponseCode::NoError, Some(10), None));
        let question = |kind: u16| Question::plain(&Name::root(), kind.into());
        cache.put(question(1), &yes, begun);
        let seen = [3, 8, 9, 10].map(|s| {
            cache.get(&question(1), begun + Duration::from_secs(s)).map(|(found, again)| (found.answers[0].ttl, again))
        });
        assert_eq!(seen, [Some((7, false)), Some((2, true)), Some((1, false)), None]);
        (0..10_000).for_each(|kind| cache.put(question(kind), &yes, begun));
        assert!(cache.0.len() <= ENTRIES_MAX);
    }
}
