//! The `Row` trait: converts an API object's JSON into the form that the in-memory cluster cache holds.

use crate::identity::Identity;
use crate::metadata::Metadata;
use crate::shared_parts::SharedParts;
use skiff_types::read::Decode;
use std::sync::Arc;

/// The cached form of an object in a table.
pub(crate) trait Row: Sized {
    /// The type that its JSON is decoded into.
    type Json: Decode;

    /// Extracts the metadata for the identity.
    fn metadata(json: &mut Self::Json) -> Metadata;

    /// Builds the row. `metadata` has the fields that the identity did not take.
    fn new(json: Self::Json, metadata: Metadata, context: RowContext<'_>) -> Self;
}

/// The inputs for building a row, apart from the decoded JSON.
pub(crate) struct RowContext<'a> {
    pub identity: Arc<Identity>,
    pub bytes: &'a [u8],
    pub shared: &'a SharedParts,
}
