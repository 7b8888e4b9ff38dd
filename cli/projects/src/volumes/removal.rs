//! Decides which PVCs `skiff compose down` deletes, and why it keeps the others.

use skiff_compose::{Record, holds_bind_mount, is_named_volume};
use skiff_json::Value;
use skiff_types::meta;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Purpose {
    BindMount,
    Named,
    Anonymous,
}

impl Purpose {
    pub fn of(record: &Record, claim: &Value) -> Purpose {
        if holds_bind_mount(record, claim) {
            Purpose::BindMount
        } else if is_named_volume(claim) {
            Purpose::Named
        } else {
            Purpose::Anonymous
        }
    }
}

/// In the order in which they are reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fate {
    Undeclared,
    Deleted,
    Shared,
    NotRequested,
    BindMount,
}

/// What the command knows once the project's workloads are gone.
pub struct Removal {
    pub deletes_volumes: bool,
    /// The PVCs of the file's own named volumes, if the file is readable.
    pub declared: Option<Vec<String>>,
    /// The PVCs that the remaining workloads of the namespace mount, also those of other projects.
    pub mounted: Vec<String>,
}

impl Removal {
    pub fn fate(&self, name: &str, purpose: Purpose) -> Fate {
        let is_in = |names: &Vec<String>| names.iter().any(|other| other == name);

        match purpose {
            Purpose::BindMount => Fate::BindMount,
            Purpose::Named if !self.declared.as_ref().is_none_or(is_in) => Fate::Undeclared,
            _ if !self.deletes_volumes => Fate::NotRequested,
            _ if is_in(&self.mounted) => Fate::Shared,
            _ => Fate::Deleted,
        }
    }
}

/// The line about the PVCs that have one fate. `None` if they are deleted.
pub fn explain(fate: Fate, claims: &[Value], namespace: &str) -> Option<String> {
    let names = claims.iter().map(meta::name).collect::<Vec<_>>().join(", ");

    Some(match fate {
        Fate::Deleted => return None,
        Fate::Undeclared => format!("kept the volumes {names}, which are external or unused in the file"),
        Fate::Shared => format!("kept the volumes {names}, which other services use"),
        Fate::NotRequested => format!("kept the volumes {names}; -v deletes them"),
        Fate::BindMount => {
            format!("kept the data of bind mounts in {names}; `skiff delete -n {namespace} pvc NAME` deletes it")
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_projects_own_unused_volume_is_deleted_and_only_on_request() {
        for (purpose, situation, expected) in [
            (Purpose::Named, "-v declared", Fate::Deleted),
            (Purpose::Named, "-v no-file", Fate::Deleted),
            (Purpose::Named, "-v", Fate::Undeclared),
            (Purpose::Named, "-v declared mounted", Fate::Shared),
            (Purpose::Named, "declared", Fate::NotRequested),
            (Purpose::Named, "", Fate::Undeclared),
            (Purpose::Anonymous, "-v", Fate::Deleted),
            (Purpose::Anonymous, "-v mounted", Fate::Shared),
            (Purpose::Anonymous, "", Fate::NotRequested),
            (Purpose::BindMount, "-v declared", Fate::BindMount),
            (Purpose::BindMount, "-v no-file", Fate::BindMount),
        ] {
            let list = |word| Vec::from_iter(situation.contains(word).then(|| "data".to_owned()));
            let removal = Removal {
                deletes_volumes: situation.contains("-v"),
                declared: (!situation.contains("no-file")).then(|| list("declared")),
                mounted: list("mounted"),
            };
            assert_eq!(removal.fate("data", purpose), expected, "{purpose:?} {situation}");
        }
    }
}
