//! Connects to the first of several addresses that responds.
//!
//! A machine without power refuses nothing, so trying addresses in turn would wait minutes for it. Attempts overlap
//! instead, as in RFC 8305.

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;
use tokio::net::TcpStream;

const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);

/// Connects to any address of `host:port`.
pub async fn tcp(host: &str) -> io::Result<TcpStream> {
    let attempts: Vec<_> = tokio::net::lookup_host(host).await?.map(TcpStream::connect).collect();
    let connected = first_success(attempts, NEXT_ADDRESS_AFTER).await;
    connected.map_err(|error| error.unwrap_or_else(|| io::Error::other(format!("{host} has no address"))))
}

/// Whether `host:port` has an IP address of this machine.
pub fn is_own(host: &str) -> bool {
    host.parse::<SocketAddr>().is_ok_and(|address| UdpSocket::bind((address.ip(), 0)).is_ok())
}

/// Starts the next attempt after each failure or `head_start`. If all fail, returns the error of the first in the list.
pub async fn first_success<T, E>(
    attempts: Vec<impl Future<Output = Result<T, E>>>,
    head_start: Duration,
) -> Result<T, Option<E>> {
    let mut waiting = attempts.into_iter().enumerate();
    let mut running = FuturesUnordered::new();
    let mut first_error = None;

    loop {
        if let Some((index, attempt)) = waiting.next() {
            running.push(async move { (index, attempt.await) });
        }
        match tokio::time::timeout(head_start, running.next()).await {
            Ok(Some((_, Ok(value)))) => return Ok(value),
            Ok(Some((0, Err(error)))) => first_error = Some(error),
            Ok(None) => return Err(first_error),
            Ok(Some(_)) | Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_silent_address_does_not_block_the_next() {
        let attempt = |outcome: Option<Result<u8, u8>>| async move {
            let Some(outcome) = outcome else { return std::future::pending().await };
            outcome
        };
        for (outcomes, expect) in [
            (vec![None, Some(Err(1)), Some(Ok(2))], Ok(2)),
            (vec![Some(Ok(0)), Some(Ok(1))], Ok(0)),
            (vec![Some(Err(0)), Some(Err(1))], Err(Some(0))),
            (vec![], Err(None)),
        ] {
            let attempts: Vec<_> = outcomes.into_iter().map(attempt).collect();
            assert_eq!(first_success(attempts, Duration::from_millis(1)).await, expect);
        }
    }
}
