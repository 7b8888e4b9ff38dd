//! CRD schemas, stored compressed and parsed lazily.
//!
//! A cloud provider's operator may define a thousand kinds, of which a cluster uses ten. Fields and constraints are
//! therefore parsed when the first object of a kind is handled, and the text is decompressed again for OpenAPI
//! requests.

use super::constraints::Constraints;
use crate::schema::missing_defaults::Defaulted;
use crate::schema::{NotStructural, TypeDef};
use flate2::Compression;
use flate2::read::{DeflateDecoder, DeflateEncoder};
use skiff_json::Value;
use std::io::Read;
use std::sync::OnceLock;

/// The OpenAPI v3 schema of an object.
pub struct Document {
    packed: Box<[u8]>,
    parsed: OnceLock<ParsedSchema>,
}

struct ParsedSchema {
    fields: TypeDef,
    constraints: Constraints,
    /// `None` if no field has a default.
    defaulted: Option<Defaulted>,
}

impl ParsedSchema {
    fn of(fields: TypeDef, schema: &Value) -> ParsedSchema {
        ParsedSchema { defaulted: Defaulted::of(&fields), constraints: Constraints::read(schema), fields }
    }
}

impl Document {
    /// Stores a schema without parsing it.
    pub fn packed(text: &[u8]) -> Document {
        let mut packed = Vec::new();
        // Reading from memory cannot fail.
        let _ = DeflateEncoder::new(text, Compression::fast()).read_to_end(&mut packed);
        Document { packed: packed.into(), parsed: OnceLock::new() }
    }

    /// Parses and stores a schema.
    ///
    /// # Errors
    /// See [`TypeDef::from_openapi`].
    pub fn new(schema: &Value) -> Result<Document, NotStructural> {
        let parts = ParsedSchema::of(TypeDef::from_openapi(schema)?, schema);
        Ok(Document { parsed: OnceLock::from(parts), ..Document::packed(schema.to_string().as_bytes()) })
    }

    /// The original schema, including descriptions and other documentation-only fields.
    pub fn schema(&self) -> Value {
        let mut text = Vec::new();
        let _ = DeflateDecoder::new(&*self.packed).read_to_end(&mut text);
        skiff_json::from_slice(&text).unwrap_or_default()
    }

    pub fn fields(&self) -> &TypeDef {
        &self.parts().fields
    }

    pub fn constraints(&self) -> &Constraints {
        &self.parts().constraints
    }

    /// Whether a JSON object is missing a field that has a default.
    pub fn lacks_defaults(&self, json: &[u8]) -> bool {
        self.parts().defaulted.as_ref().is_some_and(|defaulted| defaulted.lacks(json))
    }

    fn parts(&self) -> &ParsedSchema {
        self.parsed.get_or_init(|| {
            let schema = self.schema();
            // CRDs with unusable schemas are rejected on write. If one exists anyway, it accepts any fields.
            let fields = TypeDef::from_openapi(&schema).unwrap_or_else(|_| TypeDef::any());
            ParsedSchema::of(fields, &schema)
        })
    }
}
