//! The storage version of a CRD and the schemas of all its versions.
//!
//! After the storage version changes, existing objects remain in their old version until they are rewritten, even if
//! that version is no longer served.

use crate::crd::conversion::Conversion;
use crate::crd::definition::{Definition, Version, strip_leading_dot};
use crate::crd::document::Document;
use skiff_objects::api_version::api_version;
use std::sync::Arc;

/// State shared by all kinds of one CRD.
pub(super) struct Versions {
    /// The storage version, such as `example.com/v1`.
    pub stored_as: String,
    /// Schemas by API version, including versions that are not served.
    schemas: Vec<(String, Arc<Document>)>,
    /// The selectable fields of all versions.
    pub selectable: Vec<String>,
    /// The selectable fields of the storage version.
    selectable_as_stored: Vec<String>,
    /// The conversion webhook. `None` if versions differ only in name and schema.
    pub conversion: Option<Conversion>,
}

impl Versions {
    pub fn of(definition: &Definition) -> Versions {
        let spec = &definition.spec;
        let name = |version: &Version| api_version(&spec.group, &version.name);
        let schema = |version: &Version| {
            let text = version.schema.schema.as_ref()?.get().as_bytes();
            Some((name(version), Arc::new(Document::packed(text))))
        };

        let mut selectable = Vec::new();
        let mut selectable_as_stored = Vec::new();
        for version in &spec.versions {
            for field in version.selectable_fields.iter().map(|field| strip_leading_dot(&field.json_path)) {
                if version.storage {
                    selectable_as_stored.push(field.clone());
                }
                if !selectable.contains(&field) {
                    selectable.push(field);
                }
            }
        }

        Versions {
            stored_as: spec.versions.iter().find(|version| version.storage).map(name).unwrap_or_default(),
            schemas: spec.versions.iter().filter_map(schema).collect(),
            selectable,
            selectable_as_stored,
            conversion: Conversion::of(definition),
        }
    }

    /// Whether a field can be read from the stored object. With a conversion webhook, fields of other versions exist
    /// only after conversion.
    pub fn is_stored_field(&self, field: &str) -> bool {
        self.conversion.is_none() || self.selectable_as_stored.iter().any(|stored| stored == field)
    }

    /// The schema for an API version, or `None` if that version was removed.
    pub fn schema(&self, api_version: &str) -> Option<&Arc<Document>> {
        self.schemas.iter().find(|(name, _)| name == api_version).map(|(_, schema)| schema)
    }
}
