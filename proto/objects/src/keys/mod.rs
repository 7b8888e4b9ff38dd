//! Who may write each of Skiff's annotations and labels. Controllers and nodes trust some of them, so admission undoes
//! the changes that [`forbidden_changes`] finds. `tests/tidy` rejects a key in the source that the table lacks.

mod declaration;
mod table;

pub use declaration::{Declaration, Place, Writer};
pub use table::SECTIONS;

use skiff_json::Value;
use skiff_types::meta;

pub fn declarations() -> impl Iterator<Item = &'static Declaration> {
    SECTIONS.into_iter().flat_map(|(_, declarations)| declarations)
}

fn find(kind: &str, place: Place, key: &str) -> Option<&'static Declaration> {
    if !key.contains("skiff.") {
        return None;
    }
    declarations().find(|declared| declared.has_key(key) && declared.place == place && declared.applies_to(kind))
}

/// Whether an object may get this key from a template, which a user has written.
pub fn is_inherited(kind: &str, place: Place, key: &str) -> bool {
    find(kind, place, key).is_none_or(|declared| declared.allows(&[Writer::Users]))
}

/// A key that a write adds, changes or removes.
#[derive(Debug)]
pub struct Change {
    pub key: String,
    pub declaration: &'static Declaration,
    pub is_removal: bool,
}

/// The changes that none of `roles` may make. `old` is null for a new object.
pub fn forbidden_changes(kind: &str, roles: &[Writer], new: &Value, old: &Value) -> Vec<Change> {
    let mut changes = Vec::new();

    for place in [Place::Annotation, Place::Label] {
        let after = &new["metadata"][place.field()];
        let before = &old["metadata"][place.field()];
        if after.is_copy_of(before) {
            continue;
        }

        let removed = keys_of(before).filter(|key| after.get(*key).is_none());
        for key in keys_of(after).chain(removed) {
            let Some(declaration) = find(kind, place, key) else { continue };
            if after.get(key) != before.get(key) && !declaration.allows(roles) {
                changes.push(Change { key: key.to_owned(), declaration, is_removal: after.get(key).is_none() });
            }
        }
    }

    changes
}

fn keys_of(map: &Value) -> impl Iterator<Item = &str> {
    map.as_object().into_iter().flatten().map(|(key, _)| key.as_str())
}

impl Change {
    /// Gives the key the value that it has in `old`.
    pub fn undo(&self, new: &mut Value, old: &Value) {
        if let Some(state) = self.declaration.state {
            return state.restore(new, old);
        }

        let key = self.key.as_str();
        let place = self.declaration.place;
        match (place, old["metadata"][place.field()][key].as_str()) {
            (Place::Annotation, Some(value)) => meta::set_annotation(new, key, value),
            (Place::Annotation, None) => meta::remove_annotation(new, key),
            (Place::Label, Some(value)) => meta::set_label(new, key, value),
            (Place::Label, None) => {
                if let Some(labels) = new.pointer_mut("/metadata/labels").and_then(Value::as_object_mut) {
                    labels.shift_remove(key);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Writer::{Administrators, Controllers, HostUsers, Node, Restores, Users};
    use super::*;
    use skiff_json::json;

    #[test]
    fn only_a_writer_adds_changes_or_removes_a_key() {
        for (kind, key, roles, is_allowed) in [
            ("Pod", "skiff.dev/failover", &[Users][..], true),
            ("Pod", "skiff.dev/failover", &[Node], false),
            ("Pod", "skiff.dev/original-images", &[Users, HostUsers, Administrators, Restores, Node], false),
            ("Pod", "skiff.dev/original-images", &[Controllers], true),
            ("ConfigMap", "skiff.dev/original-images", &[Users], true),
            ("Pod", "example.org/anything", &[Node], true),
            ("Service", "skiff.dev/host-network", &[Users], false),
            ("Service", "skiff.dev/host-network", &[Users, HostUsers], true),
            ("Node", "skiff.dev/node-key-hash", &[Node], false),
            ("Node", "skiff.dev/tunnels", &[Node], true),
            ("Deployment", "skiff.kubernetes.io/rollback", &[Users, Administrators], false),
            ("Deployment", "skiff.kubernetes.io/rollback", &[Restores], true),
        ] {
            let without = json!({"metadata": {}});
            let [one, two] = ["1", "2"].map(|value| json!({"metadata": {"annotations": {key: value}}}));

            for (old, sent) in [(&without, &one), (&one, &two), (&one, &without)] {
                let mut stored = sent.clone();
                for change in forbidden_changes(kind, roles, sent, old) {
                    change.undo(&mut stored, old);
                }
                assert_eq!(&stored, if is_allowed { sent } else { old }, "{key} of a {kind} by {roles:?}");
            }
        }
    }

    #[test]
    fn a_key_is_declared_once_for_each_kind() {
        for declared in declarations() {
            for kind in declared.kinds {
                let matching = declarations().filter(|other| other.has_key(declared.key) && other.applies_to(kind));
                assert_eq!(matching.count(), 1, "{} of a {kind}", declared.key);
            }
        }
    }
}
