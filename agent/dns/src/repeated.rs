//! The zone's answers as they were sent. Pods ask the same few questions again and again, and to read and write a message costs more than to send it.

use std::collections::HashMap;
use std::sync::Arc;

use hickory_proto::op::Message;

use crate::zone::Zone;

/// With these, it holds a megabyte at most.
const KEPT_MAX: usize = 2048;
const BYTES_MAX: usize = 256;
/// A message begins with its id; all behind it is the same in a repetition.
const ID: usize = 2;

/// See the module.
#[derive(Default)]
pub struct Repeated {
    zone: Option<Arc<Zone>>,
    answers: HashMap<Box<[u8]>, Box<[u8]>>,
}

impl Repeated {
    /// What this very zone has answered to the same question, with this one's id. All of another zone is forgotten.
    pub fn answer(&mut self, zone: &Arc<Zone>, question: &[u8]) -> Option<&[u8]> {
        if !self.zone.as_ref().is_some_and(|known| Arc::ptr_eq(known, zone)) {
            *self = Repeated { zone: Some(zone.clone()), answers: HashMap::new() };
        }
        let (id, rest) = question.split_at_checked(ID)?;
        let answer = self.answers.get_mut(rest)?;
        answer.get_mut(..ID)?.copy_from_slice(id);
        Some(answer)
    }

    /// Keeps an answer of the zone that was asked last; but not one of several records, which come in another order each time.
    pub fn keep(&mut self, question: &[u8], answer: &Message, bytes: &[u8]) {
        if self.answers.len() >= KEPT_MAX {
            self.answers.clear();
        }
        if answer.answers.len() <= 1
            && question.len().max(bytes.len()) <= BYTES_MAX
            && let Some(rest) = question.get(ID..)
        {
            self.answers.insert(rest.into(), bytes.into());
        }
    }
}
