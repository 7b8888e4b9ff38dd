//! The data that Compose services have on a node outside volumes, after their pods there have ended.

use skiff_compose_proto::kept_files::{Ledger, State};
use skiff_view::{Key, View};

#[derive(Clone, Debug, PartialEq)]
pub struct LeftFiles {
    pub service: Key,
    /// The pod that is receiving them. A stopped service has none.
    pub heir: Option<Key>,
}

impl std::fmt::Display for LeftFiles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the stopped service {} leaves its files outside volumes on this machine; ", self.service)?;
        f.write_str("to move them, start it before the machine goes down")
    }
}

pub(crate) fn on(view: &View, node: &str) -> Vec<LeftFiles> {
    let mut left = Vec::new();

    for (key, service) in view.services.iter() {
        let Some(Ledger { layers, .. }) = Ledger::of(&service.metadata) else { continue };

        for layer in layers.iter().filter(|layer| layer.node == node && layer.has_data) {
            if !matches!(layer.state, State::Held | State::Prepared(_)) || view.identity(&layer.pod).is_some() {
                continue;
            }

            let heir =
                layers.iter().find(|other| matches!(&other.state, State::Awaits(source) if *source == layer.pod));
            let heir = heir.and_then(|heir| view.identity(&heir.pod)).map(|pod| Key::clone(&pod.key));
            left.push(LeftFiles { service: key.clone(), heir });
        }
    }

    left.dedup();
    left
}
