//! Tests of how long responses and streams hold their memory.

use super::*;
use crate::config::limits::ApiLimits;
use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::{FutureExt as _, stream};
use http_body_util::BodyExt as _;
use std::convert::Infallible;
use std::time::Duration;

const CAPACITY: usize = 16 << 20;

fn budget() -> MemoryBudget {
    MemoryBudget::new(&ApiLimits { memory_bytes: CAPACITY, ..ApiLimits::default() })
}

fn account(budget: &MemoryBudget, name: &str) -> Account {
    Account::new(budget, Owner { name: name.into(), class: Class::Tenant }, http::Version::HTTP_2)
}

/// The response of a route that knows nothing of the budget.
fn endless() -> Response {
    Response::new(Body::from_stream(stream::repeat(Ok::<_, Infallible>(Bytes::from(vec![0; 1 << 20])))))
}

#[tokio::test(start_paused = true)]
async fn oversized_responses_take_turns_beside_streams() {
    let budget = budget();
    let account = account(&budget, "ann");
    account.hold(0).await.unwrap();
    let mut first = account.reserve(usize::MAX).await.unwrap();

    let rejection = account.reserve(usize::MAX).await.err().unwrap();
    assert_eq!((rejection.code(), rejection.details.map(|details| details.retry_after_seconds)), (429, Some(1)));

    let (second, ()) = tokio::join!(account.reserve(usize::MAX), async { first.shrink_to(100) });
    first.shrink_to(200);
    assert_eq!(budget.used(), cost::HTTP2_STREAM + 100 + CAPACITY / 2);

    drop((first, second, account));
    assert_eq!(budget.used(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_declares_no_cost_is_counted() {
    let budget = budget();
    let mut responses = Vec::new();
    for _ in 0..10 {
        responses.extend(meter(endless(), account(&budget, "ann"), Connection::default()).await);
    }

    assert_eq!(responses.len(), 8);
    assert!(responses[0].frame().await.is_some(), "open streams continue");
    drop(responses);
    assert_eq!(budget.used(), 0);
}

#[tokio::test(start_paused = true)]
async fn unread_chunks_pause_their_user_until_the_stalled_client_is_closed() {
    let budget = budget();
    let connections: [Connection; 3] = Default::default();
    let mut stalled = meter(endless(), account(&budget, "ann"), connections[0].clone()).await.unwrap();
    let mut reading = meter(endless(), account(&budget, "ann"), connections[1].clone()).await.unwrap();
    let mut other = meter(endless(), account(&budget, "bob"), connections[2].clone()).await.unwrap();

    let unread = [stalled.frame().await, stalled.frame().await];
    assert!(reading.frame().now_or_never().is_none());
    assert!(other.frame().now_or_never().is_some());

    let disconnect = async {
        connections[0].close.cancelled().await;
        drop(unread);
    };
    assert!(tokio::join!(reading.frame(), disconnect).0.is_some());
    assert_eq!(connections.map(|connection| connection.close.is_cancelled()), [true, false, false]);
}

#[tokio::test(start_paused = true)]
async fn a_list_holds_its_reservation_until_its_last_chunk_is_sent() {
    let budget = budget();
    let text = Bytes::from(vec![b'x'; 3 * SMALL_BYTES + 1]);
    let connection = Connection::default();
    let respond = async || {
        let reservation = account(&budget, "ann").reserve(text.len()).await.unwrap();
        let (head, ()) = http::Response::new(()).into_parts();
        reserved(head, chunks(text.clone()), reservation, Duration::from_secs(60), connection.clone())
    };

    let queued = respond().await.collect().await.unwrap();
    assert_eq!(budget.used(), text.len());
    assert_eq!(queued.to_bytes(), text);
    assert_eq!(budget.used(), 0);
    tokio::time::sleep(Duration::from_secs(61)).await;
    assert!(!connection.close.is_cancelled());

    let _unread = respond().await;
    connection.close.cancelled().await;
}
