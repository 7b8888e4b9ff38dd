//! What takes up a node's memory and disks.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::PathBuf;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeUsage {
    pub node: String,
    pub memory: Pool,
    pub disks: Vec<Pool>,
}

/// The memory, or one file system.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Pool {
    /// A directory on the file system.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<PathBuf>,
    pub used_bytes: u64,
    pub available_bytes: u64,
    /// The largest first.
    pub items: Vec<Item>,
}

impl Pool {
    /// Adds an item for the used bytes that the others do not explain, and leaves out empty ones.
    pub fn new(path: Option<PathBuf>, used_bytes: u64, available_bytes: u64, mut items: Vec<Item>) -> Pool {
        let known_bytes: u64 = items.iter().map(|item| item.bytes).sum();
        items.push(Item::of_node(Content::Other, used_bytes.saturating_sub(known_bytes)));

        items.retain(|item| item.bytes > 0);
        items.sort_by_key(|item| std::cmp::Reverse(item.bytes));
        Pool { path, used_bytes, available_bytes, items }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Item {
    pub content: Content,
    /// Both are empty for what belongs to the node.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    pub bytes: u64,
}

impl Item {
    pub fn of_node(content: Content, bytes: u64) -> Item {
        Item { content, bytes, ..Item::default() }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Content {
    /// A pod's memory, or its files outside volumes.
    Pod,
    Logs,
    /// Named by its claim, or by its directory if no pod of the node refers to it.
    Volume,
    /// A directory of the host that a pod writes to, named by its path.
    Folder,
    /// The files that stopped Compose services of a namespace have kept.
    KeptFiles,
    KeptLogs,
    Images,
    BuildCache,
    Trash,
    Registry,
    Store,
    Backups,
    SetAside,
    ReplicatedStorage,
    Reserve,
    Skiff,
    /// The host's own programs and files, or a kind of a later release.
    #[default]
    #[serde(other)]
    Other,
}

impl fmt::Display for Item {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Item { namespace, name, .. } = self;
        let text = match self.content {
            Content::Pod => &format!("pod {namespace}/{name}"),
            Content::Logs => &format!("logs of pod {namespace}/{name}"),
            Content::Volume if namespace.is_empty() => &format!("volume {name}"),
            Content::Volume => &format!("volume {namespace}/{name}"),
            Content::Folder => &format!("folder {name} of {namespace}"),
            Content::KeptFiles => &format!("files of stopped services of {namespace}"),
            Content::KeptLogs => "logs of earlier runs",
            Content::Images => "images",
            Content::BuildCache => "build caches",
            Content::Trash => "trash of volumes",
            Content::Registry => "cluster registry",
            Content::Store => "cluster store",
            Content::Backups => "backups",
            Content::SetAside => "data that a restore has moved aside",
            Content::ReplicatedStorage => "replicated storage",
            Content::Reserve => "reserve for a full disk",
            Content::Skiff => "Skiff's processes",
            Content::Other => "the rest of the machine",
        };
        formatter.write_str(text)
    }
}

/// What has most likely filled a disk.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DiskConsumer {
    pub item: Item,
    /// 0 if it is only the largest.
    pub grown_bytes: u64,
    /// The pods that wait for free space, as `NAMESPACE/NAME`.
    pub stopped: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_items_add_up_to_the_used_bytes() {
        let sizes = |used_bytes| {
            let items = [(Content::Images, 20), (Content::Trash, 0), (Content::Backups, 50)];
            let pool =
                Pool::new(None, used_bytes, 0, items.map(|(content, bytes)| Item::of_node(content, bytes)).into());
            pool.items.iter().map(|item| (item.content, item.bytes)).collect::<Vec<_>>()
        };

        assert_eq!(sizes(100), [(Content::Backups, 50), (Content::Other, 30), (Content::Images, 20)]);
        assert_eq!(sizes(60), [(Content::Backups, 50), (Content::Images, 20)], "files may be compressed");
    }
}
