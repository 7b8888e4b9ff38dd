//! Decides which images and snapshots are garbage. A name shows whether it is a user's, deleted, or a node's temporary.

use skiff_storage::observed::{DELETED, TEMPORARY};
use std::collections::BTreeSet;

/// The start of the names of a node's temporary images and snapshots.
pub fn temporary_prefix(node: &str) -> String {
    format!("{TEMPORARY}{}-", &skiff_csi::convert::hash(&[node])[..10])
}

/// What this node knows about the owners of temporary names.
pub struct Owners<'a> {
    pub node: &'a str,
    /// The temporary names that this node uses.
    pub in_use: &'a BTreeSet<String>,
    /// The cluster's nodes. Empty if no server has sent them.
    pub nodes: &'a [String],
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Status {
    /// It is a user's, or a node may still use it.
    Live,
    /// It is temporary, and this node has released it or its node has left the cluster.
    Abandoned,
    Deleted,
}

pub fn status(name: &str, owners: &Owners<'_>) -> Status {
    if name.starts_with(DELETED) {
        return Status::Deleted;
    }
    if !name.starts_with(TEMPORARY) {
        return Status::Live;
    }

    let belongs_to = |node: &str| name.starts_with(&temporary_prefix(node));
    let may_be_used = if belongs_to(owners.node) {
        owners.in_use.contains(name)
    } else {
        owners.nodes.is_empty() || owners.nodes.iter().any(|node| belongs_to(node))
    };
    if may_be_used { Status::Live } else { Status::Abandoned }
}

#[derive(Debug, PartialEq)]
pub enum Collection {
    Keep,
    /// Unmount it, fence its client, and rename it as deleted.
    Delete,
    /// Remove its data.
    Remove,
}

/// A deleted volume's image stays for as long as it has snapshots.
pub fn collect_image(status: Status, snapshots: usize) -> Collection {
    match status {
        Status::Abandoned => Collection::Delete,
        Status::Deleted if snapshots == 0 => Collection::Remove,
        Status::Deleted | Status::Live => Collection::Keep,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_temporary_name_without_a_user_is_abandoned() {
        let temporary = |node: &str, id: &str| temporary_prefix(node) + id;
        let in_use = BTreeSet::from([temporary("here", "used")]);

        for (name, nodes, expected, why) in [
            ("pvc-1".to_owned(), "here", Status::Live, "a user's volume"),
            (format!("{}1", skiff_storage::observed::TRASH), "", Status::Live, "the trash has its own sweep"),
            (format!("{DELETED}1"), "", Status::Deleted, "a deleted volume"),
            (temporary("here", "used"), "other", Status::Live, "this node uses it, whatever the list says"),
            (temporary("here", "released"), "", Status::Abandoned, "this node has released it"),
            (temporary("other", "1"), "here other", Status::Live, "only its node knows"),
            (temporary("other", "1"), "", Status::Live, "the nodes are unknown"),
            (temporary("other", "1"), "here", Status::Abandoned, "its node has left"),
        ] {
            let nodes: Vec<_> = nodes.split_whitespace().map(String::from).collect();
            assert_eq!(status(&name, &Owners { node: "here", in_use: &in_use, nodes: &nodes }), expected, "{why}");
        }
    }

    #[test]
    fn data_is_removed_only_after_deletion_and_without_snapshots() {
        for (status, snapshots, expected) in [
            (Status::Live, 0, Collection::Keep),
            (Status::Abandoned, 0, Collection::Delete),
            (Status::Abandoned, 1, Collection::Delete),
            (Status::Deleted, 1, Collection::Keep),
            (Status::Deleted, 0, Collection::Remove),
        ] {
            assert_eq!(collect_image(status, snapshots), expected, "{status:?} with {snapshots}");
        }
    }
}
