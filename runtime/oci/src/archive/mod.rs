//! Image archives: reads `docker save` and OCI archives, and writes OCI archives.

mod entries;
mod read;
mod write;

#[cfg(test)]
mod tests;

pub use read::{ImageArchive, NamedManifest};
pub use write::{manifest_text, write};
