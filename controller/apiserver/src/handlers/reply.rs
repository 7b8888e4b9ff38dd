//! The result of an API call, and its encoding in the format that the client requested.

use super::watch::WatchStream;
use super::watch::events;
use crate::protocol::http::list::List;
use crate::protocol::http::media::ResponseFormat;
use crate::protocol::http::respond;
use crate::storage::encode::Stored;
use crate::storage::raw::RawItems;
use axum::response::Response;
use skiff_api::Kind;
use skiff_api::status::Status;
use skiff_json::Value;
use std::sync::Arc;

/// The result of a successful call. Failures are [`Status`].
pub enum Reply {
    /// A stored object, or the object that would have been stored.
    Object {
        code: u16,
        kind: Arc<Kind>,
        object: Stored,
    },
    /// A value that is never stored, such as a Scale, a review or a success Status.
    Value {
        code: u16,
        value: Value,
    },
    List(List<RawItems>),
    Watch(Box<WatchStream>),
}

impl Reply {
    /// The HTTP status code.
    pub fn code(&self) -> u16 {
        match self {
            Reply::Object { code, .. } | Reply::Value { code, .. } => *code,
            Reply::List(_) | Reply::Watch(_) => 200,
        }
    }

    /// Encodes the reply as an HTTP response.
    pub fn encode(self, output: ResponseFormat, include: &str) -> Result<Response, Status> {
        match self {
            Reply::Object { code, kind, object } => respond::object(code, &kind, &object, output, include),
            Reply::Value { code, value } => respond::unstored(code, &value, output, include),
            Reply::List(found) => respond::list(&found.decrypt()?, output, include),
            Reply::Watch(stream) => {
                let (media, events) = events::watch(*stream, output, include)?;
                Ok(respond::response(200, media, events))
            }
        }
    }

    /// Estimates the memory that [`Reply::encode`] needs, in bytes. Only lists count.
    pub fn encoding_cost(&self, output: ResponseFormat) -> usize {
        match self {
            Reply::List(list) => respond::encoding_cost(list, output),
            _ => 0,
        }
    }

    pub fn ok(kind: &Arc<Kind>, object: Stored) -> Self {
        Reply::Object { code: 200, kind: kind.clone(), object }
    }

    pub fn success(status: Status) -> Self {
        Reply::Value { code: status.code(), value: status.to_value() }
    }
}
