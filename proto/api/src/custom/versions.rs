//! The versions of a kind that a user defines, as its objects lie in the store: written in one of them, and read as each.
//!
//! What was written before another version became that one stays as it was until it is written again. Its version need not be served any more.

use super::conversion::Conversion;
use super::definition::{Definition, Version, bare};
use crate::kinds::api_version;
use crate::schema::Document;
use std::sync::Arc;

/// What the kinds of a definition have in common.
pub(super) struct Versions {
    /// `example.com/v1`: in which objects are written.
    pub stored_as: String,
    /// By the same names, served or not.
    schemas: Vec<(String, Arc<Document>)>,
    /// The fields by which objects are found in any of them.
    pub selectable: Vec<String>,
    /// The same of the version in which they are written.
    selectable_as_stored: Vec<String>,
    /// Who knows how an object looks in another version; None where they differ by their names only, and by what their schemas have.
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
        let (mut selectable, mut selectable_as_stored) = (Vec::new(), Vec::new());
        for version in &spec.versions {
            for field in version.selectable_fields.iter().map(|field| bare(&field.json_path)) {
                selectable_as_stored.extend(version.storage.then(|| field.clone()));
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

    /// Whether a stored object shows the value of a field. Where a webhook converts, one that the stored version does not have shows in the other only.
    pub fn shows(&self, field: &str) -> bool {
        self.conversion.is_none() || self.selectable_as_stored.iter().any(|own| own == field)
    }

    /// The schema of `example.com/v1`; None for a version that is not there any more.
    pub fn schema(&self, api_version: &str) -> Option<&Arc<Document>> {
        self.schemas.iter().find(|(name, _)| name == api_version).map(|(_, schema)| schema)
    }
}
