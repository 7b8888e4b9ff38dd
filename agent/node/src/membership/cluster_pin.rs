//! Decides which cluster a node follows when a restore or a recovery has created a second one with the same CA.
//!
//! A cluster stops every pod that it does not know, so a node changes over only when its own cluster is gone. Once it
//! has seen both with a quorum, silence no longer proves that: its servers may only be restarting.

use serde::{Deserialize, Serialize};
use skiff_client::cluster_id::ServerCluster;
use skiff_runtime::durable;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

/// The pin, in the agent's directory.
pub const FILE: &str = "cluster.json";
/// Holds the ID of the cluster that the operator chose, until the agent has read it.
pub const CHOICE_FILE: &str = "cluster.choice";

/// The servers that responded, by address.
pub(crate) type Survey = BTreeMap<String, ServerCluster>;

/// The cluster that a node follows.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterPin {
    /// `None` until a server reports an ID.
    pub id: Option<String>,
    /// The other clusters that have a quorum now, with the addresses of their servers.
    pub others: BTreeMap<String, Vec<String>>,
    /// The clusters that ever had a quorum at the same time as this one.
    rivals: BTreeSet<String>,
    /// The servers of the previous cluster, which may only have been cut off.
    pub(crate) former_servers: BTreeSet<String>,
}

impl ClusterPin {
    /// Reads the pin from the agent's directory.
    pub fn load(dir: &Path) -> io::Result<ClusterPin> {
        Ok(skiff_json::from_str(durable::read(&dir.join(FILE))?.as_deref().unwrap_or("{}"))?)
    }

    pub(crate) fn save(&self, dir: &Path) -> io::Result<()> {
        durable::write(&dir.join(FILE), &skiff_json::to_vec(self)?)
    }

    /// Whether a server belongs to this node's cluster, as far as both know.
    pub(crate) fn accepts(&self, server: &ServerCluster) -> bool {
        self.id.is_none() || server.id.is_none() || self.id == server.id
    }

    /// Describes a split and how to resolve it.
    pub fn conflict(&self) -> Option<String> {
        let pinned_id = self.id.as_ref()?;
        let (other, servers) = self.others.first_key_value()?;
        Some(format!(
            "two clusters share this node since a recovery or a restore: it keeps its pods and follows cluster {pinned_id}, \
             and ignores cluster {other} at {}. Back up both. Then stop each server of the unwanted one and run `skiff \
             start-empty server` there. To move this node to the other cluster, run `skiff recover --follow {other}` on it",
            servers.join(", ")
        ))
    }

    /// Applies a survey, and returns the cluster that has replaced this node's, if one has. `advertised` are the
    /// servers of this node's cluster.
    pub(crate) fn observe(&mut self, survey: &Survey, advertised: &[String]) -> Option<String> {
        let (accepted, foreign): (Vec<_>, Vec<_>) = survey.iter().partition(|(_, server)| self.accepts(server));

        self.others.clear();
        for (address, server) in foreign.into_iter().filter(|(_, server)| server.has_quorum) {
            self.others.entry(server.id.clone().unwrap_or_default()).or_default().push(address.clone());
        }
        for (address, server) in &accepted {
            self.former_servers.remove(*address);
            if server.has_quorum {
                self.rivals.extend(self.others.keys().cloned());
            }
        }

        if !accepted.is_empty() || self.others.len() != 1 {
            return None;
        }
        let has_no_servers_left = advertised.iter().all(|address| survey.contains_key(address));
        self.others.keys().find(|other| has_no_servers_left || !self.rivals.contains(*other)).cloned()
    }

    /// Changes over to one of [`ClusterPin::others`], and returns its servers.
    pub(crate) fn follow(&mut self, id: &str, advertised: &[String]) -> Option<Vec<String>> {
        let servers = self.others.remove(id)?;
        self.former_servers = advertised.iter().filter(|address| !servers.contains(address)).cloned().collect();
        self.rivals = self.id.replace(id.to_owned()).into_iter().collect();
        Some(servers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One letter for each server: its cluster, in upper case with a quorum. `-` is silent, and `?` an older release.
    fn survey(text: &str) -> Survey {
        let server = |letter: char| ServerCluster {
            id: letter.is_alphabetic().then(|| letter.to_lowercase().to_string()),
            has_quorum: letter.is_uppercase(),
        };
        let responding = text.char_indices().filter(|(_, letter)| *letter != '-');
        responding.map(|(number, letter)| (number.to_string(), server(letter))).collect()
    }

    #[test]
    fn a_node_leaves_only_a_cluster_that_is_gone() {
        let advertised = ["0", "1", "2"].map(String::from);
        for (case, surveys, follows, has_conflict) in [
            ("an outage", "XX- x-- ---", "x", false),
            ("a recovery", "--x --Y", "y", false),
            ("the majority lives", "XXY", "x", true),
            ("the majority restarts", "XXY -xY --Y", "x", true),
            ("the majority runs an older release", "??Y", "x", true),
            ("a survivor still runs", "-xY", "x", true),
            ("the survivor stops", "-xY --Y", "y", false),
            ("two recoveries", "-ZY", "x", true),
            ("the mistake is undone", "XXY XX-", "x", false),
            ("all servers join the new cluster", "XXY YYY", "y", false),
            ("the old cluster returns", "--Y XXY XX-", "y", true),
            ("the recovered server rejoins it", "--Y XXY XXX", "x", false),
            ("one old server returns", "--Y x-Y x--", "y", false),
        ] {
            let mut pin = ClusterPin { id: Some("x".into()), ..ClusterPin::default() };
            for text in surveys.split(' ') {
                if let Some(successor) = pin.observe(&survey(text), &advertised) {
                    pin.follow(&successor, &advertised).unwrap();
                }
            }
            assert_eq!((pin.id.as_deref(), pin.conflict().is_some()), (Some(follows), has_conflict), "{case}");
        }
    }
}
