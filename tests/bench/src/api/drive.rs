//! Many clients at once, each with a connection of its own that it keeps.

use super::requests::Request;
use futures_util::future::try_join_all;
use skiff_client::{Api, Line};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

pub struct Drivers(Vec<Mutex<Line>>);

impl Drivers {
    pub async fn connect(api: &Api, clients: usize) -> anyhow::Result<Drivers> {
        let lines = try_join_all((0..clients.max(1)).map(|_| api.line())).await?;
        Ok(Drivers(lines.into_iter().map(Mutex::new).collect()))
    }

    /// Sends requests 0 to `count`, each by whoever is free, and says how long all of them took.
    ///
    /// # Errors
    /// The first that was refused.
    pub async fn all(&self, count: usize, request: impl Fn(usize) -> Request) -> anyhow::Result<Duration> {
        let (next, begun) = (AtomicUsize::new(0), Instant::now());
        let work = self.0.iter().map(|line| async {
            let mut line = line.lock().await;
            loop {
                let n = next.fetch_add(1, Ordering::Relaxed);
                if n >= count {
                    return anyhow::Ok(());
                }
                let Request { method, path, media, body } = request(n);
                // Whoever reads an answer decodes it; that is not the server's time.
                line.fetch(method, &path, media, body).await?;
            }
        });
        try_join_all(work).await?;
        Ok(begun.elapsed())
    }
}
