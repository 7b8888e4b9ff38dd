//! The order with which `skiff cluster encrypt` moves running nodes to WireGuard, and the stage that a node is in.
//!
//! Every node follows the strongest order on any Node. One write therefore switches the whole cluster, an interrupted
//! command cannot divide it, and a machine that joins needs no flag.

use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Serialize};

/// The Node annotation with an [`Order`].
pub const ENCRYPTION: &str = "skiff.dev/encryption";

/// From the weakest to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Order {
    Off,
    Prepare,
    On,
}

impl Order {
    pub fn as_str(self) -> &'static str {
        match self {
            Order::Off => "off",
            Order::Prepare => "prepare",
            Order::On => "on",
        }
    }

    pub fn of(node: &Node) -> Option<Order> {
        let value = node.metadata.annotations.as_ref()?.get(ENCRYPTION)?;
        [Order::Off, Order::Prepare, Order::On].into_iter().find(|order| order.as_str() == value)
    }

    pub fn of_cluster<'n>(nodes: impl IntoIterator<Item = &'n Node>) -> Option<Order> {
        nodes.into_iter().filter_map(Order::of).max()
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    #[default]
    Clear,
    /// The tunnels are open, but carry only probes.
    Prepared,
    Encrypted,
}

impl Stage {
    /// Only an explicit order ends encryption: the Nodes that had the annotation may have been deleted.
    pub fn after(self, order: Option<Order>) -> Stage {
        match (self, order) {
            (_, Some(Order::Off)) => Stage::Clear,
            (Stage::Encrypted, _) | (_, Some(Order::On)) => Stage::Encrypted,
            (_, Some(Order::Prepare)) => Stage::Prepared,
            (_, None) => Stage::Clear,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Stage::{Clear, Encrypted, Prepared};
    use super::*;

    #[test]
    fn only_an_explicit_order_ends_encryption() {
        for (order, expected) in [
            (None, [Clear, Clear, Encrypted]),
            (Some(Order::Off), [Clear; 3]),
            (Some(Order::Prepare), [Prepared, Prepared, Encrypted]),
            (Some(Order::On), [Encrypted; 3]),
        ] {
            assert_eq!([Clear, Prepared, Encrypted].map(|stage| stage.after(order)), expected, "{order:?}");
        }
    }
}
