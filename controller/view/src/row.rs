//! How an object of a kind with a table is kept: as what its kind's row makes of its JSON.

use crate::identity::Identity;
use crate::metadata::Metadata;
use crate::shared_parts::SharedParts;
use skiff_types::read::Decode;
use std::sync::Arc;

/// What a table keeps of an object.
pub(crate) trait Row: Sized {
    /// What is read of its JSON.
    type Json: Decode;

    /// Its metadata, of which the identity is made.
    fn metadata(json: &mut Self::Json) -> Metadata;

    /// The row; `rest` is what the identity left of the metadata.
    fn new(json: Self::Json, rest: Metadata, around: Around<'_>) -> Self;
}

/// What a row is made with, beside what was read.
pub(crate) struct Around<'a> {
    pub identity: Arc<Identity>,
    pub bytes: &'a [u8],
    pub shared: &'a SharedParts,
}
