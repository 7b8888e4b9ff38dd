//! DNS query handling: builds a response from the zone, or decides to forward upstream.

use crate::zone::{Lookup, TTL_S, Zone};
use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::CNAME;
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};

/// The largest UDP response that avoids fragmentation on all paths (DNS flag day 2020).
pub const UDP_BYTES_MAX: u16 = 1232;
const UDP_BYTES_PLAIN: u16 = 512;
/// The TC flag in the third byte of a message.
const TRUNCATED: u8 = 0x02;
/// A compressed name, type, class, TTL and length.
const RECORD_BYTES_MIN: usize = 12;

/// The action to take for a query.
#[derive(Debug)]
pub enum Reply {
    /// Send this response.
    Answer(Box<Message>),
    /// The name is outside the zone; forward the query.
    Forward,
    /// A partial response: the name is a CNAME whose target must be resolved upstream.
    Chase { so_far: Box<Message>, target: Name, kind: RecordType },
    /// Not a query; send nothing.
    Ignore,
}

/// Handles one query. `rotation` shifts the order of the records, to balance clients that use only the first.
pub fn answer(zone: &Zone, question: &[u8], rotation: usize) -> Reply {
    let request = match Message::from_vec(question) {
        Ok(request) => request,
        Err(_) => return reject_malformed(question),
    };
    if request.metadata.message_type != MessageType::Query {
        return Reply::Ignore;
    }

    let mut reply = reply_to(&request);
    let code = match (request.metadata.op_code, request.queries.as_slice()) {
        // RFC 6891, 6.1.3.
        _ if request.edns.as_ref().is_some_and(|edns| edns.version() > 0) => ResponseCode::BADVERS,
        (OpCode::Query, [query]) if matches!(query.query_type(), RecordType::AXFR | RecordType::IXFR) => {
            ResponseCode::Refused
        }
        (OpCode::Query, [query]) if query.query_class == DNSClass::IN => return in_zone(zone, query, reply, rotation),
        (OpCode::Query, [_]) => ResponseCode::Refused,
        (OpCode::Query, _) => ResponseCode::FormErr,
        _ => ResponseCode::NotImp,
    };
    reply.metadata.response_code = code;
    Reply::Answer(Box::new(reply))
}

/// An empty response with an error code, for example when no upstream is reachable.
pub fn failure(question: &[u8], code: ResponseCode) -> Option<Message> {
    let request = Message::from_vec(question).ok()?;
    let mut reply = reply_to(&request);
    reply.metadata.response_code = code;
    Some(reply)
}

/// The bytes of a response, cut to the client's UDP size or to the largest TCP message.
///
/// Additional records go first, without the TC flag (RFC 2181, 9). After that the response keeps as many answers as
/// fit, for resolvers that never retry over TCP.
pub fn encode(message: &Message, udp_bytes: Option<u16>) -> Option<Vec<u8>> {
    let max_bytes = usize::from(udp_bytes.unwrap_or(u16::MAX));
    // The encoder itself truncates at the largest message, and sets the flag.
    let is_untruncated = |bytes: &[u8], message: &Message| message.metadata.truncation || bytes[2] & TRUNCATED == 0;
    let encode_if_fits = |message: &Message| {
        message.to_vec().ok().filter(|bytes| bytes.len() <= max_bytes && is_untruncated(bytes, message))
    };
    if let Some(bytes) = encode_if_fits(message) {
        return Some(bytes);
    }

    let mut truncated = message.clone();
    truncated.additionals.clear();
    if let Some(bytes) = encode_if_fits(&truncated) {
        return Some(bytes);
    }

    truncated.authorities.clear();
    truncated.metadata.truncation = true;
    let mut encode_first = |count: usize| {
        truncated.answers = message.answers[..count].to_vec();
        truncated.to_vec().ok()
    };
    let counts: Vec<_> = (1..=message.answers.len().min(max_bytes / RECORD_BYTES_MIN)).collect();
    let is_complete = |bytes: &[u8], count: usize| usize::from(u16::from_be_bytes([bytes[6], bytes[7]])) == count;
    let count = counts.partition_point(|count| {
        encode_first(*count).is_some_and(|bytes| bytes.len() <= max_bytes && is_complete(&bytes, *count))
    });
    encode_first(count)
}

/// Like [`encode`] for a UDP query. The query is parsed again only if the response is long.
pub fn datagram(message: &Message, question: &[u8]) -> Option<Vec<u8>> {
    let small_response = message.to_vec().ok().filter(|bytes| bytes.len() <= usize::from(UDP_BYTES_PLAIN));
    small_response.or_else(|| encode(message, Some(udp_bytes(question))))
}

/// The largest UDP response that the client accepts.
pub fn udp_bytes(question: &[u8]) -> u16 {
    let advertised = Message::from_vec(question).ok().and_then(|request| request.edns).map(|edns| edns.max_payload());
    advertised.unwrap_or(UDP_BYTES_PLAIN).clamp(UDP_BYTES_PLAIN, UDP_BYTES_MAX)
}

pub(crate) fn reply_to(request: &Message) -> Message {
    let mut reply = Message::response(request.metadata.id, request.metadata.op_code);
    reply.metadata.recursion_desired = request.metadata.recursion_desired;
    reply.metadata.checking_disabled = request.metadata.checking_disabled;
    reply.metadata.recursion_available = true;
    reply.add_queries(request.queries.iter().cloned());

    if let Some(request_edns) = &request.edns {
        let mut edns = Edns::new();
        // RFC 3225, 3.
        edns.set_max_payload(UDP_BYTES_MAX).set_dnssec_ok(request_edns.flags().dnssec_ok);
        reply.set_edns(edns);
    }

    reply
}

/// Responds to a malformed query with FORMERR and its ID only (RFC 1035, 4.1.1).
fn reject_malformed(question: &[u8]) -> Reply {
    match question {
        [id_high, id_low, flags, ..] if flags & 0x80 == 0 => {
            let id = u16::from_be_bytes([*id_high, *id_low]);
            Reply::Answer(Box::new(Message::error_msg(id, OpCode::Query, ResponseCode::FormErr)))
        }
        _ => Reply::Ignore,
    }
}

fn in_zone(zone: &Zone, query: &Query, mut reply: Message, rotation: usize) -> Reply {
    let name = query.name();
    let kind = query.query_type();
    let lookup = zone.find(name, kind);
    reply.metadata.authoritative = !matches!(lookup, Lookup::OutOfZone);

    match lookup {
        Lookup::OutOfZone => return Reply::Forward,
        Lookup::Records(records) => add(zone, &mut reply, name, records, rotation),
        Lookup::Alias { targets, records } => {
            let mut target = name.clone();
            for next in targets {
                reply.add_answer(Record::from_rdata(target, TTL_S, RData::CNAME(CNAME(next.clone()))));
                target = next;
            }
            match records {
                Some(records) if records.is_empty() => {
                    // The code describes the last name of the chain (RFC 6604, 3).
                    let exists = zone.find(&target, kind) != Lookup::NoName;
                    set_negative(zone, &mut reply, if exists { ResponseCode::NoError } else { ResponseCode::NXDomain });
                }
                Some(records) => add(zone, &mut reply, &target, records, rotation),
                None => return Reply::Chase { so_far: Box::new(reply), target, kind },
            }
        }
        Lookup::Loop => reply.metadata.response_code = ResponseCode::ServFail,
        Lookup::NoData | Lookup::NoName if zone.is_loading => reply.metadata.response_code = ResponseCode::ServFail,
        Lookup::NoData => set_negative(zone, &mut reply, ResponseCode::NoError),
        Lookup::NoName => set_negative(zone, &mut reply, ResponseCode::NXDomain),
    }
    Reply::Answer(Box::new(reply))
}

pub(crate) fn add(zone: &Zone, reply: &mut Message, name: &Name, mut records: Vec<RData>, rotation: usize) {
    if !records.is_empty() {
        let middle = rotation % records.len();
        records.rotate_left(middle);
    }

    // The client needs the targets' addresses next (RFC 2782).
    let targets =
        || records.iter().filter_map(|record| if let RData::SRV(srv) = record { Some(&srv.target) } else { None });
    let mut addresses = targets().next().map(|first| zone.targets(first)).unwrap_or_default();
    for target in targets() {
        for ip in addresses.remove(&target.to_ascii()).unwrap_or_default() {
            reply.add_additional(Record::from_rdata(target.clone(), TTL_S, ip.into()));
        }
    }

    for record in records {
        reply.add_answer(Record::from_rdata(name.clone(), TTL_S, record));
    }
}

/// A negative response carries the zone's SOA record, whose minimum field is the negative caching TTL (RFC 2308).
fn set_negative(zone: &Zone, reply: &mut Message, code: ResponseCode) {
    reply.metadata.response_code = code;
    if let (Some(owner), authority) = zone.start_of_authority() {
        reply.add_authority(Record::from_rdata(owner, TTL_S, authority));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    fn zone() -> Zone {
        let web = r#"{"metadata":{"name":"web","namespace":"d"},"spec":{"clusterIP":"10.43.0.9","ports":[{"name":"http","port":80}]}}"#;
        let external = r#"{"metadata":{"name":"away","namespace":"d"},"spec":{"type":"ExternalName","externalName":"example.com"}}"#;
        let headless = r#"{"metadata":{"name":"many","namespace":"d"},"spec":{"clusterIP":"None"}}"#;
        let endpoints: Vec<String> = (0..200).map(|n| format!(r#"{{"addresses":["10.42.0.{n}"]}}"#)).collect();
        let slice = format!(
            r#"{{"metadata":{{"name":"m","namespace":"d","labels":{{"kubernetes.io/service-name":"many"}}}},"addressType":"IPv4","endpoints":[{}]}}"#,
            endpoints.join(",")
        );
        let mut zone = Zone::new("cluster.local", None);
        for (name, service) in [("web", web), ("away", external), ("many", headless)] {
            let slices = [Arc::new(skiff_json::from_str(&slice).unwrap())];
            zone.set("d", name, Some(&skiff_json::from_str(service).unwrap()), &slices);
        }

        zone
    }

    fn question(name: &str, kind: RecordType) -> Vec<u8> {
        let mut message = Message::query();
        message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
        message.to_vec().unwrap()
    }

    fn respond(name: &str, kind: RecordType, turn: usize) -> Message {
        match answer(&zone(), &question(name, kind), turn) {
            Reply::Answer(message) => *message,
            other => panic!("{name}: {other:?}"),
        }
    }

    #[test]
    fn nodata_and_nxdomain_include_soa() {
        for (name, kind, code) in [
            ("web.d.svc.cluster.local.", RecordType::AAAA, ResponseCode::NoError),
            ("nope.d.svc.cluster.local.", RecordType::A, ResponseCode::NXDomain),
        ] {
            let message = respond(name, kind, 0);
            assert_eq!(
                (message.metadata.response_code, message.answers.len(), message.authorities.len()),
                (code, 0, 1)
            );
            assert!(message.metadata.authoritative && message.metadata.recursion_available);
        }
    }

    #[test]
    fn srv_response_includes_target_address() {
        let message = respond("_http._tcp.web.d.svc.cluster.local.", RecordType::SRV, 0);
        assert_eq!((message.answers.len(), message.additionals.len()), (1, 1));
    }

    #[test]
    fn long_udp_responses_are_truncated_and_rotated() {
        let first = respond("many.d.svc.cluster.local.", RecordType::A, 0);
        let second = respond("many.d.svc.cluster.local.", RecordType::A, 1);

        assert_ne!(first.answers[0], second.answers[0]);
        assert_eq!(first.answers.len(), 200);
        assert!(encode(&first, None).unwrap().len() > 1232);

        let truncated = Message::from_vec(&encode(&first, Some(512)).unwrap()).unwrap();
        assert!(truncated.metadata.truncation && truncated.metadata.id == first.metadata.id);
        assert_eq!(truncated.answers, first.answers[..29]);
    }

    /// The agent serves all pods on the node, so no packet may crash it.
    #[test]
    fn malformed_packets_do_not_panic() {
        use rand::{RngExt, SeedableRng, rngs::StdRng};

        let zone = zone();
        let seeds = [
            question("web.d.svc.cluster.local.", RecordType::A),
            question("_http._tcp.web.d.svc.cluster.local.", RecordType::SRV),
            question("away.d.svc.cluster.local.", RecordType::ANY),
            question("9.0.43.10.in-addr.arpa.", RecordType::PTR),
        ];
        let mut random = StdRng::seed_from_u64(53);

        for round in 0..60_000usize {
            let mut packet = seeds[round % seeds.len()].clone();
            match round % 3 {
                0 => packet = (0..random.random_range(0..600)).map(|_| random.random()).collect(),
                1 => packet.truncate(random.random_range(0..packet.len() + 1)),
                _ => packet.extend((0..random.random_range(0..64)).map(|_| random.random::<u8>())),
            }
            for _ in 0..random.random_range(0..6) {
                if let Some(byte) = packet.len().checked_sub(1).map(|last| random.random_range(0..=last)) {
                    packet[byte] = random.random();
                }
            }

            let bytes_max = udp_bytes(&packet);
            assert!((UDP_BYTES_PLAIN..=UDP_BYTES_MAX).contains(&bytes_max));
            match answer(&zone, &packet, round) {
                Reply::Answer(message) | Reply::Chase { so_far: message, .. } => {
                    if let Some(bytes) = encode(&message, Some(bytes_max)) {
                        assert!(bytes.len() <= usize::from(bytes_max) || message.queries.len() > 1, "{packet:?}");
                    }
                }
                Reply::Forward => drop(failure(&packet, ResponseCode::ServFail)),
                Reply::Ignore => {}
            }
        }
    }

    #[test]
    fn forwards_external_names_and_rejects_invalid_queries() {
        let zone = zone();
        assert!(matches!(answer(&zone, &question("example.com.", RecordType::A), 0), Reply::Forward));
        assert!(matches!(answer(&zone, &question("away.d.svc.cluster.local.", RecordType::A), 0), Reply::Chase { .. }));

        for junk in [&[][..], &[1], &[0, 1, 0x80, 0], &[0xff; 40]] {
            assert!(matches!(answer(&zone, junk, 0), Reply::Ignore), "{junk:?}");
        }

        let Reply::Answer(message) = answer(&zone, &[0, 7, 1, 0, 0, 1], 0) else {
            panic!("no response to a truncated query")
        };
        assert_eq!((message.metadata.id, message.metadata.response_code), (7, ResponseCode::FormErr));
    }

    #[test]
    fn additional_records_are_dropped_without_truncation() {
        let full = respond("_http._tcp.web.d.svc.cluster.local.", RecordType::SRV, 0);
        let bytes_max = encode(&full, None).unwrap().len() as u16 - 1;
        let truncated = Message::from_vec(&encode(&full, Some(bytes_max)).unwrap()).unwrap();

        assert_eq!(
            (truncated.metadata.truncation, truncated.answers.len(), truncated.additionals.len()),
            (false, 1, 0)
        );
    }

    #[test]
    fn oversized_tcp_response_is_truncated() {
        let mut huge = respond("many.d.svc.cluster.local.", RecordType::A, 0);
        huge.answers = vec![huge.answers[0].clone(); 5000];
        let truncated = Message::from_vec(&encode(&huge, None).unwrap()).unwrap();

        assert!(truncated.metadata.truncation && truncated.answers.len() > 1000, "{}", truncated.answers.len());
    }

    #[test]
    fn edns_version_and_flags_are_honoured_and_transfers_refused() {
        for (version, kind, expected) in [(0, RecordType::SOA, 0), (1, RecordType::SOA, 16), (0, RecordType::AXFR, 5)] {
            let mut query = Message::from_vec(&question("cluster.local.", kind)).unwrap();
            let mut edns = Edns::new();
            edns.set_version(version).set_dnssec_ok(true);
            query.set_edns(edns);
            let Reply::Answer(reply) = answer(&zone(), &query.to_vec().unwrap(), 0) else { panic!("no answer") };
            let reply = Message::from_vec(&encode(&reply, None).unwrap()).unwrap();

            assert_eq!(u16::from(reply.metadata.response_code), expected);
            assert!(reply.edns.is_some_and(|edns| edns.version() == 0 && edns.flags().dnssec_ok));
        }
    }

    #[test]
    fn dangling_cname_returns_negative_response() {
        for (target, code) in [("web", ResponseCode::NoError), ("gone", ResponseCode::NXDomain)] {
            let alias = format!(
                r#"{{"metadata":{{}},"spec":{{"type":"ExternalName","externalName":"{target}.d.svc.cluster.local"}}}}"#
            );
            let mut zone = zone();
            zone.set("d", "alias", Some(&skiff_json::from_str(&alias).unwrap()), &[]);
            let query = question("alias.d.svc.cluster.local.", RecordType::AAAA);
            let Reply::Answer(reply) = answer(&zone, &query, 0) else { panic!("no answer") };

            assert_eq!((reply.metadata.response_code, reply.answers.len(), reply.authorities.len()), (code, 1, 1));
        }
    }
}
