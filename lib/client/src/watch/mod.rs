//! A local copy of some objects that follows their changes, for waiting on a condition.

mod events;
#[cfg(test)]
mod tests;

use crate::collection::{Collection, Selector};
use crate::error::Result;
use events::{Event, Key};
use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, StreamExt as _};
use skiff_types::read::Decode;
use std::time::{Duration, Instant};

impl<K: Decode> Collection<K> {
    /// Watches the selected objects. A user who may only list them polls.
    pub fn watch(&self, selector: &Selector) -> Watch<K> {
        Watch::new(events::stream(&self.endpoint, selector, None))
    }

    /// Watches one object, which need not exist. A user who may only get or list it polls.
    pub fn watch_one(&self, name: &str) -> Watch<K> {
        Watch::new(events::stream(&self.endpoint, &by_name(name), Some(name)))
    }
}

fn by_name(name: &str) -> Selector {
    Selector::fields(format!("metadata.name={}", name.replace('\\', r"\\").replace(',', r"\,").replace('=', r"\=")))
}

/// The last known state of some objects. It sends requests only while one of its methods runs.
pub struct Watch<K> {
    events: BoxStream<'static, Result<Event>>,
    /// Sorted, and parallel to `items`.
    keys: Vec<Key>,
    items: Vec<K>,
    is_synced: bool,
}

impl<K: Decode> Watch<K> {
    fn new(events: BoxStream<'static, Result<Event>>) -> Watch<K> {
        Watch { events, keys: Vec::new(), items: Vec::new(), is_synced: false }
    }

    /// The objects, by namespace and name.
    pub fn items(&self) -> &[K] {
        &self.items
    }

    /// False before the first list, and from an error until the next list.
    pub fn is_synced(&self) -> bool {
        self.is_synced
    }

    /// Waits for the first list, and then for a change or the periodic list. It is cancel safe.
    ///
    /// # Errors
    /// A list has failed. The next call retries after a pause.
    pub async fn changed(&mut self) -> Result<&[K]> {
        if let Some(event) = self.events.next().await {
            self.apply(event)?;
        }
        Ok(&self.items)
    }

    /// Applies the changes that have already arrived.
    pub fn catch_up(&mut self) -> Result<()> {
        while let Some(Some(event)) = self.events.next().now_or_never() {
            self.apply(event)?;
        }
        Ok(())
    }

    /// Waits until `condition` holds, and returns false if the time is up first. Even a zero `timeout` allows one
    /// list, and `Duration::MAX` means no limit.
    ///
    /// # Errors
    /// A list has failed permanently, or was still failing when the time was up.
    pub async fn until(&mut self, timeout: Duration, mut condition: impl FnMut(&[K]) -> bool) -> Result<bool> {
        let begun = Instant::now();
        let mut last_read = if self.is_synced { self.catch_up() } else { self.changed().await.map(drop) };

        loop {
            match last_read {
                Ok(()) if condition(&self.items) => return Ok(true),
                Err(error) if !error.is_transient() => return Err(error),
                _ => {}
            }

            let Some(event) = next_within(&mut self.events, timeout.checked_sub(begun.elapsed())).await else {
                return last_read.map(|()| false);
            };
            last_read = self.apply(event);
        }
    }

    fn apply(&mut self, event: Result<Event>) -> Result<()> {
        self.is_synced = false;
        match event? {
            Event::Listed(objects) => {
                self.keys.clear();
                self.items.clear();
                for object in objects {
                    self.items.push(K::decode(&object.json)?);
                    self.keys.push(object.key);
                }
            }
            Event::Applied(object) => match self.keys.binary_search(&object.key) {
                Ok(index) => self.items[index] = K::decode(&object.json)?,
                Err(index) => {
                    self.items.insert(index, K::decode(&object.json)?);
                    self.keys.insert(index, object.key);
                }
            },
            Event::Deleted(key) => {
                if let Ok(index) = self.keys.binary_search(&key) {
                    self.keys.remove(index);
                    self.items.remove(index);
                }
            }
        }

        self.is_synced = true;
        Ok(())
    }
}

async fn next_within(events: &mut BoxStream<'static, Result<Event>>, left: Option<Duration>) -> Option<Result<Event>> {
    tokio::time::timeout(left?, events.next()).await.ok()?
}
