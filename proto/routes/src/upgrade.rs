//! The routes of `skiff upgrade`. Any server relays them to any machine, so that the client needs to reach only one.

use crate::{MachineKind, Parameters, Route, Stream};
use serde::{Deserialize, Serialize};
pub use skiff_base::reports::MachineStatus;
use std::fmt;

pub static SERVERS: Route<(), ServerList> = Route::get("/skiff/admin/upgrade");
/// The body is empty, except for [`Action::Stage`].
pub static ACT: Route<Stream, MachineStatus, MachineAction> =
    Route::upload("/skiff/admin/upgrade/{kind}/{name}/{*action}");

#[derive(Serialize, Deserialize)]
pub struct ServerList {
    /// The server that responded.
    pub server: String,
    pub servers: Vec<String>,
}

pub struct MachineAction {
    pub kind: MachineKind,
    pub name: String,
    pub action: Action,
}

impl Parameters for MachineAction {
    fn to_texts(&self) -> Vec<String> {
        vec![self.kind.to_string(), self.name.clone(), self.action.to_string()]
    }

    fn from_texts(texts: &[String]) -> Option<Self> {
        let [kind, name, action] = texts else { return None };
        Some(MachineAction { kind: kind.parse().ok()?, name: name.clone(), action: Action::parse(action) })
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    Status,
    /// Stores and verifies the binary in the body.
    Stage {
        sha256: String,
    },
    /// Like `Stage`, with a binary that the relaying server has staged. The status is 410 if it has not.
    Copy {
        sha256: String,
    },
    /// Restarts with a staged binary, on trial.
    Try {
        sha256: String,
        timeout_seconds: u64,
    },
    /// Installs the binary that is on trial.
    Confirm {
        sha256: String,
    },
    /// Removes the staged and the previous binaries.
    Clean,
    /// A server relays this too, because the machine may run a newer release.
    Unknown(String),
}

impl Action {
    fn parse(text: &str) -> Action {
        match text.split('/').collect::<Vec<_>>()[..] {
            ["status"] => Action::Status,
            ["stage", sha256] => Action::Stage { sha256: sha256.into() },
            ["copy", ref rest @ ..] if !rest.is_empty() => Action::Copy { sha256: rest.join("/") },
            ["try", sha256, seconds] => match seconds.parse() {
                Ok(timeout_seconds) => Action::Try { sha256: sha256.into(), timeout_seconds },
                Err(_) => Action::Unknown(text.into()),
            },
            ["confirm", sha256] => Action::Confirm { sha256: sha256.into() },
            ["clean"] => Action::Clean,
            _ => Action::Unknown(text.into()),
        }
    }
}

/// The end of the path.
impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Action::Status => f.write_str("status"),
            Action::Stage { sha256 } => write!(f, "stage/{sha256}"),
            Action::Copy { sha256 } => write!(f, "copy/{sha256}"),
            Action::Try { sha256, timeout_seconds } => write!(f, "try/{sha256}/{timeout_seconds}"),
            Action::Confirm { sha256 } => write!(f, "confirm/{sha256}"),
            Action::Clean => f.write_str("clean"),
            Action::Unknown(text) => f.write_str(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_action_is_relayed_as_it_came() {
        for action in ["status", "stage/ab", "copy/ab", "try/ab/5", "try/ab/x", "confirm/ab", "clean", "newer/1"] {
            let path = format!("/skiff/admin/upgrade/nodes/a1/{action}");
            let parameters = MachineAction::from_texts(&ACT.endpoint.captures(&path).unwrap()).unwrap();

            assert_eq!(ACT.at(parameters).endpoint.path, path);
        }
    }
}
