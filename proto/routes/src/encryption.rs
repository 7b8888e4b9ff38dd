//! The routes of `skiff secrets-encrypt`. Each returns the status after its change.

use crate::{Method, Right, Route};
use serde::{Deserialize, Serialize};
use skiff_identity::encryption::KeyId;
use std::collections::BTreeMap;

pub static STATUS: Route<(), EncryptionStatus> = Route::get("/skiff/sealing").needs(Right::NonResourceUrl);
pub static ROTATE: Route<(), EncryptionStatus> = change("/skiff/sealing/rotate");
/// Deletes a key that encrypts nothing.
pub static FORGET: Route<(), EncryptionStatus, String> = change("/skiff/sealing/forget/{*key}");
/// Deletes the values that are encrypted with a lost key.
pub static DROP: Route<(), EncryptionStatus, String> = change("/skiff/sealing/drop/{*key}");

const fn change<Params>(path: &'static str) -> Route<(), EncryptionStatus, Params> {
    Route::without_body(Method::Post, path).needs(Right::NonResourceUrl)
}

/// The encryption status of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct EncryptionStatus {
    /// The current or upcoming key; `None` until one is chosen.
    pub key: Option<KeyId>,
    /// All servers encrypt with the key, and all data is encrypted with it.
    pub complete: bool,
    pub servers: Vec<ServerKeyStatus>,
    /// The number of encrypted objects per key.
    pub sealed: BTreeMap<String, usize>,
    /// The number of plaintext objects that should be encrypted.
    pub clear: usize,
    /// The store prefixes that any server encrypts.
    pub prefixes: Vec<String>,
}

/// One server's key status.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ServerKeyStatus {
    pub name: String,
    pub keys: Vec<KeyId>,
    /// `None` if it does not encrypt or has not reported.
    pub seals_with: Option<KeyId>,
    /// The store prefixes that it encrypts.
    pub prefixes: Vec<String>,
}
