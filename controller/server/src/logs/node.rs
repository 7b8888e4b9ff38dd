//! Reads one node's part of a merged log. A failure becomes a record, and a follower resumes after its last line.

use crate::messaging::tunnel;
use axum::body::BodyDataStream;
use bytes::{Buf as _, BytesMut};
use futures_util::stream::{self, BoxStream, StreamExt as _};
use http::StatusCode;
use jiff::{SignedDuration, Timestamp};
use skiff_apiserver::ApiServer;
use skiff_logs::{Event, Follow, NodeQuery, Record};
use skiff_routes::agent::kubelet::LOGS;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A working node sends a keepalive well within this time.
const SILENCE_MAX: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Above the longest line, and the labels of the largest pod.
const RECORD_BYTES_MAX: usize = 4 << 20;

pub fn records(api: ApiServer, node: String, request: NodeQuery) -> BoxStream<'static, Record> {
    let reader = NodeReader {
        api,
        node,
        request,
        body: None,
        buffer: BytesMut::new(),
        queued: VecDeque::new(),
        latest: None,
        is_caught_up: false,
        is_failing: false,
        has_ended: false,
    };
    stream::unfold(reader, async |mut reader| Some((reader.next().await?, reader))).boxed()
}

enum Failure {
    Unsupported,
    Unavailable(String),
}

struct NodeReader {
    api: ApiServer,
    node: String,
    request: NodeQuery,
    body: Option<BodyDataStream>,
    buffer: BytesMut,
    queued: VecDeque<Record>,
    /// The time of the latest line.
    latest: Option<Timestamp>,
    is_caught_up: bool,
    /// The present failure was reported.
    is_failing: bool,
    has_ended: bool,
}

impl NodeReader {
    async fn next(&mut self) -> Option<Record> {
        while self.queued.is_empty() && !self.has_ended {
            match self.read().await {
                Ok(Some(Record::Event(Event::CaughtUp))) => {
                    self.is_failing = false;
                    self.catch_up();
                }
                Ok(Some(record)) => {
                    if let Record::Line(line) = &record {
                        self.latest = self.latest.max(Some(line.time));
                    }
                    return Some(record);
                }
                Ok(None) if self.is_caught_up && self.request.query.follow != Follow::Always => self.has_ended = true,
                Ok(None) => self.fail(Failure::Unavailable("its agent closed the connection".into())),
                Err(failure) => self.fail(failure),
            }
        }
        self.queued.pop_front()
    }

    fn catch_up(&mut self) {
        if !self.is_caught_up {
            self.is_caught_up = true;
            self.queued.push_back(Record::Event(Event::CaughtUp));
        }
    }

    fn fail(&mut self, failure: Failure) {
        // COMPAT(0.3): the client reads those agents' pods through `pods/log`, also after their upgrade.
        self.has_ended = self.request.query.follow != Follow::Always || matches!(failure, Failure::Unsupported);
        self.body = None;
        self.buffer.clear();

        let node = self.node.clone();
        match failure {
            Failure::Unsupported => self.queued.push_back(Record::Event(Event::Unsupported { node })),
            Failure::Unavailable(_) if self.is_failing => {}
            Failure::Unavailable(reason) => self.queued.push_back(Record::Event(Event::Unavailable { node, reason })),
        }
        self.is_failing = true;
        self.catch_up();

        if let Some(next) = self.latest.and_then(|time| time.checked_add(SignedDuration::from_nanos(1)).ok()) {
            self.request.query.since_time = Some(next);
            self.request.query.tail_lines = None;
        }
    }

    async fn read(&mut self) -> Result<Option<Record>, Failure> {
        let silent = |_| Failure::Unavailable("its agent does not respond".into());
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let line = self.buffer.split_to(end).freeze();
                self.buffer.advance(1);
                return Ok(Some(Record::parse(&line)));
            }
            if self.buffer.len() > RECORD_BYTES_MAX {
                return Err(Failure::Unavailable("its agent sent a line without an end".into()));
            }

            let Some(body) = &mut self.body else {
                if self.is_failing {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                let connecting = connect(&self.api, &self.node, &self.request);
                self.body = Some(timeout(CONNECT_TIMEOUT, connecting).await.map_err(silent)??);
                continue;
            };
            match timeout(SILENCE_MAX, body.next()).await.map_err(silent)? {
                Some(Ok(chunk)) => self.buffer.extend_from_slice(&chunk),
                Some(Err(_)) => return Err(Failure::Unavailable("its response broke off; see its agent's log".into())),
                None => return Ok(None),
            }
        }
    }
}

async fn connect(api: &ApiServer, node: &str, query: &NodeQuery) -> Result<BodyDataStream, Failure> {
    let request = tunnel::encode(&LOGS.endpoint, query).map_err(|status| Failure::Unavailable(status.message))?;
    let response = api.request_node(node, request).await.map_err(|status| Failure::Unavailable(status.message))?;
    match response.status() {
        StatusCode::OK => Ok(response.into_body().into_data_stream()),
        StatusCode::NOT_FOUND => Err(Failure::Unsupported),
        status => Err(Failure::Unavailable(format!("its agent responded with {status}"))),
    }
}
