//! A server's data directory: the CA, the token signing key, encryption keys and the store.

use super::migration;
use anyhow::Context as _;
use parking_lot::Mutex;
use skiff_base::atomic::{AtomicFile, Durability};
use skiff_identity::encryption::EncryptionKeys;
use skiff_identity::{Ca, CertPair};
use skiff_runtime::data_format;
use std::path::PathBuf;
use std::sync::Arc;

/// The peer addresses that a server received when it joined.
const PEERS: &str = "peers.json";
/// The keys that encrypt Secrets at rest.
const SEALING_KEYS: &str = "sealing.keys";

/// This server's private key. COMPAT(0.1): format 1 had none.
const SERVER_KEY: &str = "server.key";

/// The key that signs service account tokens.
const TOKEN_KEY: &str = "token.key";
/// All keys whose tokens are valid, as a JSON array. It exists from the first rotation on.
const TOKEN_KEYS: &str = "token.keys";
/// The private key of the admin kubeconfig.
const ADMIN_KEY: &str = "admin.key";
/// The operator's manifests, which the server applies. They may be read-only, and the private parent protects them.
const MANIFESTS: &str = "manifests";

/// Hashes of the cluster's former CAs, one per line.
const FORMER_CA_FILE: &str = "ca.former";

fn hashes(pem: &str) -> Result<Vec<String>, skiff_identity::Error> {
    skiff_identity::split_certificates(pem).iter().map(|certificate| skiff_identity::hash(certificate)).collect()
}

/// A server's persistent files.
#[derive(Clone)]
pub struct ServerFiles {
    dir: PathBuf,
    /// Serializes writes, because several tasks use the same temporary file names.
    writing: Arc<Mutex<()>>,
}

impl ServerFiles {
    pub fn new(data_dir: PathBuf) -> anyhow::Result<ServerFiles> {
        let dir = data_dir.join("server");
        data_format::check(&dir)?;
        skiff_runtime::private::dir(&dir)
            .and_then(|()| migration::restrict_permissions(&dir, Some(MANIFESTS), 0))
            .with_context(|| format!("creating the private data directory {}", dir.display()))?;
        Ok(ServerFiles { dir, writing: Arc::default() })
    }

    /// Upgrades the directory to the current format. Each step is atomic and is repeated after a crash.
    pub fn upgrade(&self) -> anyhow::Result<()> {
        let has_format_file = data_format::check(&self.dir)?;
        if !has_format_file && !self.dir.join(SERVER_KEY).exists() {
            migration::leave_format_1(&self.store())?;
        }
        Ok(data_format::mark(&self.dir)?)
    }

    pub fn store(&self) -> PathBuf {
        self.dir.join("store")
    }

    /// Whether this directory belongs to a cluster already.
    pub fn has_cluster(&self) -> bool {
        self.dir.join("ca.key").exists()
    }

    fn read(&self, name: &str) -> anyhow::Result<String> {
        let path = self.dir.join(name);
        std::fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))
    }

    /// Atomically and durably writes a file that only root can read.
    pub fn write_secret(&self, name: &str, content: &str) -> anyhow::Result<()> {
        let path = self.dir.join(name);
        let temp_path = self.dir.join(format!(".{name}.tmp"));

        let _guard = self.writing.lock();
        let file = AtomicFile::new(&path, Durability::Durable).via(temp_path).mode(0o600);
        file.write(content.as_bytes()).with_context(|| format!("writing {}", path.display()))
    }

    pub fn ca(&self) -> anyhow::Result<CertPair> {
        Ok(CertPair { certificate: self.read("ca.crt")?, key: self.read("ca.key")? })
    }

    /// The key that signs service account tokens (PKCS#8 PEM).
    pub fn token_key(&self) -> anyhow::Result<String> {
        self.read(TOKEN_KEY)
    }

    /// The keys whose service account tokens are valid, starting with the one that signs.
    pub fn token_keys(&self) -> anyhow::Result<Vec<String>> {
        let signing = self.token_key()?;
        let path = self.dir.join(TOKEN_KEYS);
        let mut keys: Vec<String> = if path.exists() {
            skiff_json::from_str(&self.read(TOKEN_KEYS)?)
                .with_context(|| format!("reading {}; delete it, and the store restores it", path.display()))?
        } else {
            Vec::new()
        };
        keys.retain(|key| *key != signing);
        keys.insert(0, signing);
        Ok(keys)
    }

    /// Stores [`ServerFiles::token_keys`]. The list is written first, so that a crash loses no key.
    pub fn save_token_keys(&self, keys: &[String]) -> anyhow::Result<()> {
        let signing = keys.first().context("there is no signing key")?;
        self.write_secret(TOKEN_KEYS, &skiff_json::to_string(keys)?)?;
        self.write_secret(TOKEN_KEY, signing)
    }

    /// Returns the key of the admin kubeconfig. It is stored because an RSA key is too slow to generate at every start,
    /// and replaced together with the CA key.
    pub fn admin_key(&self) -> anyhow::Result<String> {
        if !self.dir.join(ADMIN_KEY).exists() {
            self.write_secret(ADMIN_KEY, &skiff_identity::user::generate_key()?)?;
        }
        self.read(ADMIN_KEY)
    }

    pub fn manifests(&self) -> PathBuf {
        self.dir.join(MANIFESTS)
    }

    /// Returns the encryption keys, which are empty if the cluster has none yet.
    pub fn encryption_keys(&self) -> anyhow::Result<EncryptionKeys> {
        if !self.dir.join(SEALING_KEYS).exists() {
            return Ok(EncryptionKeys::default());
        }
        let keys = EncryptionKeys::parse(&self.read(SEALING_KEYS)?);
        keys.with_context(|| {
            format!(
                "reading {}; restore the file from another server or a backup",
                self.dir.join(SEALING_KEYS).display()
            )
        })
    }

    pub fn save_encryption_keys(&self, keys: &EncryptionKeys) -> anyhow::Result<()> {
        self.write_secret(SEALING_KEYS, &keys.text())
    }

    /// Returns this server's permanent key (PKCS#8 PEM), which identifies it to its peers. It is generated at first
    /// start.
    pub fn server_key(&self) -> anyhow::Result<String> {
        if !self.dir.join(SERVER_KEY).exists() {
            self.write_secret(SERVER_KEY, &skiff_identity::request(None)?.0)?;
        }
        self.read(SERVER_KEY)
    }

    /// Bootstraps a cluster by generating its CA, token key and encryption key.
    pub fn bootstrap(&self) -> anyhow::Result<()> {
        let token_key = skiff_identity::request(None)?.0;
        self.save_encryption_keys(&EncryptionKeys::generate()?)?;
        self.save_cluster_keys(Ca::generate()?.pair(), &token_key)
    }

    /// Stores a cluster's keys. The CA key is written last, because it marks the set as complete.
    pub fn save_cluster_keys(&self, ca: &CertPair, token_key: &str) -> anyhow::Result<()> {
        self.write_secret(TOKEN_KEY, token_key)?;
        self.write_secret("ca.crt", &ca.certificate)?;
        self.write_secret("ca.key", &ca.key)
    }

    /// Replaces the stored CA bundle and key. Hashes of removed CAs are recorded, because tokens may still pin them.
    pub fn replace_ca(&self, pair: &CertPair) -> anyhow::Result<()> {
        let mut former = self.former_hashes()?;
        let new_hashes = hashes(&pair.certificate)?;
        let retired: Vec<_> =
            hashes(&self.ca()?.certificate)?.into_iter().filter(|ca_hash| !new_hashes.contains(ca_hash)).collect();
        former.extend(retired.into_iter().filter(|ca_hash| !former.contains(ca_hash)).collect::<Vec<_>>());
        self.write_secret(FORMER_CA_FILE, &former.join("\n"))?;

        let admin_key = self.dir.join(ADMIN_KEY);
        if self.ca()?.key != pair.key && admin_key.exists() {
            std::fs::remove_file(&admin_key).with_context(|| format!("removing {}", admin_key.display()))?;
        }

        self.write_secret("ca.crt", &pair.certificate)?;
        self.write_secret("ca.key", &pair.key)
    }

    fn former_hashes(&self) -> anyhow::Result<Vec<String>> {
        if self.dir.join(FORMER_CA_FILE).exists() {
            Ok(self.read(FORMER_CA_FILE)?.lines().map(str::to_owned).collect())
        } else {
            Ok(Vec::new())
        }
    }

    /// Whether this hash belongs to a current or former cluster CA.
    pub fn is_known_ca(&self, hash: &str) -> anyhow::Result<bool> {
        Ok(hashes(&self.ca()?.certificate)?.iter().chain(&self.former_hashes()?).any(|ca_hash| ca_hash == hash))
    }

    /// Returns the peer addresses from when this server joined, or `None` for the bootstrap server.
    pub fn peers(&self) -> anyhow::Result<Option<Vec<String>>> {
        if !self.dir.join(PEERS).exists() {
            return Ok(None);
        }
        let text = self.read(PEERS)?;
        skiff_json::from_str(&text).map(Some).with_context(|| format!("{} in {}", PEERS, self.dir.display()))
    }

    pub fn remember_peers(&self, peers: &[String]) -> anyhow::Result<()> {
        self.write_secret(PEERS, &skiff_json::to_string(peers)?)
    }

    pub fn admin_kubeconfig(&self) -> PathBuf {
        self.dir.join("admin.kubeconfig")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt};

    /// Startup recursively restricts permissions left by an older version.
    #[test]
    fn restricts_permissions_of_existing_directory() {
        let temporary = skiff_test_support::temp_dir("files");
        let base = temporary.path().to_owned();
        let wal_dir = base.join("server/store/wal");
        std::fs::create_dir_all(&wal_dir).unwrap();
        std::fs::write(wal_dir.join("1.log"), "every Secret").unwrap();

        for (path, mode) in [("server", 0o755), ("server/store", 0o755), ("server/store/wal/1.log", 0o644)] {
            std::fs::set_permissions(base.join(path), PermissionsExt::from_mode(mode)).unwrap();
        }

        ServerFiles::new(base.clone()).unwrap();
        for (path, mode) in
            [("server", 0o700), ("server/store", 0o700), ("server/store/wal", 0o700), ("server/store/wal/1.log", 0o600)]
        {
            assert_eq!(std::fs::metadata(base.join(path)).unwrap().mode() & 0o7777, mode, "{path}");
        }
    }

    /// Concurrent writers must not interfere through the temporary file.
    #[test]
    fn supports_concurrent_writes() {
        let temporary = skiff_test_support::temp_dir("files-at-once");
        let base = temporary.path().to_owned();
        let files = ServerFiles::new(base.clone()).unwrap();
        std::thread::scope(|scope| {
            let writer = |content: &'static str| {
                let files = files.clone();
                move || (0..50).try_for_each(|_| files.write_secret("admin.kubeconfig", content))
            };
            let writers: Vec<_> =
                ["one", "another", "third", "fourth"].map(|content| scope.spawn(writer(content))).into();
            writers.into_iter().for_each(|w| w.join().unwrap().unwrap());
        });
        let remaining: Vec<_> = std::fs::read_dir(base.join("server"))
            .unwrap()
            .map(|e| e.unwrap().file_name().into_string().unwrap())
            .collect();

        assert_eq!(remaining, ["admin.kubeconfig"]);
    }
}
