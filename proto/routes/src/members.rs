//! The routes that list and remove the cluster's servers.

use crate::{Right, Route};
use serde::{Deserialize, Serialize};
use skiff_base::quorum::Voter;
use std::fmt;

const LIST_NODES: Right = Right::Resource { verb: "list", resource: "nodes" };

/// It needs no quorum.
pub static LIST: Route<(), Vec<Member>> = Route::get("/skiff/admin/members").needs(LIST_NODES);
/// Takes a name or a hexadecimal ID, and returns the remaining members.
pub static REMOVE: Route<String, Vec<Member>> = Route::post("/skiff/admin/members/remove");
/// Responds within half a second, for the dashboard's map.
pub static PROGRESS: Route<(), Progress> = Route::get("/skiff/servers").needs(LIST_NODES);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Member {
    pub id: u64,
    pub name: String,
    /// `host:port` of its API.
    pub api_addr: String,
    pub role: Role,
    pub status: Liveness,
}

/// A server's role in Raft.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Leader,
    Voter,
    Learner,
    /// A role of a newer release.
    #[default]
    #[serde(other)]
    Unknown,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// Whether a server's API responded to the server that built the list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Liveness {
    Up,
    Down,
    #[default]
    #[serde(other)]
    Unknown,
}

impl fmt::Display for Liveness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Progress {
    pub term: u64,
    pub servers: Vec<ServerProgress>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ServerProgress {
    pub name: String,
    pub address: String,
    pub role: Role,
    pub up: bool,
    /// The committed entries that it has yet to apply.
    pub lag: Option<u64>,
    /// Empty if it is unknown.
    pub version: String,
}

/// The members that count for the quorum.
pub fn voters(members: &[Member]) -> Vec<Voter> {
    let voters = members.iter().filter(|member| member.role != Role::Learner);
    voters.map(|member| Voter { name: member.name.clone(), is_up: member.status != Liveness::Down }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_of_a_newer_release_is_still_listed() {
        let member: Member =
            skiff_json::from_str(r#"{"name": "s1", "role": "witness", "status": "up", "zone": "a"}"#).unwrap();
        assert_eq!(format!("{} {} {}", member.name, member.role, member.status), "s1 unknown up");
    }
}
