//! Encodes API object updates that servers stream to node agents, once for all recipients and split into messages of
//! bounded size.
//!
//! A connection retains a buffer the size of its largest message, and there may be thousands of connections.

use crate::fleet::{Object, Objects};
use bytes::Bytes;
use prost::{DecodeError, Message as _};
use std::ops::Deref;
use std::sync::Arc;

/// A message is full when its objects reach this size. A single object may be larger. With small objects, a message
/// just fits an HTTP/2 frame and a TLS record of 16 KiB, and so takes one system call.
const CHUNK_BYTES: usize = 15 << 10;

/// An object and its wire encoding.
#[derive(Clone, Debug, PartialEq)]
pub struct Encoded {
    object: Object,
    wire: Bytes,
}

impl From<Object> for Encoded {
    fn from(object: Object) -> Encoded {
        let wire = Bytes::from(object.encode_to_vec());
        // Decode it again so that the object shares the encoded bytes.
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

/// All changes up to a revision.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ObjectUpdate {
    pub revision: u64,
    pub objects: Vec<Object>,
    /// Whether this is a full snapshot, so that any object not listed is deleted.
    pub complete: bool,
}

/// The messages that carry these objects: at least one, and exactly one unless `is_chunked`.
pub fn messages(revision: u64, objects: &[Arc<Encoded>], is_snapshot: bool, is_chunked: bool) -> Vec<Objects> {
    let mut batches = vec![Objects { revision, objects: Vec::new(), snapshot: is_snapshot, more: false }];
    let mut size = 0;
    for object in objects {
        if is_chunked && size >= CHUNK_BYTES {
            batches.push(batches[0].clone_empty());
            size = 0;
        }
        size += object.wire.len();
        if let Some(last) = batches.last_mut() {
            last.objects.push(object.wire.clone());
        }
    }

    let last = batches.len() - 1;
    for message in &mut batches[..last] {
        message.more = true;
    }
    batches
}

impl Objects {
    fn clone_empty(&self) -> Objects {
        Objects { objects: Vec::new(), ..*self }
    }
}

/// Reassembles chunked messages.
#[derive(Debug, Default)]
pub struct Reassembler {
    objects: Vec<Object>,
}

impl Reassembler {
    /// Adds a message and returns the update after its last chunk.
    pub fn push(&mut self, message: Objects) -> Result<Option<ObjectUpdate>, DecodeError> {
        self.objects.reserve(message.objects.len());
        for object in message.objects {
            self.objects.push(Object::decode(object)?);
        }
        if message.more {
            return Ok(None);
        }

        let objects = std::mem::take(&mut self.objects);
        Ok(Some(ObjectUpdate { revision: message.revision, objects, complete: message.snapshot }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn updates_of_any_size_round_trip() {
        let check = |sizes: &[usize], expected: usize| {
            let object = |(n, size): (usize, &usize)| Object {
                resource: "pods".into(),
                name: n.to_string(),
                json: vec![b' '; *size].into(),
                ..Object::default()
            };
            let objects: Vec<Object> = sizes.iter().enumerate().map(object).collect();
            let encoded: Vec<_> = objects.iter().map(|object| Arc::new(Encoded::from(object.clone()))).collect();
            for complete in [false, true] {
                let single = messages(7, &encoded, complete, false);
                assert_eq!((single.len(), single[0].more, single[0].objects.len()), (1, false, encoded.len()));
                let messages = messages(7, &encoded, complete, true);
                assert_eq!(messages.len(), expected, "{sizes:?}");
                let mut reassembler = Reassembler::default();
                // Round-trip through the wire format, as a stream does.
                let round_trip = |message: Objects| Objects::decode(Bytes::from(message.encode_to_vec())).unwrap();
                let mut updates: Vec<_> =
                    messages.into_iter().map(|m| reassembler.push(round_trip(m)).unwrap()).collect();
                assert_eq!(updates.pop(), Some(Some(ObjectUpdate { revision: 7, objects: objects.clone(), complete })));
                assert!(updates.iter().all(Option::is_none), "only the last message completes the update");
            }
        };

        check(&[], 1);
        check(&[10, 20], 1);
        check(&[CHUNK_BYTES, 20], 2);
        check(&[20, 3 * CHUNK_BYTES, 20], 2);
        check(&[CHUNK_BYTES / 4; 40], 10);
    }
}
