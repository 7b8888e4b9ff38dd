//! Encoding of watch responses. Events are encoded once for all watches with the same filter; only the header and id
//! differ.

use crate::convert;
use bytes::{Bytes, BytesMut};
use prost::encoding::{WireType, encode_key, encode_varint, message};
use skiff_proto::etcd::etcdserverpb::ResponseHeader;
use skiff_proto::etcd::mvccpb;
use skiff_store::{Event, EventKind, PublishedEvents, Revision};
use std::sync::Arc;

/// Protobuf field numbers of a WatchResponse.
const HEADER: u32 = 1;
const WATCH_ID: u32 = 2;
const FRAGMENT: u32 = 7;
const EVENTS: u32 = 11;

/// Selects the events that a watch receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventFilter {
    pub puts: bool,
    pub deletes: bool,
    pub prev_kv: bool,
    /// Nothing before this revision.
    pub from: Revision,
}

impl EventFilter {
    fn matches(&self, event: &Event) -> bool {
        let is_kind_selected = match event.kind {
            EventKind::Put => self.puts,
            EventKind::Delete => self.deletes,
        };
        is_kind_selected && event.kv.mod_revision >= self.from
    }
}

/// Encodes the header field of a response.
pub fn header(header: &ResponseHeader) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(48);
    message::encode(HEADER, header, &mut bytes);
    bytes
}

/// Encodes the id field of a response, and the fragment flag if more follow. Uses `buffer` to avoid allocating.
pub fn watch_id(id: i64, is_fragment: bool, buffer: &mut [u8; 16]) -> &[u8] {
    let mut rest = &mut buffer[..];
    if id != 0 {
        encode_key(WATCH_ID, WireType::Varint, &mut rest);
        encode_varint(id as u64, &mut rest);
    }
    if is_fragment {
        encode_key(FRAGMENT, WireType::Varint, &mut rest);
        encode_varint(1, &mut rest);
    }

    let unused = rest.len();
    let used = buffer.len() - unused;
    &buffer[..used]
}

fn push(event: &Event, prev_kv: bool, bytes: &mut BytesMut) {
    let kind = match event.kind {
        EventKind::Put => mvccpb::event::EventType::Put,
        EventKind::Delete => mvccpb::event::EventType::Delete,
    };
    let prev_kv = event.prev.as_deref().filter(|_| prev_kv).map(convert::pair);
    let event = mvccpb::Event { r#type: kind as i32, kv: Some(convert::pair(&event.kv)), prev_kv };
    message::encode(EVENTS, &event, bytes);
}

/// The events of one response, encoded once per distinct filter.
pub struct Events<'n> {
    batches: &'n [Arc<PublishedEvents>],
    first: Revision,
    cache: Vec<(EventFilter, Bytes)>,
}

impl<'n> Events<'n> {
    pub fn new(batches: &'n [Arc<PublishedEvents>]) -> Self {
        let first = batches.first().and_then(|batch| batch.events.first()).map_or(0, |event| event.kv.mod_revision);
        Events { batches, first, cache: Vec::new() }
    }

    /// The encoded events that match a filter; empty if there are none.
    pub fn of(&mut self, filter: EventFilter) -> &Bytes {
        let filter = EventFilter { from: if filter.from <= self.first { 0 } else { filter.from }, ..filter };
        let i = match self.cache.iter().position(|(cached, _)| *cached == filter) {
            Some(i) => i,
            None => {
                self.cache.push((filter, self.encode_matching(filter)));
                self.cache.len() - 1
            }
        };
        &self.cache[i].1
    }

    fn encode_matching(&self, filter: EventFilter) -> Bytes {
        let is_unfiltered = filter.puts && filter.deletes && filter.from == 0;
        let encode = |published: &PublishedEvents| {
            let mut bytes = BytesMut::new();
            let matching = published.events.iter().filter(|event| filter.matches(event));
            for event in matching {
                push(event, filter.prev_kv, &mut bytes);
            }
            bytes.freeze()
        };

        let mut parts = self.batches.iter().map(|published| {
            if is_unfiltered {
                // Shared with other streams that watch the same range.
                published.encoded[usize::from(filter.prev_kv)].get_or_init(|| encode(published)).clone()
            } else {
                encode(published)
            }
        });
        match (parts.next(), parts.len()) {
            (Some(part), 0) => part,
            (first, _) => {
                let mut bytes = BytesMut::new();
                for part in first.into_iter().chain(parts) {
                    bytes.extend_from_slice(&part);
                }
                bytes.freeze()
            }
        }
    }

    /// The matching events in fragments of about `bytes_max` at most, with at least one event each.
    pub fn parts_of(&self, filter: EventFilter, bytes_max: usize) -> Vec<Bytes> {
        let mut parts = Vec::new();
        let mut part = BytesMut::new();
        let mut event = BytesMut::new();

        for matching in self.batches.iter().flat_map(|batch| &batch.events).filter(|event| filter.matches(event)) {
            push(matching, filter.prev_kv, &mut event);
            if !part.is_empty() && part.len() + event.len() > bytes_max {
                parts.push(part.split().freeze());
            }
            part.extend_from_slice(&event);
            event.clear();
        }

        if !part.is_empty() {
            parts.push(part.freeze());
        }
        parts
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message as _;
    use skiff_proto::etcd::etcdserverpb::WatchResponse;
    use skiff_store::KeyValue;

    const ALL: EventFilter = EventFilter { puts: true, deletes: true, prev_kv: false, from: 0 };

    fn event(kind: EventKind, revision: Revision, len: usize) -> Arc<Event> {
        let value = vec![1; len].into();
        let kv = KeyValue { key: "k".into(), value, create_revision: 1, mod_revision: revision, version: 1, lease: 0 };
        let prev = Arc::new(KeyValue { value: "before".into(), mod_revision: revision - 1, ..kv.clone() });
        Arc::new(Event::new(kind, Arc::new(kv), Some(prev)))
    }

    fn batches(events: &[(EventKind, Revision)]) -> Vec<Arc<PublishedEvents>> {
        let publish = |(kind, revision): &(EventKind, Revision)| {
            let events = vec![event(*kind, *revision, 3)];
            Arc::new(PublishedEvents { revision: *revision, events, ..Default::default() })
        };

        events.iter().map(publish).collect()
    }

    fn decoded(parts: &[&[u8]]) -> WatchResponse {
        WatchResponse::decode(&parts.concat()[..]).unwrap()
    }

    #[test]
    fn assembled_response_decodes_correctly() {
        let published = batches(&[(EventKind::Put, 7), (EventKind::Delete, 8)]);
        let mut events = Events::new(&published);
        let head = header(&ResponseHeader { cluster_id: 9, member_id: 1, revision: 8, raft_term: 2 });
        let mut buffer = [0; 16];
        let response = decoded(&[&head, watch_id(-1, true, &mut buffer), events.of(ALL)]);

        assert_eq!((response.watch_id, response.fragment, response.header.unwrap().revision), (-1, true, 8));
        assert_eq!(response.events.iter().map(|e| e.kv.as_ref().unwrap().mod_revision).collect::<Vec<_>>(), [7, 8]);
        assert!(response.events.iter().all(|e| e.prev_kv.is_none()));
        assert_eq!(watch_id(0, false, &mut buffer), b"");

        let with_previous = decoded(&[events.of(EventFilter { prev_kv: true, ..ALL })]);
        assert!(with_previous.events.iter().all(|e| e.prev_kv.as_ref().unwrap().value == "before"));
    }

    #[test]
    fn filters_events_per_watch() {
        let published = batches(&[(EventKind::Put, 7), (EventKind::Delete, 8), (EventKind::Put, 9)]);
        let mut events = Events::new(&published);
        let mut check = |filter: EventFilter, expected: &[i64]| {
            let response = decoded(&[events.of(filter)]);
            let revisions: Vec<_> = response.events.iter().map(|e| e.kv.as_ref().unwrap().mod_revision).collect();
            assert_eq!(revisions, expected, "{filter:?}");
        };

        check(ALL, &[7, 8, 9]);
        check(EventFilter { from: 7, ..ALL }, &[7, 8, 9]);
        check(EventFilter { from: 8, ..ALL }, &[8, 9]);
        check(EventFilter { puts: false, ..ALL }, &[8]);
        check(EventFilter { deletes: false, from: 9, ..ALL }, &[9]);
        check(EventFilter { from: 10, ..ALL }, &[]);
    }

    #[test]
    fn fragments_large_responses_between_events() {
        let check = |sizes: &[usize], expected: &[usize]| {
            let events = sizes.iter().map(|size| event(EventKind::Put, 5, *size)).collect();
            let batches = [Arc::new(PublishedEvents { revision: 5, events, ..Default::default() })];
            let parts = Events::new(&batches).parts_of(ALL, 120);
            let event_counts: Vec<_> = parts.iter().map(|part| decoded(&[part]).events.len()).collect();
            assert_eq!(event_counts, expected, "{sizes:?}");
        };

        check(&[10, 10], &[2]);
        check(&[80, 80, 10], &[1, 2]);
        check(&[500, 10], &[1, 1]);
        check(&[], &[]);
    }
}
