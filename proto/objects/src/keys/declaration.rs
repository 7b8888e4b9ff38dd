//! The declaration of one annotation or label: where it has an effect, and who may write it.

use crate::state_annotations::StateAnnotation;

/// A role of a request. One request can have several.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writer {
    /// The authors of the object: anyone who may write it, but a node only for a new mirror pod.
    Users,
    /// Users in a namespace whose pods may use the host's network.
    HostUsers,
    /// Users who may write the kind throughout the cluster.
    Administrators,
    /// Administrators who create the object, as a restore from a backup does.
    Restores,
    Node,
    Controllers,
}

impl Writer {
    pub fn name(self) -> &'static str {
        match self {
            Writer::Users => "users",
            Writer::HostUsers => "host users",
            Writer::Administrators => "administrators",
            Writer::Restores => "restores",
            Writer::Node => "node",
            Writer::Controllers => "controllers",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    Annotation,
    Label,
}

impl Place {
    /// The field of `metadata`.
    pub fn field(self) -> &'static str {
        match self {
            Place::Annotation => "annotations",
            Place::Label => "labels",
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Place::Annotation => "annotation",
            Place::Label => "label",
        }
    }
}

type Kinds = &'static [&'static str];

/// Stands for every kind.
pub const ANY: Kinds = &[];

#[derive(Debug)]
pub struct Declaration {
    /// A final `*` stands for any name.
    pub key: &'static str,
    pub place: Place,
    /// The key has no effect on other kinds, so anyone may write it there.
    pub kinds: Kinds,
    pub writers: &'static [Writer],
    /// For a controller's state, which also has a legacy key.
    pub state: Option<StateAnnotation>,
    pub description: &'static str,
}

impl Declaration {
    pub fn has_key(&self, key: &str) -> bool {
        match self.key.strip_suffix('*') {
            Some(prefix) => key.starts_with(prefix),
            None => key == self.key || self.state.is_some_and(|state| state.legacy_key == key),
        }
    }

    pub fn applies_to(&self, kind: &str) -> bool {
        self.kinds.is_empty() || self.kinds.contains(&kind)
    }

    pub fn allows(&self, roles: &[Writer]) -> bool {
        self.writers.iter().any(|writer| roles.contains(writer))
    }
}

pub(super) const fn annotation(
    key: &'static str,
    kinds: Kinds,
    writers: &'static [Writer],
    description: &'static str,
) -> Declaration {
    Declaration { key, place: Place::Annotation, kinds, writers, state: None, description }
}

pub(super) const fn label(
    key: &'static str,
    kinds: Kinds,
    writers: &'static [Writer],
    description: &'static str,
) -> Declaration {
    Declaration { place: Place::Label, ..annotation(key, kinds, writers, description) }
}

pub(super) const fn state(state: StateAnnotation, kinds: Kinds, description: &'static str) -> Declaration {
    let writers = &[Writer::Controllers, Writer::Restores];
    Declaration { state: Some(state), ..annotation(state.key, kinds, writers, description) }
}
