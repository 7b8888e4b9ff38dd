//! Converts an object to the API versions that CEL admission policies match. Each conversion is cached, so a conversion
//! webhook is called once per version.

use crate::components::admission::subject::Subject;
use skiff_api::Kind;
use skiff_json::Value;
use std::sync::Arc;

pub struct VersionedObject<'w> {
    subject: &'w Subject<'w>,
    /// The object in the request's version.
    object: &'w Value,
    conversions: Vec<(Arc<Kind>, Value)>,
}

impl<'w> VersionedObject<'w> {
    pub fn new(subject: &'w Subject<'w>, object: &'w Value) -> VersionedObject<'w> {
        VersionedObject { subject, object, conversions: Vec::new() }
    }

    /// The object converted to another version of its resource.
    ///
    /// # Errors
    /// The conversion failed.
    pub async fn in_version(&mut self, kind: &Arc<Kind>) -> Result<Value, String> {
        if let Some((_, cached)) = self.conversions.iter().find(|(other, _)| other == kind) {
            return Ok(cached.clone());
        }
        let result = convert_version(self.subject, self.object, &self.subject.kind, kind).await?;
        if self.subject.kind != *kind {
            self.conversions.push((kind.clone(), result.clone()));
        }
        Ok(result)
    }
}

/// Converts an object between two versions of the same resource.
pub async fn convert_version(subject: &Subject<'_>, object: &Value, from: &Kind, to: &Kind) -> Result<Value, String> {
    if from == to {
        return Ok(object.clone());
    }
    let converted = subject.convert_to(to, object).await;
    converted.map_err(|status| format!("converting the object to the matched version: {}", status.message))
}
