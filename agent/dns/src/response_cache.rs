//! Cache of encoded zone responses. Pods repeat the same few queries, and parsing and encoding cost more than sending.

use crate::zone::Zone;
use hickory_proto::op::Message;
use std::collections::HashMap;
use std::sync::Arc;

/// These two limits bound the cache at one megabyte.
const ENTRIES_MAX: usize = 2048;
const BYTES_MAX: usize = 256;
/// Length of the message ID. The bytes after it are identical in a repeated query.
const ID_BYTES: usize = 2;

/// Encoded responses for one zone snapshot, keyed by query bytes.
#[derive(Default)]
pub struct ResponseCache {
    zone: Option<Arc<Zone>>,
    answers: HashMap<Box<[u8]>, Box<[u8]>>,
}

impl ResponseCache {
    /// Returns the cached response with this query's ID. Clears the cache if the zone has changed.
    pub fn answer(&mut self, zone: &Arc<Zone>, question: &[u8]) -> Option<&[u8]> {
        if !self.zone.as_ref().is_some_and(|cached_zone| Arc::ptr_eq(cached_zone, zone)) {
            *self = ResponseCache { zone: Some(zone.clone()), answers: HashMap::new() };
        }
        let (id, rest) = question.split_at_checked(ID_BYTES)?;
        let answer = self.answers.get_mut(rest)?;
        answer.get_mut(..ID_BYTES)?.copy_from_slice(id);
        Some(answer)
    }

    /// Caches a response from the current zone. Responses with several records are skipped, because their order
    /// rotates.
    pub fn insert(&mut self, question: &[u8], answer: &Message, bytes: &[u8]) {
        if self.answers.len() >= ENTRIES_MAX {
            self.answers.clear();
        }
        if answer.answers.len() <= 1
            && question.len().max(bytes.len()) <= BYTES_MAX
            && let Some(rest) = question.get(ID_BYTES..)
        {
            self.answers.insert(rest.into(), bytes.into());
        }
    }
}
