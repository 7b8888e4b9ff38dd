//! Label and field selector index, which lets lists and watches skip non-matching objects without decoding them.
//!
//! ```text
//!   stored bytes -> SelectorAttrs (labels and selectable fields, one pass)
//!                    |-> index: all objects at the latest revision; a list reads only the matching keys
//!                    `-> memoized on each event, shared by all watches
//! ```

mod attrs;
mod index;
mod interner;
mod key_set;

pub use attrs::SelectorAttrs;
pub use index::{SelectorIndex, SelectorQuery};

use crate::storage::keys;
use crate::storage::objects::ObjectStore;
use crate::storage::read::Consistency;
use crate::storage::watch_cache::WatchCache;
use skiff_api::kinds::Registry;
use skiff_store::Revision;
use std::sync::Arc;
use std::time::Duration;

/// How long a list waits for the index before it falls back to a full scan.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The selector index of all objects, updated by a store watch.
#[derive(Clone, Default)]
pub struct SelectorCache(WatchCache<SelectorIndex>);

impl SelectorCache {
    pub async fn follow(self, store: ObjectStore) {
        self.0.follow(store, keys::ROOT.to_owned()).await;
    }

    /// The sorted keys (relative to the object root) that match, and the revision at which they do. `fresh` sets the
    /// minimum consistency, and `kinds` is the request's registry. Returns `None` if the caller must scan instead.
    pub async fn pick(
        &self,
        store: &ObjectStore,
        kinds: &Arc<Registry>,
        query: &SelectorQuery<'_>,
        fresh: Consistency,
    ) -> Option<(Vec<String>, Revision)> {
        let reached = async {
            match fresh {
                Consistency::Linearizable => self.0.catch_up(store).await,
                Consistency::Local => self.0.catch_up_local(store).await,
            }
        };
        // A scan may succeed even if the index is stalled.
        tokio::time::timeout(WAIT_MAX, reached).await.ok()?.ok()?;
        // The index may still reflect the previous kinds.
        let pick =
            |index: &SelectorIndex| index.is_current_for(kinds, query.scope).then(|| index.pick(query)).flatten();
        self.0.with_revision(|index, revision| Some((pick(index)?, revision)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_api::Kind;
    use skiff_api::selector::{FieldSelector, LabelSelector};
    use skiff_store::Store;

    #[tokio::test]
    async fn index_is_used_only_with_matching_kinds() {
        let store = ObjectStore::from(Store::in_memory().await);
        let cache = SelectorCache::default();
        let following = tokio::spawn(cache.clone().follow(store.clone()));
        let (labels, fields) = (LabelSelector::parse("a=b").expect("a selector"), FieldSelector::default());
        let query = SelectorQuery { scope: "boats.example.com/boats/", labels: &labels, fields: &fields };
        let pick = async |kinds: &Arc<Registry>| {
            let picked = cache.pick(&store, kinds, &query, Consistency::Local).await;
            picked.map(|(keys, _)| keys.len())
        };
        let before = store.kinds().now();
        assert_eq!(pick(&before).await, Some(0));
        // A request whose kinds the index has not seen yet falls back to a scan.
        let early = Arc::new(before.with(Kind::new("boats.example.com", "v1", "Boat")));
        assert_eq!(pick(&early).await, None);
        store.kinds().change(|kinds| kinds.with(Kind::new("boats.example.com", "v1", "Boat")));
        let after = store.kinds().now();
        let made_anew = async {
            while pick(&after).await.is_none() {
                tokio::task::yield_now().await
            }
        };
        tokio::time::timeout(Duration::from_secs(10), made_anew).await.expect("the index is rebuilt");
        assert_eq!(pick(&before).await, None, "a reader of the old data proceeds without the index");
        following.abort();
    }
}
