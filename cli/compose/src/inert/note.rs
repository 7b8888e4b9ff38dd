//! The differences between an object of a copy and that of its original, and how a user undoes each.

use super::claims::Claim;
use crate::names::{PROJECT_LABEL, SERVICE_LABEL};
use skiff_json::Value;
use skiff_types::meta;
use std::fmt;
use std::path::PathBuf;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Note {
    Withheld(Claim),
    NewNodePorts,
    HostNetwork,
    /// A device or a socket of the node.
    Device(PathBuf),
    OwnFolder {
        original: PathBuf,
        own: PathBuf,
    },
    /// A volume of a pod, whose storage is outside the namespace.
    ReadOnly(String),
    Suspended,
    /// A pod that runs once, and cannot be suspended.
    OneOff,
    /// It named the Services of this namespace.
    Redirected(String),
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Note::Withheld(claim) => write!(f, "left out {claim}"),
            Note::NewNodePorts => f.write_str("gets new node ports"),
            Note::HostNetwork => f.write_str("left out the host's network"),
            Note::Device(path) => write!(f, "left out the node's {}", path.display()),
            Note::OwnFolder { original, own } => {
                write!(f, "mounts {} in place of {}", own.display(), original.display())
            }
            Note::ReadOnly(volume) => write!(f, "mounts the shared volume {volume} read-only"),
            Note::Suspended => f.write_str("suspended"),
            Note::OneOff => f.write_str("left out, because it would run again"),
            Note::Redirected(namespace) => write!(f, "uses the copy's Services in place of *.{namespace}.svc"),
        }
    }
}

impl Note {
    /// How to turn on what an object of the copy in `namespace` lacks.
    pub(super) fn advice(&self, object: &Value, namespace: &str) -> Option<String> {
        let target = format!("{}/{}", meta::kind(object).to_lowercase(), meta::name(object));
        let compose = meta::label(object, PROJECT_LABEL).map(|project| match project == namespace {
            true => format!("skiff compose -p {project}"),
            false => format!("skiff compose -p {project} -n {namespace}"),
        });

        Some(match (self, compose) {
            (Note::Withheld(_), Some(compose)) => format!("give the copy another one, and run `{compose} up`"),
            (Note::Withheld(Claim::Port(_)), None) => {
                format!("publish another with `kubectl -n {namespace} edit {target}`")
            }
            (Note::Withheld(Claim::Host(_) | Claim::AnyHost), None) => {
                format!("apply its manifest in {namespace} with another host or listener")
            }
            (Note::HostNetwork, _) => format!("`skiff port-forward -n {namespace}` reaches its pods"),
            (Note::ReadOnly(_), _) => "to write, give the copy a volume of its own".into(),
            (Note::Suspended, Some(compose)) => {
                format!("`{compose} start {}` runs it", meta::label(object, SERVICE_LABEL).unwrap_or_default())
            }
            (Note::Suspended, None) => {
                format!(r#"`kubectl -n {namespace} patch {target} -p '{{"spec":{{"suspend":false}}}}'` resumes it"#)
            }
            (Note::OneOff, _) => format!("create it in {namespace} to run it"),
            _ => return None,
        })
    }
}
