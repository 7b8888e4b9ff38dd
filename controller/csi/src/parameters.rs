//! StorageClass and VolumeSnapshotClass parameters. Reserved ones name Secrets through templates; the rest go to the
//! driver.
//!
//! Source: Kubernetes CSI developer documentation, "StorageClass Secrets" and "VolumeSnapshotClass Secrets".

use k8s_openapi::api::core::v1::SecretReference;
use skiff_csi::convert::StringMap;
use skiff_types::meta::names;
use skiff_view::Key;

const RESERVED: &str = "csi.storage.k8s.io/";

/// A class's parameters for one volume or snapshot.
pub struct Parameters {
    pub all: StringMap,
    /// The template variable (`pv`) and name of the object being created.
    pub created: (&'static str, String),
    /// The template variable (`pvc`) and key of the requesting object.
    pub requester: (&'static str, Key),
    /// The requesting object's annotations.
    pub annotations: StringMap,
}

impl Parameters {
    pub fn reserved(&self, name: &str) -> Option<&str> {
        self.all.get(&format!("{RESERVED}{name}")).map(String::as_str)
    }

    pub fn of_driver(&self) -> StringMap {
        self.all.clone().into_iter().filter(|(key, _)| !key.starts_with(RESERVED)).collect()
    }

    /// The Secret for a purpose, such as `node-stage`. Values that the requester controls never select the namespace.
    pub fn secret(&self, purpose: &str) -> Result<Option<Key>, String> {
        let (created, created_name) = &self.created;
        let (requester, key) = &self.requester;
        let part = |part: &str| {
            let text = self.reserved(&format!("{purpose}-secret-{part}"))?;
            let text = text.replace(&format!("${{{created}.name}}"), created_name);
            Some(text.replace(&format!("${{{requester}.namespace}}"), &key.namespace))
        };

        let (namespace, name) = match (part("namespace"), part("name")) {
            (None, None) => return Ok(None),
            (namespace, name) => (namespace.unwrap_or_default(), name.unwrap_or_default()),
        };
        let mut name = name.replace(&format!("${{{requester}.name}}"), &key.name);
        for (annotation, value) in self.annotations.iter().filter(|(_, value)| !value.contains('$')) {
            name = name.replace(&format!("${{{requester}.annotations['{annotation}']}}"), value);
        }

        if [&namespace, &name].iter().all(|text| names::dns1123_subdomain(text).is_empty()) {
            Ok(Some(Key::new(namespace, name)))
        } else {
            Err(format!(
                "the class's {RESERVED}{purpose}-secret-namespace and -name expand to {namespace:?} and {name:?}, which is not a valid Secret reference"
            ))
        }
    }
}

pub fn secret_key(reference: &Option<SecretReference>) -> Option<Key> {
    let reference = reference.as_ref()?;
    Some(Key::new(reference.namespace.as_ref()?, reference.name.as_ref()?))
}

/// Encodes a Secret reference as the annotations `PREFIX-name` and `PREFIX-namespace`, because the class may be gone
/// when it is needed.
pub fn secret_annotations(prefix: &str, secret: Option<&Key>) -> StringMap {
    let parts = secret.into_iter().flat_map(|key| [("name", &key.name), ("namespace", &key.namespace)]);
    parts.map(|(part, value)| (format!("{prefix}-{part}"), value.clone())).collect()
}

pub fn secret_from_annotations(prefix: &str, annotations: &StringMap) -> Option<Key> {
    let part = |part: &str| annotations.get(&format!("{prefix}-{part}")).filter(|text| !text.is_empty());
    Some(Key::new(part("namespace")?, part("name")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pvc_cannot_select_secret_namespace() {
        for (namespace, name, expected) in [
            ("${pvc.namespace}", "${pv.name}-${pvc.name}-${pvc.annotations['a']}", Some("n/v-c-b")),
            ("${pvc.name}", "s", None),
            ("${pvc.annotations['a']}", "s", None),
            ("n", "${pvc.annotations['up']}", None),
            ("", "s", None),
        ] {
            let parameters = Parameters {
                all: secret_annotations("csi.storage.k8s.io/node-stage-secret", Some(&Key::new(namespace, name))),
                created: ("pv", "v".into()),
                requester: ("pvc", Key::new("n", "c")),
                annotations: StringMap::from([("a".into(), "b".into()), ("up".into(), "../x".into())]),
            };
            let found = parameters.secret("node-stage").ok().flatten().map(|key| key.to_string());

            assert_eq!(found.as_deref(), expected, "{namespace} {name}");
            assert!(parameters.of_driver().is_empty());
        }
    }
}
