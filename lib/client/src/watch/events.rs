//! An endless stream of changes to the selected objects: a list, then a watch from its version, and again.
//!
//! A watch can go silent without an error, as when its server loses power or its quorum. So each watch lasts only a
//! few seconds. A new list is also the remedy for every other failure: an expired version, a closed connection, or a
//! role without the verb `watch`, for which this becomes polling.

use crate::collection::{Endpoint, List, Selector};
use crate::error::{Error, Result, ResultExt as _};
use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, BoxStream};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use serde::Deserialize;
use skiff_json::RawValue;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

const RESYNC_PERIOD: Duration = Duration::from_secs(5);
/// The shortest time between two lists.
const POLL_PERIOD: Duration = Duration::from_millis(250);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const LIST_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Default, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(default)]
pub struct Key {
    namespace: String,
    name: String,
}

pub struct Object {
    pub key: Key,
    pub json: Bytes,
}

impl Object {
    fn parse(json: &[u8]) -> Result<Object> {
        #[derive(Deserialize)]
        struct Named {
            metadata: Key,
        }

        let Named { metadata } = skiff_json::from_slice(json)?;
        Ok(Object { key: metadata, json: Bytes::copy_from_slice(json) })
    }
}

pub enum Event {
    /// All objects, ordered by key.
    Listed(Vec<Object>),
    Applied(Object),
    Deleted(Key),
}

/// `name` is that of the only object that `selector` matches, if there is one.
pub fn stream(endpoint: &Endpoint, selector: &Selector, name: Option<&str>) -> BoxStream<'static, Result<Event>> {
    let source = Source {
        endpoint: endpoint.clone(),
        selector: selector.clone(),
        name: name.map(String::from),
        verb: Verb::Watch,
        next_list: Instant::now(),
        session: None,
    };
    Box::pin(stream::unfold(source, |mut source| async { Some((source.next().await, source)) }))
}

/// The best verb that the server has not denied.
#[derive(Clone, Copy, PartialEq)]
enum Verb {
    Watch,
    List,
    Get,
}

struct Source {
    endpoint: Endpoint,
    selector: Selector,
    name: Option<String>,
    verb: Verb,
    next_list: Instant,
    session: Option<Session>,
}

impl Source {
    async fn next(&mut self) -> Result<Event> {
        if let Some(session) = &mut self.session {
            match timeout_at(session.deadline, session.next(&self.endpoint)).await {
                Ok(Ok(Some(event))) => return Ok(event),
                Ok(Err(Error::Forbidden(_) | Error::MethodNotAllowed(_))) => self.verb = Verb::List,
                Ok(Err(error)) => tracing::debug!("the watch {} failed: {error:#}", session.url),
                Ok(Ok(None)) | Err(_) => {}
            }
            self.session = None;
        }

        sleep_until(self.next_list).await;
        let listed = match timeout(LIST_TIMEOUT, self.read()).await {
            Ok(listed) => listed,
            Err(elapsed) => Err(Error::Unreachable(anyhow::Error::new(elapsed).context("the server does not respond"))),
        };
        self.next_list = Instant::now() + if listed.is_ok() { POLL_PERIOD } else { RETRY_DELAY };
        listed.map(Event::Listed)
    }

    async fn read(&mut self) -> Result<Vec<Object>> {
        if self.verb != Verb::Get {
            match self.list().await {
                Err(Error::Forbidden(_) | Error::NotFound(_) | Error::MethodNotAllowed(_)) if self.name.is_some() => {
                    self.verb = Verb::Get;
                }
                listed => return listed,
            }
        }

        let found = self.endpoint.call("GET", self.name.as_deref(), &[], None).await.if_found()?;
        found.iter().map(|json| Object::parse(json)).collect()
    }

    async fn list(&mut self) -> Result<Vec<Object>> {
        let [labels, fields] = self.selector.pairs();
        let body = self.endpoint.call("GET", None, &[labels, fields], None).await?;
        let list = List::parse(&body)?;
        let objects = list.items.iter().map(|item| Object::parse(item.get().as_bytes()));
        let mut objects = objects.collect::<Result<Vec<_>>>()?;
        objects.sort_by(|left, right| left.key.cmp(&right.key));

        if self.verb == Verb::Watch {
            let parameters = [labels, fields, ("watch", "true"), ("resourceVersion", &list.resource_version)];
            self.session = Some(Session {
                url: self.endpoint.url(None, &parameters),
                deadline: Instant::now() + RESYNC_PERIOD,
                body: None,
                buffer: BytesMut::new(),
            });
        }
        Ok(objects)
    }
}

/// One watch request. It is sent only if the list has not satisfied the caller.
struct Session {
    url: String,
    deadline: Instant,
    body: Option<Incoming>,
    buffer: BytesMut,
}

impl Session {
    /// Returns `None` when the watch is over.
    async fn next(&mut self, endpoint: &Endpoint) -> Result<Option<Event>> {
        let body = match &mut self.body {
            Some(body) => body,
            None => self.body.insert(endpoint.api.stream(&self.url, "application/json").await?),
        };

        let mut searched = 0;
        loop {
            if let Some(offset) = self.buffer[searched..].iter().position(|byte| *byte == b'\n') {
                return parse_event(&self.buffer.split_to(searched + offset + 1));
            }
            searched = self.buffer.len();

            let Some(frame) = body.frame().await else { return Ok(None) };
            self.buffer.extend_from_slice(&frame?.into_data().unwrap_or_default());
        }
    }
}

/// Returns `None` for an `ERROR` event, such as an expired version.
fn parse_event(line: &[u8]) -> Result<Option<Event>> {
    #[derive(Deserialize)]
    struct Wire<'a> {
        r#type: &'a str,
        object: &'a RawValue,
    }

    let event: Wire = skiff_json::from_slice(line)?;
    let json = event.object.get().as_bytes();
    Ok(match event.r#type {
        "ADDED" | "MODIFIED" => Some(Event::Applied(Object::parse(json)?)),
        "DELETED" => Some(Event::Deleted(Object::parse(json)?.key)),
        _ => None,
    })
}
