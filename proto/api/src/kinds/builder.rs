//! Builder methods for declaring a kind's names, scope, verbs and subresources.
//!
//! [`Kind::new`] creates a namespaced, stored kind with all verbs and a derived plural. Each method overrides one of
//! those defaults.

use crate::crd::document::Document;
use crate::registry::{Kind, NoRules, Rules, Schema, Subresource, storage_version_hash};
use crate::schema::{self, NotStructural};
use skiff_json::Value;
use std::sync::Arc;

/// All standard verbs.
const ALL_VERBS: &str = "create,delete,deletecollection,get,list,patch,update,watch";
/// Verbs of a read-write subresource.
pub(crate) const RW: &str = "get,patch,update";
/// Verbs of the pod, service and node proxy subresources.
pub(crate) const PROXY: &str = "create,delete,get,patch,update";

fn list(text: &str) -> Vec<String> {
    text.split(',').filter(|part| !part.is_empty()).map(str::to_string).collect()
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
            verbs: list(ALL_VERBS),
            subresources: Vec::new(),
            storage_version_hash: storage_version_hash(group, version, kind),
            stored_as: None,
            schema: Schema::Any,
            rules: Arc::new(NoRules),
        }
    }

    /// A built-in Kubernetes kind, with its schema from this crate.
    pub(crate) fn builtin(group: &str, version: &str, kind: &str, rules: impl Rules) -> Kind {
        let schema = schema::Schema::builtin(group, version, kind).map_or(Schema::Any, Schema::BuiltIn);
        Kind { schema, ..Kind::new(group, version, kind).with_rules(rules) }
    }

    /// Sets the OpenAPI v3 schema of the object. It is published unchanged.
    ///
    /// # Errors
    /// See [`schema::TypeDef::from_openapi`].
    pub fn with_openapi(self, schema: &Value) -> Result<Self, NotStructural> {
        Ok(Kind { schema: Schema::Document(Arc::new(Document::new(schema)?)), ..self })
    }

    /// Sets the kind-specific rules.
    #[must_use]
    pub fn with_rules(self, rules: impl Rules) -> Self {
        Kind { rules: Arc::new(rules), ..self }
    }

    /// Marks the kind as cluster-scoped.
    #[must_use]
    pub fn cluster(self) -> Self {
        Kind { namespaced: false, ..self }
    }

    /// Overrides the derived plural.
    #[must_use]
    pub fn plural(self, name: &str) -> Self {
        Kind { plural: name.into(), ..self }
    }

    /// Sets the comma-separated short names.
    #[must_use]
    pub fn short(self, names: &str) -> Self {
        Kind { short_names: list(names), ..self }
    }

    /// Sets the comma-separated categories (`all`).
    #[must_use]
    pub fn categories(self, names: &str) -> Self {
        Kind { categories: list(names), ..self }
    }

    /// Restricts the kind to these comma-separated verbs, in order.
    #[must_use]
    pub fn verbs(self, verbs: &str) -> Self {
        Kind { verbs: list(verbs), ..self }
    }

    /// Serves these verbs without storing objects.
    #[must_use]
    pub fn unstored(self, verbs: &str) -> Self {
        Kind { storage_version_hash: String::new(), ..self.verbs(verbs) }
    }

    /// Marks the kind as used only by subresources, with no resource path.
    #[must_use]
    pub fn subresource_only(self) -> Self {
        Kind { plural: String::new(), ..self.unstored("") }
    }

    /// Marks the kind as another representation of objects stored as `group`/`version` `kind`, under `plural`.
    #[must_use]
    pub fn stored_as(self, group: &str, version: &str, kind: &str, plural: &str) -> Self {
        let hash = storage_version_hash(group, version, kind);
        Kind { stored_as: Some((group.into(), plural.into())), storage_version_hash: hash, ..self }
    }

    /// Adds a subresource of the same kind.
    #[must_use]
    pub fn sub(self, name: &str, verbs: &str) -> Self {
        let group = self.group.clone();
        let version = self.version.clone();
        let kind = self.kind.clone();
        self.sub_of(name, &group, &version, &kind, verbs)
    }

    /// Adds a subresource of another kind.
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

    /// Adds the `status` subresource.
    #[must_use]
    pub fn status(self) -> Self {
        self.sub("status", RW)
    }

    /// Adds the `scale` subresource (see [`Rules::scale`]).
    #[must_use]
    pub fn scale(self) -> Self {
        self.sub_of("scale", "autoscaling", "v1", "Scale", RW)
    }
}
