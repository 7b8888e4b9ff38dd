//! Turns the objects and the record of a Compose project into those of its copy.

use super::claims::Claims;
use super::edit::{pod_pointer, visit_strings};
use super::lineage::Restraint;
use crate::names::{HELPER_LABEL, NETWORK_LABEL, ONE_OFF_LABEL, PROJECT_LABEL, dns_label};
use crate::origin::Origin;
use crate::record::{Place, Record};
use skiff_compose_proto::annotations::OWN_NETWORKS;
use skiff_json::Value;
use skiff_types::meta;

/// The claims of a namespace's objects, and of its projects that are down. `None` if nothing shows what they are.
pub fn claims_in<'o>(objects: impl IntoIterator<Item = &'o Value>) -> Option<Claims> {
    let mut claims = Claims::default();
    let mut is_known = false;

    for object in objects {
        claims.add_object(object);
        is_known |= pod_pointer(object).is_some();

        // A record that cannot be read leaves its claims unknown.
        let record = Record::project_of(object).and_then(|_| Record::read(object).ok());
        if let Some(former) = record.and_then(|record| record.former_claims) {
            claims.merge(former);
            is_known = true;
        }
    }
    is_known.then_some(claims)
}

/// Whether the object belongs to the original's commands: a release, the history, the lock, or a pod of `run`.
pub fn is_project_state(object: &Value) -> bool {
    let suffix = meta::name(object).strip_prefix("compose.").and_then(|rest| rest.split_once('.'));

    match (meta::kind(object), suffix) {
        ("ConfigMap", Some((_, "releases" | "lock"))) => true,
        ("Secret", Some((_, suffix))) => suffix.starts_with("release-"),
        _ => [ONE_OFF_LABEL, HELPER_LABEL].iter().any(|label| meta::label(object, label).is_some()),
    }
}

/// Renames a project in an object's labels and selectors.
pub fn rename_project(object: &mut Value, from: &str, to: &str) {
    visit_strings(object, "", &mut |key, value| {
        if (key == PROJECT_LABEL || key.starts_with(NETWORK_LABEL)) && value == from {
            to.clone_into(value);
        }
    });

    if meta::label(object, PROJECT_LABEL) == Some(to)
        && let Some(networks) = meta::annotation(object, OWN_NETWORKS)
    {
        let renamed = networks.split_terminator(',').map(|name| dns_label(&name.replacen(from, to, 1)));
        let renamed = Vec::from_iter(renamed).join(",");
        meta::set_annotation(object, OWN_NETWORKS, &renamed);
    }
}

impl Record {
    /// Points the record at the copy's folders, so that a release which knows no copies uses them too.
    pub fn move_to_copy(&mut self, restraint: &Restraint) {
        for bind in self.binds.values_mut().filter(|bind| matches!(bind.place, Place::Node(_))) {
            if let Some(own) = restraint.own_path(&bind.source, false) {
                bind.source = own;
            }
        }

        self.mounted_at.clear();
        self.code_folders.clear();
        self.former_claims = None;
        // Any checkout may deploy it first.
        self.origin = Some(Origin::default());
    }
}
