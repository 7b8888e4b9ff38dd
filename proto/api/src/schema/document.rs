//! A schema that comes with its kind, as a custom resource definition brings it: packed until somebody needs what it says.
//!
//! A cloud provider's operator defines a thousand kinds, of which a cluster uses ten. So a schema is kept as its compressed text; its fields and
//! constraints are read when the first object of the kind is, and the text again for who asks for OpenAPI documents.

use super::lacking::Defaulted;
use super::{Constraints, NotStructural, TypeDef};
use flate2::Compression;
use flate2::read::{DeflateDecoder, DeflateEncoder};
use serde_json::Value;
use std::io::Read;
use std::sync::OnceLock;

/// An OpenAPI v3 schema of a whole object.
pub struct Document {
    packed: Box<[u8]>,
    read: OnceLock<Parts>,
}

struct Parts {
    fields: TypeDef,
    constraints: Constraints,
    /// None where nothing has a default.
    defaulted: Option<Defaulted>,
}

impl Parts {
    fn of(fields: TypeDef, schema: &Value) -> Parts {
        Parts { defaulted: Defaulted::of(&fields), constraints: Constraints::read(schema), fields }
    }
}

impl Document {
    /// Keeps a schema without looking into it.
    pub fn packed(text: &[u8]) -> Document {
        let mut packed = Vec::new();
        // Reading from memory does not fail.
        let _ = DeflateEncoder::new(text, Compression::fast()).read_to_end(&mut packed);
        Document { packed: packed.into(), read: OnceLock::new() }
    }

    /// Keeps a schema that can be used.
    ///
    /// # Errors
    /// As [`TypeDef::from_openapi`].
    pub fn new(schema: &Value) -> Result<Document, NotStructural> {
        let parts = Parts::of(TypeDef::from_openapi(schema)?, schema);
        Ok(Document { read: OnceLock::from(parts), ..Document::packed(schema.to_string().as_bytes()) })
    }

    /// The schema as it was given, with its descriptions and all that is only told.
    pub fn schema(&self) -> Value {
        let mut text = Vec::new();
        let _ = DeflateDecoder::new(&*self.packed).read_to_end(&mut text);
        serde_json::from_slice(&text).unwrap_or_default()
    }

    pub fn fields(&self) -> &TypeDef {
        &self.parts().fields
    }

    pub fn constraints(&self) -> &Constraints {
        &self.parts().constraints
    }

    /// Whether an object, given as JSON, lacks a value for which there is a default.
    pub fn lacks_defaults(&self, json: &[u8]) -> bool {
        self.parts().defaulted.as_ref().is_some_and(|defaulted| defaulted.lacks(json))
    }

    fn parts(&self) -> &Parts {
        self.read.get_or_init(|| {
            let schema = self.schema();
            // A definition is refused where its schema cannot be used; one that is there all the same bounds nothing.
            let fields = TypeDef::from_openapi(&schema).unwrap_or_else(|_| TypeDef::of_anything());
            Parts::of(fields, &schema)
        })
    }
}
