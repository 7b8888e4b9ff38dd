//! One blob from a registry, over as many connections as it takes: each goes on where the last one broke (RFC 9110, "Range Requests").
//!
//! The manifest has said how long the blob is and what its digest is. No byte more is taken, and a registry that sends next to nothing is given up.

use std::time::Duration;

use reqwest::header::CONTENT_RANGE;
use reqwest::{Response, StatusCode};
use tokio::time::{Instant, timeout_at};

use super::blocking;
use super::digest::Digest;
use super::distribution::{Fault, Repository};
use super::store::ImageStore;
use super::upload::Upload;

/// What is gathered before it is written.
const PIECE_BYTES: usize = 1 << 20;
/// A connection that brings less, in all or within [`HEADWAY_WITHIN`], gets nowhere.
const HEADWAY_BYTES: u64 = 64 << 10;
const HEADWAY_WITHIN: Duration = Duration::from_secs(60);
/// Before the next connection, by how many in a row got nowhere.
const PAUSES_MS: [u64; 4] = [0, 100, 500, 2000];

/// Fetches a blob of `size` bytes into the store. `came` is told of each byte once.
pub async fn download(
    store: &ImageStore,
    repository: &Repository,
    (blob, size): (&Digest, u64),
    came: &(dyn Fn(u64) + Sync),
) -> Result<(), Fault> {
    let mut body = Body { repository, blob, size, have: 0, connection: None, fruitless: 0 };
    let mut upload = store.upload()?;
    while body.have < size {
        let mut piece = Vec::new();
        while body.have < size && piece.len() < PIECE_BYTES {
            came(body.read(&mut piece).await?);
        }
        upload = blocking(move || write(upload, &piece)).await?;
    }
    Ok(upload.keep_as("what the registry sent", blob)?)
}

fn write(mut upload: Upload, piece: &[u8]) -> crate::error::Result<Upload> {
    upload.store().need_room(piece.len() as u64)?;
    upload.write(piece).map(|()| upload)
}

/// A blob's bytes in order, whatever becomes of connections.
struct Body<'a> {
    repository: &'a Repository,
    blob: &'a Digest,
    size: u64,
    have: u64,
    connection: Option<Connection>,
    /// Connections in a row that got nowhere.
    fruitless: usize,
}

struct Connection {
    response: Response,
    /// How much of the blob was here when it was made.
    had: u64,
    /// Where in the blob its next byte is.
    at: u64,
    /// Where it must be by when.
    due: (u64, Instant),
}

impl Body<'_> {
    /// Adds the next bytes, perhaps none; how many.
    async fn read(&mut self, to: &mut Vec<u8>) -> Result<u64, Fault> {
        let before = self.have;
        if let Err(fault) = self.receive(to).await {
            let gained = self.connection.take().map_or(0, |connection| self.have - connection.had);
            self.fruitless = if gained < HEADWAY_BYTES { self.fruitless + 1 } else { 0 };
            let Some(pause) = pause(&fault, self.fruitless) else { return Err(fault) };
            tracing::debug!(blob = %self.blob, self.have, "a download broke, and goes on: {fault}");
            tokio::time::sleep(pause).await;
        }
        Ok(self.have - before)
    }

    async fn receive(&mut self, to: &mut Vec<u8>) -> Result<(), Fault> {
        let Some(connection) = &mut self.connection else { return self.connect().await };
        let Ok(Ok(Some(piece))) = timeout_at(connection.due.1, connection.response.chunk()).await else {
            return Err(Fault::Broken(self.have, self.size));
        };
        let known = (self.have - connection.at).min(piece.len() as u64);
        connection.at += piece.len() as u64;
        if connection.at > self.size {
            return Err(Fault::Length(format!("more than {}", self.size), self.size));
        }
        if connection.at >= connection.due.0 {
            connection.due = due(connection.at);
        }
        to.extend_from_slice(&piece[known as usize..]);
        self.have = self.have.max(connection.at);
        Ok(())
    }

    async fn connect(&mut self) -> Result<(), Fault> {
        let response = self.repository.blob(self.blob.as_str(), self.have).await?;
        let range = response.headers().get(CONTENT_RANGE).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let range = (response.status() == StatusCode::PARTIAL_CONTENT).then_some(range);
        let at = start(range, response.content_length(), self.have, self.size)?;
        self.connection = Some(Connection { response, had: self.have, at, due: due(at) });
        Ok(())
    }
}

fn due(at: u64) -> (u64, Instant) {
    (at + HEADWAY_BYTES, Instant::now() + HEADWAY_WITHIN)
}

/// Where in the blob an answer begins. A registry need not know ranges, and sends all again then.
fn start(range: Option<&str>, length: Option<u64>, have: u64, size: u64) -> Result<u64, Fault> {
    let Some(range) = range else {
        let wrong = length.filter(|length| *length != size);
        return wrong.map_or(Ok(0), |length| Err(Fault::Length(length.to_string(), size)));
    };
    let first = range.strip_prefix("bytes ").and_then(|range| range.split('-').next()?.parse().ok());
    let wrong = || Fault::Malformed("part of a blob", format!("it does not go on from byte {have}"));
    first.filter(|first| *first <= have).ok_or_else(wrong)
}

/// How long to wait before another connection; none where that cannot help, or has not.
fn pause(fault: &Fault, fruitless: usize) -> Option<Duration> {
    let may_pass = match fault {
        Fault::Transport(_) | Fault::Stalled | Fault::Broken(..) => true,
        Fault::Refused(status, _) => status.is_server_error(),
        _ => false,
    };
    PAUSES_MS.get(fruitless).filter(|_| may_pass).copied().map(Duration::from_millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn where_an_answer_begins() {
        let check = |range, length, expect| assert_eq!(start(range, length, 40, 100).ok(), expect, "{range:?}");
        check(None, Some(100), Some(0));
        check(None, None, Some(0));
        check(None, Some(99), None);
        check(None, Some(u64::MAX), None);
        check(Some("bytes 40-99/100"), Some(60), Some(40));
        check(Some("bytes 32-63/*"), None, Some(32));
        check(Some("bytes 41-99/100"), Some(59), None);
        check(Some(""), Some(60), None);
    }

    #[test]
    fn when_to_try_again() {
        let check = |fault: Fault, fruitless, expect: Option<u64>| {
            assert_eq!(pause(&fault, fruitless), expect.map(Duration::from_millis), "{fault} {fruitless}");
        };
        check(Fault::Broken(1, 2), 0, Some(0));
        check(Fault::Broken(1, 2), 3, Some(2000));
        check(Fault::Broken(1, 2), 4, None);
        check(Fault::Refused(StatusCode::BAD_GATEWAY, String::new()), 1, Some(100));
        check(Fault::Refused(StatusCode::TOO_MANY_REQUESTS, String::new()), 1, None);
        check(Fault::Length("3".into(), 2), 0, None);
    }
}
