//! What a kind is: its names, the verbs of its paths, its schema and its rules in one value.

use super::rules::{Facts, Rules};
use super::version::{api_version, split_api_version};
use crate::schema::{self, Document, TypeDef};
use std::fmt;
use std::sync::Arc;

/// One served kind of one version of one group.
///
/// Two kinds are equal when group, version and name are; [`fmt::Debug`] shows those.
#[derive(Clone)]
pub struct Kind {
    /// Empty for the core group.
    pub group: String,
    pub version: String,
    pub kind: String,
    pub list_kind: String,
    /// The resource name in paths, for example `pods`. Empty for a kind that only subresources speak.
    pub plural: String,
    pub singular: String,
    pub short_names: Vec<String>,
    pub categories: Vec<String>,
    pub namespaced: bool,
    /// In the order discovery shows them (sorted).
    pub verbs: Vec<String>,
    /// Sorted by name.
    pub subresources: Vec<Subresource>,
    /// Empty for kinds that are not stored.
    pub storage_version_hash: String,
    /// Group and plural under which objects are stored, where they differ from this kind's own: `events.k8s.io`
    /// events live with the core ones.
    pub stored_as: Option<(String, String)>,
    /// Where its fields are written down.
    pub schema: Schema,
    /// What is special to it.
    pub rules: Arc<dyn Rules>,
}

/// Where the fields of a kind are written down.
#[derive(Clone, Default)]
pub enum Schema {
    /// Nowhere: objects are taken as they come.
    #[default]
    Any,
    /// In the table of Kubernetes' own types, by which they are published, too. What else is demanded of objects stands in the kind's rules.
    BuiltIn(Arc<TypeDef>),
    /// In a schema that came with the kind. It is published as it is, and holds its constraints.
    Document(Arc<Document>),
}

/// A path below an object, for example `status` or `scale`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Subresource {
    pub name: String,
    /// Group of the kind that this path speaks; empty when it is the parent's.
    pub group: String,
    /// Version of the kind that this path speaks; empty when it is the parent's.
    pub version: String,
    pub kind: String,
    pub verbs: Vec<String>,
}

impl Kind {
    /// `v1`, `apps/v1`.
    pub fn api_version(&self) -> String {
        api_version(&self.group, &self.version)
    }

    /// Whether `v1` or `apps/v1` is this kind's.
    pub fn is_version(&self, api_version: &str) -> bool {
        split_api_version(api_version) == (self.group.as_str(), self.version.as_str())
    }

    /// The name of the resource in error messages: `pods`, `deployments.apps`.
    pub fn qualified_resource(&self) -> String {
        if self.group.is_empty() { self.plural.clone() } else { format!("{}.{}", self.plural, self.group) }
    }

    /// Group and plural under which objects of this kind are stored.
    pub fn store_resource(&self) -> (&str, &str) {
        match &self.stored_as {
            Some((group, plural)) => (group, plural),
            None => (&self.group, &self.plural),
        }
    }

    pub fn subresource(&self, name: &str) -> Option<&Subresource> {
        self.subresources.iter().find(|s| s.name == name)
    }

    pub fn has_verb(&self, verb: &str) -> bool {
        self.verbs.iter().any(|v| v == verb)
    }

    /// Whether `status` is a path of its own, so that ordinary writes leave the status alone.
    pub fn has_status(&self) -> bool {
        self.subresource("status").is_some()
    }

    /// Whether this is the kind `group`/`kind`, in whichever version.
    pub fn is(&self, group: &str, kind: &str) -> bool {
        self.group == group && self.kind == kind
    }

    /// Whether objects are kept (reviews, bindings and the like are answered and forgotten).
    pub fn is_stored(&self) -> bool {
        !self.storage_version_hash.is_empty()
    }

    /// Its fields; None where objects are taken as they come.
    pub fn schema(&self) -> Option<&TypeDef> {
        match &self.schema {
            Schema::Any => None,
            Schema::BuiltIn(def) => Some(def),
            Schema::Document(document) => Some(document.fields()),
        }
    }

    /// The schema that it came with; None for Kubernetes' own kinds.
    pub fn document(&self) -> Option<&Arc<Document>> {
        match &self.schema {
            Schema::Document(document) => Some(document),
            _ => None,
        }
    }

    /// What its rules need to know of it.
    pub(crate) fn facts(&self) -> Facts<'_> {
        let document = self.document().map(Arc::as_ref);
        Facts { is_namespaced: self.namespaced, is_stored: self.is_stored(), document }
    }

    /// Whether it is a kind of Kubernetes' own: its lists may be left untyped, and its types say how a strategic merge patch merges.
    pub fn is_of_kubernetes(&self) -> bool {
        schema::is_of_kubernetes(&self.group)
    }

    /// The name of its type in OpenAPI documents: `io.k8s.api.core.v1.Pod`, `com.example.boats.v1.Boat`.
    pub fn openapi_name(&self) -> String {
        schema::openapi_name(&self.group, &self.version, &self.kind)
    }
}

impl PartialEq for Kind {
    fn eq(&self, other: &Kind) -> bool {
        (&self.group, &self.version, &self.kind) == (&other.group, &other.version, &other.kind)
    }
}

impl Eq for Kind {}

impl fmt::Debug for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Kind({}, {})", self.api_version(), self.kind)
    }
}
