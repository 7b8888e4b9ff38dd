//! Continues a download from a bucket after its connection breaks or stalls.
//!
//! `object_store` does that only a few times, and only within the first minutes of a request.

use crate::rejection::{describe, is_transient};
use crate::retry::{OUTAGE_MAX, RETRY_DELAY};
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use object_store::{GetOptions, GetResult, ObjectMeta, ObjectStore};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

const STALL_MAX: Duration = Duration::from_secs(60);

struct Download {
    store: Arc<dyn ObjectStore>,
    object: ObjectMeta,
    offset: u64,
    body: Option<BoxStream<'static, object_store::Result<Bytes>>>,
}

pub fn resuming(store: Arc<dyn ObjectStore>, first: GetResult) -> BoxStream<'static, io::Result<Bytes>> {
    let download = Download { store, object: first.meta.clone(), offset: 0, body: Some(first.into_stream()) };
    stream::try_unfold(download, async |mut download| Ok(download.next().await?.map(|chunk| (chunk, download)))).boxed()
}

impl Download {
    async fn next(&mut self) -> io::Result<Option<Bytes>> {
        let started = Instant::now();

        while self.offset < self.object.size {
            let reason = match tokio::time::timeout(STALL_MAX, self.read()).await {
                Ok(Ok(Some(chunk))) => {
                    self.offset += chunk.len() as u64;
                    return Ok(Some(chunk));
                }
                Ok(Ok(None)) => "the response ended early".to_owned(),
                Ok(Err(error)) if is_transient(&error) => error.to_string(),
                // The object has changed or is gone, or the credentials have expired.
                Ok(Err(error)) => return Err(io::Error::other(describe(&error))),
                Err(_) => "the response stalled".to_owned(),
            };

            if started.elapsed() > OUTAGE_MAX {
                return Err(io::Error::other(reason));
            }
            self.body = None;
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Ok(None)
    }

    async fn read(&mut self) -> object_store::Result<Option<Bytes>> {
        let body = match &mut self.body {
            Some(body) => body,
            None => {
                let range = Some((self.offset..self.object.size).into());
                let options = GetOptions { range, if_match: self.object.e_tag.clone(), ..GetOptions::default() };
                self.body.insert(self.store.get_opts(&self.object.location, options).await?.into_stream())
            }
        };
        body.next().await.transpose()
    }
}
