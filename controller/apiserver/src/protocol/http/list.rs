//! A list of stored objects, as the encoders take it.

use crate::storage::encode::Stored;
use crate::storage::errors::store_status;
use crate::storage::forms;
use crate::storage::raw::RawItems;
use skiff_api::Kind;
use skiff_api::status::Status;
use skiff_store::Revision;
use std::sync::Arc;

/// A full or paginated list of objects in their stored form. `List<RawItems>` may still hold encrypted objects.
pub struct List<Items = Vec<Stored>> {
    pub kind: Arc<Kind>,
    pub items: Items,
    pub revision: Revision,
    pub continue_token: String,
    pub remaining: Option<usize>,
}

impl List<RawItems> {
    /// Decrypts the encrypted objects, which allocates memory for each.
    ///
    /// # Errors
    /// This server cannot decrypt one of them.
    pub fn decrypt(self) -> Result<List, Status> {
        let List { kind, items, revision, continue_token, remaining } = self;
        Ok(List { kind, items: items.decrypt().map_err(store_status)?, revision, continue_token, remaining })
    }
}

impl From<List> for List<RawItems> {
    fn from(list: List) -> List<RawItems> {
        let List { kind, items, revision, continue_token, remaining } = list;
        List { kind, items: items.into(), revision, continue_token, remaining }
    }
}

impl List {
    /// The object at `index`, converted to the list's kind. It is converted on each call, so that a list never holds
    /// all objects in two forms.
    pub fn converted_at(&self, index: usize) -> Option<Stored> {
        self.items.get(index).map(|item| forms::as_kind(item.clone(), &self.kind))
    }

    /// Iterates over all objects, converted to the list's kind.
    pub fn converted(&self) -> impl Iterator<Item = Stored> {
        (0..self.items.len()).filter_map(|index| self.converted_at(index))
    }
}
