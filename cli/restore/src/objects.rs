//! Reads the keys and the API objects of a backup that has been extracted into a folder.

use anyhow::Context as _;
use skiff_backup::{SERVER_FILES, SNAPSHOT, StoreSnapshot};
use skiff_identity::encryption::{EncryptionKeys, Keyring};
use skiff_identity::{Ca, CertPair};
use skiff_json::Value;
use std::path::Path;

const STORE_ROOT: &str = "/registry/";
const ENCRYPTION_KEYS: &str = "sealing.keys";

fn read_key(dir: &Path, name: &str) -> anyhow::Result<String> {
    std::fs::read_to_string(dir.join(SERVER_FILES).join(name)).with_context(|| format!("reading {name}"))
}

fn encryption_keys(dir: &Path) -> anyhow::Result<EncryptionKeys> {
    if !dir.join(SERVER_FILES).join(ENCRYPTION_KEYS).exists() {
        return Ok(EncryptionKeys::default());
    }
    EncryptionKeys::parse(&read_key(dir, ENCRYPTION_KEYS)?).with_context(|| format!("reading {ENCRYPTION_KEYS}"))
}

/// Fails unless a server could start with the backup's keys.
pub fn check_keys(dir: &Path) -> anyhow::Result<()> {
    Ca::load(CertPair { certificate: read_key(dir, "ca.crt")?, key: read_key(dir, "ca.key")? })?;
    encryption_keys(dir)?;
    read_key(dir, "token.key").map(drop)
}

pub struct Objects {
    snapshot: StoreSnapshot,
    keyring: Keyring,
}

impl Objects {
    pub fn open(dir: &Path) -> anyhow::Result<Objects> {
        Ok(Objects {
            snapshot: StoreSnapshot::read(&dir.join(SNAPSHOT))?,
            keyring: Keyring::new(encryption_keys(dir)?)?,
        })
    }

    /// The sorted paths of all objects, such as `core/pods/NAMESPACE/NAME`.
    pub fn paths(&self) -> impl Iterator<Item = &str> {
        self.snapshot.keys.keys().filter_map(|key| str::from_utf8(key).ok()?.strip_prefix(STORE_ROOT))
    }

    pub fn get(&self, path: &str) -> anyhow::Result<Value> {
        let key = format!("{STORE_ROOT}{path}");
        let stored = self.snapshot.keys.get(key.as_bytes()).with_context(|| format!("the backup has no {path}"))?;
        let decrypted = self.keyring.open(key.as_bytes(), stored).with_context(|| format!("decrypting {path}"))?;
        skiff_json::from_slice(decrypted.as_deref().unwrap_or(stored)).with_context(|| format!("decoding {path}"))
    }
}
