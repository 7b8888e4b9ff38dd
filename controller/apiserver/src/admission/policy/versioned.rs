//! Converts an object to the API versions that CEL admission policies match. Each conversion is cached, so a conversion
//! webhook is called once per version.

use crate::admission::AdmissionChain;
use crate::custom::convert;
use skiff_api::Kind;
use skiff_json::Value;
use std::sync::Arc;

pub struct VersionedObject<'w> {
    chain: &'w AdmissionChain,
    /// The object and the kind through which it is written.
    written: (&'w Value, &'w Kind),
    others: Vec<(Arc<Kind>, Value)>,
}

impl<'w> VersionedObject<'w> {
    pub fn new(chain: &'w AdmissionChain, object: &'w Value, kind: &'w Kind) -> VersionedObject<'w> {
        VersionedObject { chain, written: (object, kind), others: Vec::new() }
    }

    /// The object converted to another version of its resource.
    ///
    /// # Errors
    /// The conversion failed.
    pub async fn in_version(&mut self, kind: &Arc<Kind>) -> Result<Value, String> {
        if let Some((_, known)) = self.others.iter().find(|(other, _)| other == kind) {
            return Ok(known.clone());
        }
        let (object, own) = self.written;
        let result = convert_version(self.chain, object, own, kind).await?;
        if own != &**kind {
            self.others.push((kind.clone(), result.clone()));
        }
        Ok(result)
    }
}

/// Converts an object between two versions of the same resource.
pub async fn convert_version(chain: &AdmissionChain, object: &Value, from: &Kind, to: &Kind) -> Result<Value, String> {
    if from == to {
        return Ok(object.clone());
    }
    let converted = convert::value(&chain.converter, to, object).await;
    converted.map_err(|status| format!("failed to convert object version: {}", status.message))
}
