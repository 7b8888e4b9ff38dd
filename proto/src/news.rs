//! News of objects, on their way to agents: encoded once for all who are told, and in messages of a bounded size, whatever there is to tell.
//!
//! A connection keeps the room that its largest message needed, and there may be thousands of them.

use crate::fleet::{Object, Objects};
use bytes::Bytes;
use prost::{DecodeError, Message as _};
use std::ops::Deref;
use std::sync::Arc;

/// A message is full when its objects have this many bytes. One object may be larger.
const FULL: usize = 8 << 10;

/// An object, with how it looks on the wire.
#[derive(Clone, Debug, PartialEq)]
pub struct Encoded {
    object: Object,
    wire: Bytes,
}

impl From<Object> for Encoded {
    fn from(object: Object) -> Encoded {
        let wire = Bytes::from(object.encode_to_vec());
        // Read back, it shares its bytes with the wire's.
        let object = Object::decode(wire.clone()).unwrap_or(object);
        Encoded { object, wire }
    }
}

impl Deref for Encoded {
    type Target = Object;
    fn deref(&self) -> &Object {
        &self.object
    }
}

/// All that changed up to a revision.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct News {
    pub revision: u64,
    pub objects: Vec<Object>,
    /// What is not named is gone.
    pub whole: bool,
}

/// The messages that carry these objects: at least one, and exactly one unless `chunked`.
pub fn messages(revision: u64, objects: &[Arc<Encoded>], whole: bool, chunked: bool) -> Vec<Objects> {
    let mut all = vec![Objects { revision, objects: Vec::new(), snapshot: whole, more: false }];
    let mut size = 0;
    for object in objects {
        if chunked && size >= FULL {
            all.push(all[0].clone_empty());
            size = 0;
        }
        size += object.wire.len();
        if let Some(last) = all.last_mut() {
            last.objects.push(object.wire.clone());
        }
    }
    let last = all.len() - 1;
    all[..last].iter_mut().for_each(|message| message.more = true);
    all
}

impl Objects {
    fn clone_empty(&self) -> Objects {
        Objects { objects: Vec::new(), ..*self }
    }
}

/// Puts messages together again.
#[derive(Debug, Default)]
pub struct Hearing {
    objects: Vec<Object>,
}

impl Hearing {
    /// Takes a message in; gives the news when it was the last of them.
    pub fn take(&mut self, message: Objects) -> Result<Option<News>, DecodeError> {
        for object in message.objects {
            self.objects.push(Object::decode(object)?);
        }
        let whole =
            || News { revision: message.revision, objects: std::mem::take(&mut self.objects), whole: message.snapshot };
        Ok((!message.more).then(whole))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn news_of_any_length_arrive_as_they_were() {
        let check = |sizes: &[usize], expect: usize| {
            let object = |(n, size): (usize, &usize)| Object {
                resource: "pods".into(),
                name: n.to_string(),
                json: vec![b' '; *size].into(),
                ..Object::default()
            };
            let objects: Vec<Object> = sizes.iter().enumerate().map(object).collect();
            let told: Vec<_> = objects.iter().map(|object| Arc::new(Encoded::from(object.clone()))).collect();
            for whole in [false, true] {
                let single = messages(7, &told, whole, false);
                assert_eq!((single.len(), single[0].more, single[0].objects.len()), (1, false, told.len()));
                let messages = messages(7, &told, whole, true);
                assert_eq!(messages.len(), expect, "{sizes:?}");
                let mut hearing = Hearing::default();
                // As a stream gives them.
                let read = |message: Objects| Objects::decode(Bytes::from(message.encode_to_vec())).unwrap();
                let mut heard: Vec<_> = messages.into_iter().map(|m| hearing.take(read(m)).unwrap()).collect();
                assert_eq!(heard.pop(), Some(Some(News { revision: 7, objects: objects.clone(), whole })));
                assert!(heard.iter().all(Option::is_none), "nothing before it is complete");
            }
        };
        check(&[], 1);
        check(&[10, 20], 1);
        check(&[FULL, 20], 2);
        check(&[20, 3 * FULL, 20], 2);
        check(&[FULL / 4; 40], 10);
    }
}
