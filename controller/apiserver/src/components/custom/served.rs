//! Detects changes to a CRD, so that watches on its custom resources can be closed. Objects may then have another
//! version or other defaults, or no longer be served. As upstream, clients resume the watch from their last revision.

use crate::storage::kinds::Kinds;
use skiff_api::Kind;
use skiff_api::registry::Registry;
use std::sync::Arc;
use tokio::sync::watch;

/// Monitors a watched kind for replacement. Built-in kinds never change.
pub struct KindMonitor(Option<(Arc<Kind>, watch::Receiver<Arc<Registry>>)>);

impl KindMonitor {
    pub fn follow(kinds: &Kinds, kind: &Arc<Kind>) -> KindMonitor {
        KindMonitor((!kind.is_builtin()).then(|| (kind.clone(), kinds.subscribe())))
    }

    /// Returns true when the kind is removed, or false when it is replaced. Cancel safe.
    pub async fn ended(&mut self) -> bool {
        let Some((kind, kinds)) = &mut self.0 else { return std::future::pending().await };
        let lookup = |registry: &Registry| registry.by_resource(&kind.group, &kind.version, &kind.plural);
        let is_replaced =
            |registry: &Arc<Registry>| lookup(registry).is_none_or(|current| !Arc::ptr_eq(&current, kind));
        // The registry's channel only closes at shutdown.
        kinds.wait_for(is_replaced).await.is_ok_and(|registry| lookup(&registry).is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;

    #[test]
    fn ends_only_when_its_own_kind_changes() {
        let kinds = Kinds::default();
        let add = |name: &str| kinds.change(|registry| registry.with(Kind::new("example.com", "v1", name)));
        add("Boat");
        let boat = kinds.now().by_kind("example.com", "v1", "Boat").unwrap();
        let pod = kinds.now().by_kind("", "v1", "Pod").unwrap();
        let mut boats = KindMonitor::follow(&kinds, &boat);
        let mut pods = KindMonitor::follow(&kinds, &pod);

        add("Ship");
        assert!(boats.ended().now_or_never().is_none());
        add("Boat");
        assert_eq!(boats.ended().now_or_never(), Some(false));
        assert_eq!(
            KindMonitor::follow(&kinds, &boat).ended().now_or_never(),
            Some(false),
            "the kind was replaced before the monitor started"
        );

        let current_boat = kinds.now().by_kind("example.com", "v1", "Boat").unwrap();
        kinds.change(|registry| registry.replaced(&[current_boat], Vec::new()));
        assert_eq!(boats.ended().now_or_never(), Some(true));
        assert!(pods.ended().now_or_never().is_none());
    }
}
