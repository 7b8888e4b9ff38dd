//! The annotations in which controllers keep state on objects that users manage.
//!
//! OpenTofu and Terraform treat every annotation outside `kubernetes.io` as drift, so these are inside that domain.
//! COMPAT(0.3): those servers and their backups have most of them under a legacy key in `skiff.dev`.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use skiff_json::Value;
use skiff_types::meta;

/// One piece of state, by its two keys. Writing it removes the legacy key, so where both exist, a 0.3 server has
/// written the legacy one last, and that one counts.
#[derive(Clone, Copy, Debug)]
pub struct StateAnnotation {
    pub key: &'static str,
    pub legacy_key: &'static str,
}

macro_rules! state {
    ($name:literal) => {
        StateAnnotation { key: concat!("skiff.kubernetes.io/", $name), legacy_key: concat!("skiff.dev/", $name) }
    };
}

/// On a workload: the revision to which a failed rollout returns.
pub const ACCEPTED_REVISION: StateAnnotation = state!("accepted-revision");
/// On a workload: the last revision that was rolled back, until another is accepted.
pub const FAILED_REVISION: StateAnnotation = state!("failed-revision");
/// On a workload: a [`crate::rollback::Rollback`] in JSON.
pub const ROLLBACK: StateAnnotation = state!("rollback");
/// On a workload: the hashes of the ConfigMaps and Secrets in use.
pub const CONFIG_HASHES: StateAnnotation = state!("config-hashes");
/// On a workload: `GENERATION: TEXT`, for the last change that Skiff made to its template.
pub const ROLLOUT_CAUSE: StateAnnotation = state!("rollout-cause");
/// On an HPA: its recent recommendations and scale events.
pub const SCALE_HISTORY: StateAnnotation = state!("autoscaler");
/// On a PVC: its class before a move. Manifests may still name it.
pub const FORMER_CLAIM_CLASS: StateAnnotation = state!("former-class");
/// On a VolumeSnapshot whose finalizer is Skiff's rather than a sidecar's: its driver.
pub const SNAPSHOT_DRIVER: StateAnnotation = state!("snapshot-of-driver");

impl StateAnnotation {
    pub fn get(self, object: &Value) -> Option<&str> {
        meta::annotation(object, self.legacy_key).or_else(|| meta::annotation(object, self.key))
    }

    pub fn in_metadata(self, metadata: &ObjectMeta) -> Option<&str> {
        let annotations = metadata.annotations.as_ref()?;
        annotations.get(self.legacy_key).or_else(|| annotations.get(self.key)).map(String::as_str)
    }

    pub fn set(self, object: &mut Value, value: &str) {
        meta::set_annotation(object, self.key, value);
        meta::remove_annotation(object, self.legacy_key);
    }

    pub fn remove(self, object: &mut Value) {
        if self.get(object).is_some() {
            meta::remove_annotation(object, self.key);
            meta::remove_annotation(object, self.legacy_key);
        }
    }

    /// Undoes a client's change to the state. Removing the legacy key moves the state to the current one.
    pub fn restore(self, new: &mut Value, old: &Value) {
        let has_legacy_key = |object: &Value| meta::annotation(object, self.legacy_key).is_some();
        let (current, legacy) = if has_legacy_key(new) && has_legacy_key(old) {
            (meta::annotation(old, self.key), self.get(old))
        } else {
            (self.get(old), None)
        };

        for (key, value) in [(self.key, current), (self.legacy_key, legacy)] {
            match value {
                _ if value == meta::annotation(new, key) => {}
                Some(value) => meta::set_annotation(new, key, value),
                None => meta::remove_annotation(new, key),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    /// The values are those of the current and the legacy key, with `-` for none.
    fn object(values: &str) -> Value {
        let mut object = json!({"metadata": {"name": "a"}});
        for (key, value) in [SCALE_HISTORY.key, SCALE_HISTORY.legacy_key].into_iter().zip(values.split(' ')) {
            if value != "-" {
                meta::set_annotation(&mut object, key, value);
            }
        }
        object
    }

    #[test]
    fn a_client_can_neither_forge_nor_remove_state() {
        for (old, sent, expected) in [
            ("- -", "forged forged", "- -"),
            ("1 -", "forged -", "1 -"),
            ("1 -", "1 forged", "1 -"),
            ("1 -", "- -", "1 -"),
            ("- 1", "- 1", "- 1"),
            ("- 1", "forged forged", "- 1"),
            ("- 1", "- -", "1 -"),
            ("1 2", "1 -", "2 -"),
        ] {
            let mut new = object(sent);
            SCALE_HISTORY.restore(&mut new, &object(old));
            assert_eq!(new, object(expected), "{old} and {sent}");
        }
    }

    #[test]
    fn the_last_writer_counts_whichever_its_version() {
        let mut written = object("1 2");
        assert_eq!(SCALE_HISTORY.get(&written), Some("2"));

        SCALE_HISTORY.set(&mut written, "3");
        assert_eq!(written, object("3 -"));
    }
}
