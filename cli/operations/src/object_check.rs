//! Evaluates a cluster's objects by this binary's rules, for `skiff check-objects` and `skiff upgrade`.

use anyhow::Context as _;
use skiff_api::crd::definition::Definition;
use skiff_api::registry::{Kind, Registry};
use skiff_api::{custom, defaults, kinds, validate};
use skiff_json::Value;
use skiff_objects::size;
use skiff_types::meta;
use skiff_view::{Key, Resource, View};
use std::io::BufRead;
use std::sync::Arc;

pub const HEADER: &str = "skiff check-objects 1\n";

pub struct Evaluation {
    kinds: Arc<Registry>,
    view: View,
    pub findings: Vec<String>,
}

impl Evaluation {
    pub fn of(input: impl BufRead) -> anyhow::Result<Evaluation> {
        let mut evaluation =
            Evaluation { kinds: kinds::builtin().clone(), view: View::default(), findings: Vec::new() };
        for (line, number) in input.lines().zip(1..) {
            evaluation.add(line?.as_bytes()).with_context(|| format!("reading the object in line {number}"))?;
        }

        for (kind, key, cause) in skiff_reconcile::unserved(&evaluation.view) {
            evaluation.findings.push(format!("{kind} {key} would not be served: {cause}"));
        }
        Ok(evaluation)
    }

    /// COMPAT(0.2): adds the findings that only that release has, which cannot report them itself.
    pub fn add_rules_of_0_2(&mut self) {
        for (key, ingress) in self.view.served_ingresses() {
            for annotation in skiff_reconcile::harmless::annotations(&self.view, &key.namespace, ingress) {
                self.findings.push(format!("Ingress {key} would not be served: release 0.2 responds with 403 because of the annotation {annotation}; remove it"));
            }
        }
    }

    fn add(&mut self, json: &[u8]) -> anyhow::Result<()> {
        let object = size::parse_stored(json)?;
        let key = Key::new(meta::namespace(&object), meta::name(&object));
        let name = format!("{} {key}", meta::kind(&object));
        let Some(kind) = self.kinds.of_object(&object) else {
            self.findings.push(format!("{name} would not be served: {} has no such kind", meta::api_version(&object)));
            return Ok(());
        };

        if kind.is("apiextensions.k8s.io", "CustomResourceDefinition") {
            let added = custom::kinds(&Definition::read(json)?).into_iter().map(Arc::new).collect();
            self.kinds = Arc::new(self.kinds.replaced(&[], added));
        }
        if let Err(unreadable) =
            self.view.apply(&Resource::new(&kind.group, &kind.version, &kind.plural), &key, Some(json))
        {
            self.findings.push(format!("{name} would not be served: it cannot be decoded: {}", unreadable.error));
        }
        if let Some(cause) = rejection(&kind, object) {
            self.findings.push(format!("{name} would be rejected if it were created again: {cause}"));
        }
        Ok(())
    }
}

/// The validation errors that are shown for one object.
const ERRORS_MAX: usize = 3;

/// Validates as for a new object. An update would pass, because it may keep the errors of the stored object.
fn rejection(kind: &Kind, mut object: Value) -> Option<String> {
    if let Err(too_large) = size::check(&object, None) {
        return Some(too_large.to_string());
    }

    // These are valid, but can only be added later.
    if kind.is("", "Pod")
        && let Some(spec) = object["spec"].as_object_mut()
    {
        spec.shift_remove("ephemeralContainers");
    }
    defaults::apply_defaults(kind, &mut object);

    let errors: Vec<_> = validate::create(kind, &object).iter().take(ERRORS_MAX).map(ToString::to_string).collect();
    (!errors.is_empty()).then(|| errors.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn names_invalid_objects_and_unknown_kinds() {
        let findings = |version: &str, key: &str| {
            let metadata = json!({"namespace": "d", "name": "c"});
            let object = json!({"apiVersion": version, "kind": "ConfigMap", "metadata": metadata, "data": {key: ""}});
            Evaluation::of(object.to_string().as_bytes()).unwrap().findings.concat()
        };

        assert_eq!(findings("v1", "good"), "");
        assert!(findings("v1", "b a d").starts_with("ConfigMap d/c would be rejected"));
        assert_eq!(findings("v0", "good"), "ConfigMap d/c would not be served: v0 has no such kind");
        assert!(Evaluation::of(&b"{"[..]).is_err());
    }
}
