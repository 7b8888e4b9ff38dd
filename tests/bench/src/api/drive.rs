//! A pool of concurrent benchmark clients, each with a persistent connection.

use super::requests::Request;
use futures_util::future::try_join_all;
use skiff_client::{Api, ApiConnection};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

pub struct ClientPool(Vec<Mutex<ApiConnection>>);

impl ClientPool {
    pub async fn connect(api: &Api, clients: usize) -> anyhow::Result<ClientPool> {
        let connections = try_join_all((0..clients.max(1)).map(|_| api.open_connection())).await?;
        Ok(ClientPool(connections.into_iter().map(Mutex::new).collect()))
    }

    /// Sends requests `0..count` over whichever connections are free and returns the total time.
    ///
    /// # Errors
    /// Returns the first failed request's error.
    pub async fn all(&self, count: usize, request: impl Fn(usize) -> Request) -> anyhow::Result<Duration> {
        let next = AtomicUsize::new(0);
        let start = Instant::now();
        let workers = self.0.iter().map(|connection| async {
            let mut connection = connection.lock().await;
            loop {
                let n = next.fetch_add(1, Ordering::Relaxed);
                if n >= count {
                    return anyhow::Ok(());
                }
                let Request { method, path, media, body } = request(n);
                // Skip decoding the response, which is not server time.
                connection.fetch(method, &path, media, body).await?;
            }
        });

        try_join_all(workers).await?;
        Ok(start.elapsed())
    }
}
