//! Counts a response against the budget until the client has read it.
//!
//! hyper queues chunks, and drops a body as soon as it has the last. So each chunk owns its part of the budget.

use super::account::Account;
use super::cost;
use super::ledger::Reservation;
use super::socket::Connection;
use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream;
use http::StatusCode;
use http::response::Parts;
use hyper::body::{Body as _, Frame, SizeHint};
use skiff_api::status::Status;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Complete responses up to this size are not counted.
pub const SMALL_BYTES: usize = 64 << 10;
/// The queue entries of a chunk, which outweigh a short one.
const CHUNK_OVERHEAD_BYTES: usize = 512;

/// Marks a response whose reservation covers its chunks.
#[derive(Clone)]
struct Reserved;

struct GuardedChunk<G> {
    data: Bytes,
    _guard: G,
}

impl<G> AsRef<[u8]> for GuardedChunk<G> {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

/// Ties the account to the response. Fails with 429 if that is a stream for which the user's share has no room.
pub async fn meter(response: Response, account: Account, connection: Connection) -> Result<Response, Status> {
    if response.extensions().get::<Reserved>().is_some() {
        return Ok(response);
    }

    let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    if !account.is_holding() {
        match response.body().size_hint().exact() {
            _ if is_upgrade => account.hold(cost::DEFAULT).await?,
            None => account.hold(cost::DEFAULT).await?,
            Some(bytes) if bytes <= SMALL_BYTES as u64 => return Ok(response),
            Some(_) => {}
        }
    }
    if is_upgrade {
        connection.upgrade(account);
        return Ok(response);
    }

    let is_stream = account.is_holding();
    Ok(response.map(|body| Body::new(MeteredBody { body, account, close: connection.close, is_stream, pause: None })))
}

/// Counts each chunk, and produces none while the user has too many unread.
struct MeteredBody {
    body: Body,
    account: Account,
    close: CancellationToken,
    /// Otherwise the content is in memory already, and a pause would only leave it uncounted.
    is_stream: bool,
    pause: Option<BoxFuture<'static, ()>>,
}

impl hyper::body::Body for MeteredBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let MeteredBody { body, account, close, is_stream, pause } = self.get_mut();
        if *is_stream && pause.is_none() && !account.share.may_produce() {
            *pause = Some(Box::pin(account.share.clone().wait_for_readers()));
        }
        if let Some(waiting) = pause {
            ready!(waiting.as_mut().poll(cx));
            *pause = None;
        }

        let count = |data: Bytes| {
            let unread = account.share.add_unread(data.len() + CHUNK_OVERHEAD_BYTES, close.clone());
            Bytes::from_owner(GuardedChunk { data, _guard: unread })
        };
        Pin::new(body).poll_frame(cx).map_ok(|frame| frame.map_data(count))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Splits a fully encoded response into chunks.
pub fn chunks(mut bytes: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        let chunk = bytes.split_to(bytes.len().min(SMALL_BYTES));
        (!chunk.is_empty()).then_some(chunk)
    })
}

/// A response that holds its reservation until the client has read it. Chunks are produced on demand. The connection
/// is closed if the client takes longer than `read_timeout`.
pub fn reserved(
    mut head: Parts,
    chunks: impl Iterator<Item = Bytes> + Send + 'static,
    reservation: Reservation,
    read_timeout: Duration,
    connection: Connection,
) -> Response {
    let finished = CancellationToken::new();
    let guard = Arc::new((reservation, finished.clone().drop_guard()));
    tokio::spawn(async move {
        if tokio::time::timeout(read_timeout, finished.cancelled()).await.is_err() {
            tracing::debug!("closing connection: the client did not read the response in time");
            connection.close.cancel();
        }
    });

    let chunks = chunks.map(move |data| Bytes::from_owner(GuardedChunk { data, _guard: guard.clone() }));
    head.extensions.insert(Reserved);
    Response::from_parts(head, Body::from_stream(stream::iter(chunks.map(Ok::<_, Infallible>))))
}

#[cfg(test)]
mod tests {
    use super::super::{Class, MemoryBudget, Owner};
    use super::*;
    use crate::config::limits::ApiLimits;
    use futures_util::StreamExt as _;
    use http_body_util::BodyExt as _;
    use skiff_test_support::{assert_rests, count_polls};

    #[tokio::test(start_paused = true)]
    async fn a_paused_body_wakes_once_a_second_and_a_silent_one_never() {
        let budget = MemoryBudget::new(&ApiLimits { memory_bytes: 16 << 20, ..ApiLimits::default() });
        let account = Account::new(&budget, Owner { name: "ann".into(), class: Class::Tenant }, http::Version::HTTP_2);
        let content = stream::iter([Ok::<_, Infallible>(Bytes::from(vec![0; 4 << 20]))]).chain(stream::pending());
        let mut body = meter(Response::new(Body::from_stream(content)), account, Connection::default()).await.unwrap();

        // The pause looks for stalled clients.
        let unread = body.frame().await;
        let paused = count_polls(Duration::from_secs(60), body.frame()).await;
        assert!(paused.output.is_none() && (60..=62).contains(&paused.polls), "{paused:?}");

        // The release wakes the task once.
        drop(unread);
        assert!(count_polls(Duration::from_secs(1), body.frame()).await.polls <= 2);
        assert_rests(body.frame()).await;
    }
}
