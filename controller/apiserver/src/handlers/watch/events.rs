//! Encodes a watch as a streaming response: one line per event in JSON, length-prefixed frames in protobuf.

use super::{WatchEvent, WatchStream, backlog};
use crate::protocol::http::media::{self, Format, ResponseFormat, Shape, meta_version};
use crate::protocol::http::protobuf;
use crate::protocol::http::shapes::{Include, partial, row, table_of};
use crate::storage::encode::Stored;
use axum::body::Body;
use bytes::Bytes;
use futures_util::stream;
use jiff::Timestamp;
use skiff_api::status::Status;
use skiff_api::{Kind, table};
use skiff_json::{Value, json};
use skiff_store::Revision;
use std::convert::Infallible;
use std::sync::Arc;

/// Ready events are batched into chunks of up to this size.
const CHUNK_BYTES: usize = 64 * 1024;

/// The media type and streaming body of a watch.
pub fn watch(stream: WatchStream, output: ResponseFormat, include: &str) -> Result<(&'static str, Body), Status> {
    let encoder = EventEncoder { kind: stream.kind.clone(), output, include: Include::parse(include)?, is_first: true };
    let chunks = stream::unfold((backlog::supervise(stream), encoder), async |(shared, mut encoder)| {
        let mut stream = shared.lock().await;
        let first = stream.next().await?;
        let mut chunk = Vec::with_capacity(if stream.has_ready() { CHUNK_BYTES + CHUNK_BYTES / 4 } else { 0 });
        encoder.write(&mut chunk, first);
        while chunk.len() < CHUNK_BYTES && stream.has_ready() {
            match stream.next().await {
                Some(event) => encoder.write(&mut chunk, event),
                None => break,
            }
        }
        drop(stream);

        // The memory budget counts the length.
        chunk.shrink_to_fit();
        Some((Ok::<_, Infallible>(Bytes::from(chunk)), (shared, encoder)))
    });

    let media = match output.format {
        Format::Json => "application/json",
        // As upstream, watches do not support YAML.
        Format::Yaml => return Err(Status::not_acceptable(media::WATCH_MEDIA_TYPES)),
        Format::Protobuf => protobuf::WATCH_MEDIA,
    };
    Ok((media, Body::from_stream(chunks)))
}

/// Encodes the events of one watch.
struct EventEncoder {
    kind: Arc<Kind>,
    output: ResponseFormat,
    include: Include,
    /// Only the first event carries the columns of a table.
    is_first: bool,
}

impl EventEncoder {
    fn write(&mut self, out: &mut Vec<u8>, event: WatchEvent) {
        match self.output.format {
            Format::Protobuf => self.write_protobuf(out, event),
            _ => self.write_json(out, event),
        }
    }

    fn write_protobuf(&self, out: &mut Vec<u8>, event: WatchEvent) {
        let document = |value: Value| protobuf::document(value.to_string().as_bytes()).unwrap_or_default();
        let encoded = match event {
            WatchEvent::Change { change, object } => {
                protobuf::object(&self.kind, &object, self.output.shape).map(|object| (change.name(), object))
            }
            WatchEvent::Bookmark { revision, initial_end } => {
                Ok(("BOOKMARK", document(self.bookmark(revision, initial_end))))
            }
            WatchEvent::Error(status) => Err(status),
        };

        let (name, object) = encoded.unwrap_or_else(|status| ("ERROR", document(status.to_value())));
        protobuf::event(out, name, &object);
    }

    fn write_json(&mut self, out: &mut Vec<u8>, event: WatchEvent) {
        match event {
            WatchEvent::Change { change, object } => {
                out.reserve(object.bytes.len() + 80);
                for part in ["{\"type\":\"", change.name(), "\",\"object\":"] {
                    out.extend_from_slice(part.as_bytes());
                }
                match self.output.shape {
                    Shape::Table { beta } => {
                        let rows = vec![row(&self.kind, &object, self.include, beta)];
                        out.extend_from_slice(self.table(rows, object.revision, beta).to_string().as_bytes());
                    }
                    Shape::Partial { beta, .. } => out.extend_from_slice(partial(&object, beta).to_string().as_bytes()),
                    _ => object.write_to(out, true),
                }
            }
            WatchEvent::Bookmark { revision, initial_end } => {
                let mut object = self.bookmark(revision, initial_end);
                if let Shape::Table { beta } = self.output.shape {
                    let kind = &self.kind.kind;
                    let version = self.kind.api_version();
                    let empty = Stored { bytes: Stored::encode(&object, kind, &version), revision };
                    let cells = table::row(&self.kind, &empty.decode(), Timestamp::now());
                    object = self.table(vec![json!({"cells": cells, "object": object})], revision, beta);
                }
                out.extend_from_slice(format!("{{\"type\":\"BOOKMARK\",\"object\":{object}").as_bytes());
            }
            WatchEvent::Error(status) => {
                out.extend_from_slice(format!("{{\"type\":\"ERROR\",\"object\":{}", status.to_value()).as_bytes());
            }
        }

        out.extend_from_slice(b"}\n");
    }

    fn table(&mut self, rows: Vec<Value>, revision: Revision, beta: bool) -> Value {
        let metadata = json!({"resourceVersion": revision.to_string()});
        let has_columns = std::mem::take(&mut self.is_first);
        table_of(&self.kind, rows, metadata, beta, has_columns)
    }

    /// A bookmark object, which holds only the resourceVersion reached.
    fn bookmark(&self, revision: Revision, initial_end: bool) -> Value {
        let mut metadata = json!({"resourceVersion": revision.to_string()});
        if initial_end {
            metadata["annotations"] = json!({"k8s.io/initial-events-end": "true"});
        }
        let (kind, version) = match self.output.shape {
            Shape::Partial { beta, .. } | Shape::Table { beta } => ("PartialObjectMetadata", meta_version(beta).into()),
            _ => (self.kind.kind.as_str(), self.kind.api_version()),
        };
        json!({"kind": kind, "apiVersion": version, "metadata": metadata})
    }
}
