//! Label and field selector index, which lets lists and watches skip non-matching objects without decoding them.
//!
//! ```text
//!   stored bytes -> SelectorAttrs (labels and selectable fields, one pass)
//!                    |-> index: objects at the latest revision; a list reads only the matching keys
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
use skiff_api::registry::Registry;
use skiff_daemon::tasks::TaskResult;
use skiff_store::Revision;
use std::sync::Arc;
use std::time::Duration;

/// How long a list waits for the index before it falls back to a full scan.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The selector index, updated by a store watch.
#[derive(Clone, Default)]
pub struct SelectorCache(WatchCache<SelectorIndex>);

impl SelectorCache {
    pub async fn follow(self, store: ObjectStore) -> TaskResult {
        self.0.follow(store, keys::ROOT.to_owned()).await
    }

    /// The sorted keys (relative to the object root) that match, and the revision at which they do. `consistency` is
    /// the minimum, and `kinds` is the request's registry. Returns `None` if the caller must scan instead.
    pub async fn pick(
        &self,
        store: &ObjectStore,
        kinds: &Arc<Registry>,
        query: &SelectorQuery<'_>,
        consistency: Consistency,
    ) -> Option<(Vec<String>, Revision)> {
        let catch_up = async {
            self.0.reload_while(|index| index.request(&store.kinds().now(), query.scope)).await;
            match consistency {
                Consistency::Linearizable => self.0.catch_up(store).await,
                Consistency::Local => self.0.catch_up_local(store).await,
            }
        };
        // A scan may succeed even if the index is stalled.
        tokio::time::timeout(WAIT_MAX, catch_up).await.ok()?.ok()?;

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
    use skiff_api::field_selector::FieldSelector;
    use skiff_objects::selector::LabelSelector;
    use skiff_store::{Op, Store, Txn};

    #[tokio::test]
    async fn index_is_used_only_with_matching_kinds() {
        let store = ObjectStore::from(Store::in_memory().await);
        let cache = SelectorCache::default();
        let following = tokio::spawn(cache.clone().follow(store.clone()));
        let labels = LabelSelector::parse("a=b").expect("a selector");
        let fields = FieldSelector::default();
        let query = SelectorQuery { scope: "boats.example.com/boats/", labels: &labels, fields: &fields };

        let pick = async |kinds: &Arc<Registry>| {
            let picked = cache.pick(&store, kinds, &query, Consistency::Local).await;
            picked.map(|(keys, _)| keys.len())
        };

        let indexed = async || {
            let kinds = store.kinds().now();
            let wait = async {
                while pick(&kinds).await.is_none() {
                    tokio::task::yield_now().await
                }
            };
            tokio::time::timeout(Duration::from_secs(120), wait).await.expect("the index is built");
            kinds
        };

        let boat = || Kind::new("boats.example.com", "v1", "Boat");
        let builtin = store.kinds().now();
        let key = format!("{}{}default/one", keys::ROOT, query.scope);
        let put = Op::put(key.into_bytes(), br#"{"metadata":{"labels":{"a":"b"}}}"#.to_vec());
        store.txn(Txn { success: vec![put], ..Txn::default() }).await.expect("it is stored");
        store.kinds().change(|kinds| kinds.with(boat()));
        let before = store.kinds().now();

        assert_eq!(pick(&before).await, Some(1), "the first list builds the index");

        // A request whose kinds the index has not seen yet falls back to a scan.
        assert_eq!(pick(&Arc::new(builtin.with(boat()))).await, None);
        store.kinds().change(|_| builtin.with(boat()));
        assert_eq!(pick(&indexed().await).await, Some(1));
        assert_eq!(pick(&before).await, None, "a reader of the old data proceeds without the index");

        following.abort();
    }
}
