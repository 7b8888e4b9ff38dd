//! The parameters of a class: some name Secrets, by templates, and the others are the driver's.
//!
//! Source: Kubernetes CSI developer documentation, "StorageClass Secrets" and "VolumeSnapshotClass Secrets".

use k8s_openapi::api::core::v1::SecretReference;
use skiff_api::meta::names;
use skiff_csi::terms::Texts;
use skiff_view::Key;

const RESERVED: &str = "csi.storage.k8s.io/";

/// A class's parameters for one volume or snapshot.
pub struct Parameters {
    pub all: Texts,
    /// What is made, as templates call it (`pv`), and its name.
    pub made: (&'static str, String),
    /// The same of who asks (`pvc`).
    pub asker: (&'static str, Key),
    /// The asker's.
    pub annotations: Texts,
}

impl Parameters {
    pub fn reserved(&self, name: &str) -> Option<&str> {
        self.all.get(&format!("{RESERVED}{name}")).map(String::as_str)
    }

    pub fn of_driver(&self) -> Texts {
        self.all.clone().into_iter().filter(|(key, _)| !key.starts_with(RESERVED)).collect()
    }

    /// The Secret for a purpose (`node-stage`). What the asker is free to choose never picks the namespace.
    pub fn secret(&self, purpose: &str) -> Result<Option<Key>, String> {
        let ((made, made_name), (asker, key)) = (&self.made, &self.asker);
        let part = |part: &str| {
            let text = self.reserved(&format!("{purpose}-secret-{part}"))?;
            let text = text.replace(&format!("${{{made}.name}}"), made_name);
            Some(text.replace(&format!("${{{asker}.namespace}}"), &key.namespace))
        };
        let (namespace, name) = match (part("namespace"), part("name")) {
            (None, None) => return Ok(None),
            (namespace, name) => (namespace.unwrap_or_default(), name.unwrap_or_default()),
        };
        let mut name = name.replace(&format!("${{{asker}.name}}"), &key.name);
        for (annotation, value) in self.annotations.iter().filter(|(_, value)| !value.contains('$')) {
            name = name.replace(&format!("${{{asker}.annotations['{annotation}']}}"), value);
        }
        match [&namespace, &name].iter().all(|text| names::dns1123_subdomain(text).is_empty()) {
            true => Ok(Some(Key::new(namespace, name))),
            false => Err(format!(
                "{RESERVED}{purpose}-secret-namespace and -name of the class give {namespace:?} and {name:?}, which names no Secret"
            )),
        }
    }
}

pub fn referred(reference: &Option<SecretReference>) -> Option<Key> {
    let reference = reference.as_ref()?;
    Some(Key::new(reference.namespace.as_ref()?, reference.name.as_ref()?))
}

/// A Secret as two annotations, `PREFIX-name` and `PREFIX-namespace`: the class may be gone when it is needed.
pub fn note(prefix: &str, secret: Option<&Key>) -> Texts {
    let parts = secret.into_iter().flat_map(|key| [("name", &key.name), ("namespace", &key.namespace)]);
    parts.map(|(part, value)| (format!("{prefix}-{part}"), value.clone())).collect()
}

pub fn noted(prefix: &str, annotations: &Texts) -> Option<Key> {
    let part = |part: &str| annotations.get(&format!("{prefix}-{part}")).filter(|text| !text.is_empty());
    Some(Key::new(part("namespace")?, part("name")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_picks_a_name_and_never_a_namespace() {
        let check = |namespace: &str, name: &str, expect: Option<&str>| {
            let parameters = Parameters {
                all: note("csi.storage.k8s.io/node-stage-secret", Some(&Key::new(namespace, name))),
                made: ("pv", "v".into()),
                asker: ("pvc", Key::new("n", "c")),
                annotations: Texts::from([("a".into(), "b".into()), ("up".into(), "../x".into())]),
            };
            let found = parameters.secret("node-stage").ok().flatten().map(|key| key.to_string());
            assert_eq!(found.as_deref(), expect, "{namespace} {name}");
            assert!(parameters.of_driver().is_empty());
        };
        check("${pvc.namespace}", "${pv.name}-${pvc.name}-${pvc.annotations['a']}", Some("n/v-c-b"));
        check("${pvc.name}", "s", None);
        check("${pvc.annotations['a']}", "s", None);
        check("n", "${pvc.annotations['up']}", None);
        check("", "s", None);
    }
}
