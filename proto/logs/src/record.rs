//! The stream format. Each record is one line: `TIME UID CONTAINER TEXT`, an event in JSON, or empty as a keepalive.
//!
//! The text is not escaped, because a log need not be UTF-8. A stream announces a pod before its first line, and its
//! lines are in the order of time up to [`Event::CaughtUp`].

use bytes::Bytes;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A node splits a line once it has this length.
pub const LINE_BYTES_MAX: usize = 256 << 10;

#[derive(Clone, Debug, PartialEq)]
pub enum Record {
    Line(Line),
    Event(Event),
    Keepalive,
}

/// A line that a container wrote.
#[derive(Clone, Debug, PartialEq)]
pub struct Line {
    pub time: Timestamp,
    /// The UID of the pod.
    pub uid: String,
    pub container: String,
    /// Without the line break.
    pub text: Bytes,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "camelCase")]
pub enum Event {
    /// A selected pod.
    Pod(Source),
    /// A selected pod whose log the requester may not read.
    Denied { pod: String },
    /// A node's lines are missing from here on.
    Unavailable { node: String, reason: String },
    /// The node's agent does not have the route, so only `pods/log` has its lines.
    Unsupported { node: String },
    /// All lines that existed at the time of the request were sent.
    CaughtUp,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Source {
    pub name: String,
    pub uid: String,
    pub labels: BTreeMap<String, String>,
    /// The pod was replaced or deleted.
    pub is_gone: bool,
}

impl Record {
    /// Appends the record with its line break.
    pub fn write(&self, out: &mut Vec<u8>) {
        match self {
            Record::Line(Line { time, uid, container, text }) => {
                out.extend_from_slice(format!("{time:.9} {uid} {container} ").as_bytes());
                out.extend_from_slice(text);
            }
            Record::Event(event) => out.extend_from_slice(skiff_json::json!(event).to_string().as_bytes()),
            Record::Keepalive => {}
        }
        out.push(b'\n');
    }

    /// Parses a line without its break. A record of a later release counts as a keepalive.
    pub fn parse(line: &Bytes) -> Record {
        let record = match line.first() {
            Some(b'{') => skiff_json::from_slice(line).ok().map(Record::Event),
            _ => Line::parse(line).map(Record::Line),
        };
        record.unwrap_or(Record::Keepalive)
    }
}

impl Line {
    fn parse(line: &Bytes) -> Option<Line> {
        let mut fields = line.splitn(4, |byte| *byte == b' ');
        let mut word = || str::from_utf8(fields.next()?).ok();

        let time = word()?.parse().ok()?;
        let uid = word()?.to_owned();
        let container = word()?.to_owned();
        Some(Line { time, uid, container, text: line.slice_ref(fields.next()?) })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub fn line(second: i64, uid: &str, container: &str) -> Line {
        let time = Timestamp::from_second(second).unwrap();
        Line { time, uid: uid.into(), container: container.into(), text: format!("{uid}{second}").into() }
    }

    #[test]
    fn a_container_cannot_forge_a_record() {
        let with_text = |text| Record::Line(Line { text: Bytes::from_static(text), ..line(1, "u", "c") });
        let source = Source { labels: [("a\n".into(), "b".into())].into(), ..Source::default() };

        for record in [
            with_text(b""),
            with_text(b" a  b\r"),
            with_text(b"\xff\0"),
            with_text(br#"{"type":"caughtUp"}"#),
            Record::Event(Event::Pod(source)),
            Record::Event(Event::CaughtUp),
            Record::Keepalive,
        ] {
            let mut out = Vec::new();
            record.write(&mut out);
            assert_eq!(out.pop(), Some(b'\n'));
            assert!(!out.contains(&b'\n'), "{record:?}");
            assert_eq!(Record::parse(&out.into()), record);
        }
        assert_eq!(Record::parse(&r#"{"type":"later"}"#.into()), Record::Keepalive);
    }
}
