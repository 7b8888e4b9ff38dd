//! The [`Kind`] type: names, verbs, schema and rules of one API kind.

use super::rules::{KindFacts, Rules};
use crate::crd::document::Document;
use crate::schema::{self, TypeDef};
use base64::Engine;
use sha2::{Digest, Sha256};
use skiff_objects::api_version::{api_version, split_api_version};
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
    /// The resource name in URLs, such as `pods`. Empty for a kind used only by subresources.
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
    /// The storage group and plural, if they differ from this kind's: `events.k8s.io` events are stored with core
    /// events.
    pub stored_as: Option<(String, String)>,
    pub schema: Schema,
    /// Kind-specific behaviour.
    pub rules: Arc<dyn Rules>,
}

/// The source of a kind's schema.
#[derive(Clone, Default)]
pub enum Schema {
    /// No schema: any object is accepted.
    #[default]
    Any,
    /// The built-in type table, which is also used for OpenAPI. Further validation is in the kind's rules.
    BuiltIn(Arc<TypeDef>),
    /// A CRD schema, which includes its constraints and is published unchanged.
    Document(Arc<Document>),
}

/// A subresource, such as `status` or `scale`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Subresource {
    pub name: String,
    /// Group of the subresource's kind. Empty if it is the parent's.
    pub group: String,
    /// Version of the subresource's kind. Empty if it is the parent's.
    pub version: String,
    pub kind: String,
    pub verbs: Vec<String>,
}

impl Kind {
    /// `v1`, `apps/v1`.
    pub fn api_version(&self) -> String {
        api_version(&self.group, &self.version)
    }

    /// Whether `api_version` (`v1`, `apps/v1`) is this kind's.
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
        self.subresources.iter().find(|subresource| subresource.name == name)
    }

    pub fn has_verb(&self, verb: &str) -> bool {
        self.verbs.iter().any(|supported| supported == verb)
    }

    /// Whether the kind has a `status` subresource, in which case ordinary writes do not change the status.
    pub fn has_status(&self) -> bool {
        self.subresource("status").is_some()
    }

    /// Whether this is `group`/`kind`, in any version.
    pub fn is(&self, group: &str, kind: &str) -> bool {
        self.group == group && self.kind == kind
    }

    /// Whether objects are persisted. Reviews, bindings and similar kinds are not.
    pub fn is_stored(&self) -> bool {
        !self.storage_version_hash.is_empty()
    }

    /// The kind's schema, or `None` if it accepts any object.
    pub fn schema(&self) -> Option<&TypeDef> {
        match &self.schema {
            Schema::Any => None,
            Schema::BuiltIn(def) => Some(def),
            Schema::Document(document) => Some(document.fields()),
        }
    }

    /// The CRD schema, or `None` for built-in kinds.
    pub fn document(&self) -> Option<&Arc<Document>> {
        match &self.schema {
            Schema::Document(document) => Some(document),
            _ => None,
        }
    }

    /// The properties of the kind that its rules need.
    pub(crate) fn facts(&self) -> KindFacts<'_> {
        let document = self.document().map(Arc::as_ref);
        KindFacts { is_namespaced: self.namespaced, is_stored: self.is_stored(), document }
    }

    /// Whether this is a built-in Kubernetes kind. Its lists may be untyped, and its types define strategic merge patch
    /// behaviour.
    pub fn is_builtin(&self) -> bool {
        schema::is_builtin_group(&self.group)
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

/// The storage version hash shown in discovery. It is stable for a group, version and kind.
pub fn storage_version_hash(group: &str, version: &str, kind: &str) -> String {
    let digest = Sha256::digest(format!("{group}/{version}/{kind}"));
    base64::engine::general_purpose::STANDARD.encode(&digest[..8])
}
