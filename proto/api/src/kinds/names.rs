//! How a kind is written down: its names, scope, verbs and subresources, as a sentence of small steps.
//!
//! [`Kind::new`] is a namespaced, stored kind with all verbs, whose plural follows by rule; each step says in what the kind differs.

use super::{Kind, NoRules, Rules, Schema, Subresource, storage_version_hash};
use crate::schema::{self, Document, NotStructural};
use serde_json::Value;
use std::sync::Arc;

/// Verbs of a kind with everything.
const ALL: &str = "create,delete,deletecollection,get,list,patch,update,watch";
/// Reading and writing below an object.
pub(crate) const RW: &str = "get,patch,update";
/// What can be sent on to a pod, a service or a node.
pub(crate) const PROXY: &str = "create,delete,get,patch,update";

fn list(text: &str) -> Vec<String> {
    text.split(',').filter(|t| !t.is_empty()).map(str::to_string).collect()
}

fn plural_of(singular: &str) -> String {
    if let Some(stem) = singular.strip_suffix("y") {
        return format!("{stem}ies");
    }
    if singular.ends_with("ss") {
        format!("{singular}es")
    } else if singular.ends_with('s') {
        singular.into()
    } else {
        format!("{singular}s")
    }
}

impl Kind {
    /// A namespaced, stored kind with all verbs, without a schema and without special rules.
    pub fn new(group: &str, version: &str, kind: &str) -> Kind {
        let singular = kind.to_lowercase();
        Kind {
            group: group.into(),
            version: version.into(),
            kind: kind.into(),
            list_kind: format!("{kind}List"),
            plural: plural_of(&singular),
            singular,
            short_names: Vec::new(),
            categories: Vec::new(),
            namespaced: true,
            verbs: list(ALL),
            subresources: Vec::new(),
            storage_version_hash: storage_version_hash(group, version, kind),
            stored_as: None,
            schema: Schema::Any,
            rules: Arc::new(NoRules),
        }
    }

    /// A kind of Kubernetes' own, with the schema that this crate has of it.
    pub(crate) fn of_kubernetes(group: &str, version: &str, kind: &str, rules: impl Rules) -> Kind {
        let schema = schema::Schema::builtin(group, version, kind).map_or(Schema::Any, Schema::BuiltIn);
        Kind { schema, ..Kind::new(group, version, kind).with_rules(rules) }
    }

    /// What objects may say, as an OpenAPI v3 schema of the whole object. It is published as it is given.
    ///
    /// # Errors
    /// As [`schema::TypeDef::from_openapi`].
    pub fn with_openapi(self, schema: &Value) -> Result<Self, NotStructural> {
        Ok(Kind { schema: Schema::Document(Arc::new(Document::new(schema)?)), ..self })
    }

    /// What is special to the kind.
    #[must_use]
    pub fn with_rules(self, rules: impl Rules) -> Self {
        Kind { rules: Arc::new(rules), ..self }
    }

    /// Objects belong to no namespace.
    #[must_use]
    pub fn cluster(self) -> Self {
        Kind { namespaced: false, ..self }
    }

    /// The name in paths, where it does not follow by rule.
    #[must_use]
    pub fn plural(self, name: &str) -> Self {
        Kind { plural: name.into(), ..self }
    }

    /// Short names, with commas between.
    #[must_use]
    pub fn short(self, names: &str) -> Self {
        Kind { short_names: list(names), ..self }
    }

    /// Categories (`all`), with commas between.
    #[must_use]
    pub fn categories(self, names: &str) -> Self {
        Kind { categories: list(names), ..self }
    }

    /// Served by these verbs only, with commas between, in order.
    #[must_use]
    pub fn verbs(self, verbs: &str) -> Self {
        Kind { verbs: list(verbs), ..self }
    }

    /// Answered by these verbs, and never stored.
    #[must_use]
    pub fn answered(self, verbs: &str) -> Self {
        Kind { storage_version_hash: String::new(), ..self.verbs(verbs) }
    }

    /// Spoken by subresources only: there is no path of its own.
    #[must_use]
    pub fn spoken(self) -> Self {
        Kind { plural: String::new(), ..self.answered("") }
    }

    /// Another form of objects that are stored as `group`/`version` `kind`, under `plural`.
    #[must_use]
    pub fn stored_as(self, group: &str, version: &str, kind: &str, plural: &str) -> Self {
        let hash = storage_version_hash(group, version, kind);
        Kind { stored_as: Some((group.into(), plural.into())), storage_version_hash: hash, ..self }
    }

    /// A subresource that speaks the kind itself.
    #[must_use]
    pub fn sub(self, name: &str, verbs: &str) -> Self {
        let (group, version, kind) = (self.group.clone(), self.version.clone(), self.kind.clone());
        self.sub_of(name, &group, &version, &kind, verbs)
    }

    /// A subresource that speaks another kind.
    #[must_use]
    pub fn sub_of(mut self, name: &str, group: &str, version: &str, kind: &str, verbs: &str) -> Self {
        let (group, version) = if group == self.group && version == self.version { ("", "") } else { (group, version) };
        self.subresources.push(Subresource {
            name: name.into(),
            group: group.into(),
            version: version.into(),
            kind: kind.into(),
            verbs: list(verbs),
        });
        self.subresources.sort_by(|a, b| a.name.cmp(&b.name));
        self
    }

    /// `status` is a path of its own.
    #[must_use]
    pub fn status(self) -> Self {
        self.sub("status", RW)
    }

    /// The number of replicas is a path of its own (see [`Rules::scale`]).
    #[must_use]
    pub fn scale(self) -> Self {
        self.sub_of("scale", "autoscaling", "v1", "Scale", RW)
    }
}
