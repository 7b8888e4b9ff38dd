//! Connects the API server's caches and reconcilers to the task runner. They all stop with the store.

use crate::context::Context;
use crate::storage::objects::ObjectStore;
use skiff_api::status::Status;
use skiff_daemon::tasks::{self, TaskResult, Tasks};

impl Context {
    pub fn tasks(&self) -> Tasks<ObjectStore> {
        Tasks::until(self.store.store().stop_token(), self.store.clone())
    }

    /// Starts the task that keeps `cache` current.
    pub fn spawn_cache<C, F>(&self, name: &'static str, cache: &C, follow: fn(C, ObjectStore) -> F)
    where
        C: Clone + Send + 'static,
        F: Future<Output = TaskResult> + Send + 'static,
    {
        let cache = cache.clone();
        self.tasks().spawn(name, move |store| follow(cache.clone(), store));
    }
}

/// Reports one round of a reconciler that retries by itself, and returns its value. Losing a race with another writer
/// or another leader is not a failure.
pub fn report_round<T>(attempted: &str, result: Result<T, Status>) -> Option<T> {
    match &result {
        Ok(_) => tasks::report_success(),
        Err(status) if matches!(status.code, 404 | 409) => tracing::debug!("{attempted}: {status}; retrying"),
        Err(status) => tasks::report_item_error(&format_args!("{attempted}: {status}")),
    }
    result.ok()
}
