//! An object in the versions in which policies want to see it. Each is made once, however many ask for it: where a webhook converts, it is asked once.

use crate::admission::AdmissionChain;
use crate::custom::convert;
use serde_json::Value;
use skiff_api::Kind;
use std::sync::Arc;

pub struct Shown<'w> {
    chain: &'w AdmissionChain,
    /// The object, and the kind by which it is written.
    written: (&'w Value, &'w Kind),
    others: Vec<(Arc<Kind>, Value)>,
}

impl<'w> Shown<'w> {
    pub fn new(chain: &'w AdmissionChain, object: &'w Value, kind: &'w Kind) -> Shown<'w> {
        Shown { chain, written: (object, kind), others: Vec::new() }
    }

    /// The object in the form of a kind of the same objects.
    ///
    /// # Errors
    /// Why nobody can tell how it looks there.
    pub async fn form(&mut self, kind: &Arc<Kind>) -> Result<Value, String> {
        if let Some((_, known)) = self.others.iter().find(|(other, _)| other == kind) {
            return Ok(known.clone());
        }
        let (object, own) = self.written;
        let shown = between(self.chain, object, own, kind).await?;
        if own != &**kind {
            self.others.push((kind.clone(), shown.clone()));
        }
        Ok(shown)
    }
}

/// An object of one kind in the form of another of the same objects.
pub async fn between(chain: &AdmissionChain, object: &Value, from: &Kind, to: &Kind) -> Result<Value, String> {
    if from == to {
        return Ok(object.clone());
    }
    let converted = convert::value(&chain.converter, to, object).await;
    converted.map_err(|status| format!("failed to convert object version: {}", status.message))
}
