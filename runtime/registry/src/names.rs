//! The `NameStore` trait: maps the image registry's repository names and tags to manifests, implemented by the
//! embedding server.

use skiff_runtime::image::{Digest, ImageName};

/// A name with a tag, or with a digest if it is untagged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NameEntry {
    pub name: ImageName,
    pub manifest: Digest,
}

/// The name store of a registry. Errors are returned to the client as retryable.
pub trait NameStore: Send + Sync + 'static {
    /// Lists the names of one repository by its full name (`skiff.local/shop/web`) in order, or all names if it is
    /// empty.
    fn list(&self, family: &str) -> impl Future<Output = Result<Vec<NameEntry>, String>> + Send;

    /// Maps a name to a manifest that is stored completely.
    fn put(&self, entry: NameEntry) -> impl Future<Output = Result<(), String>> + Send;

    /// Removes a name if it exists.
    fn remove(&self, name: &ImageName) -> impl Future<Output = Result<(), String>> + Send;
}
