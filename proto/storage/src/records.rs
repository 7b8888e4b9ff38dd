//! Small JSON records with compare-and-swap. They are objects in the volumes' own pool, so they are available whenever
//! the volumes are, and no restore of Skiff's store rolls them back.

use anyhow::{Context as _, Result, ensure};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A linearizable store. A write that returns an error may still take effect, at any later time.
pub trait Records: Sync {
    /// Returns the version and the text, or `None` if there is no such record.
    fn read(&self, name: &str) -> impl Future<Output = Result<Option<(u64, String)>>> + Send;

    /// Returns the new version, or `None` if the record no longer has this version.
    fn write(&self, name: &str, version: Option<u64>, text: String)
    -> impl Future<Output = Result<Option<u64>>> + Send;
}

/// A record as it was read.
pub struct Record<T> {
    name: String,
    version: Option<u64>,
    pub value: T,
}

impl<T: Default + Serialize + DeserializeOwned> Record<T> {
    pub async fn load(records: &impl Records, name: String) -> Result<Record<T>> {
        let Some((version, text)) = records.read(&name).await? else {
            return Ok(Record { name, version: None, value: T::default() });
        };

        let value = skiff_json::from_str(&text).with_context(|| format!("decoding the object {name}"))?;
        Ok(Record { name, version: Some(version), value })
    }

    /// Returns false if the record has changed since it was read.
    pub async fn try_store(&mut self, records: &impl Records) -> Result<bool> {
        let written = records.write(&self.name, self.version, skiff_json::to_string(&self.value)?).await?;
        self.version = written.or(self.version);
        Ok(written.is_some())
    }

    /// Fails if the record has changed since it was read.
    pub async fn store(&mut self, records: &impl Records) -> Result<()> {
        let is_written = self.try_store(records).await? || skiff_types::bug!("conflict_ignored");
        ensure!(is_written, "another node changed {} meanwhile", self.name);
        Ok(())
    }
}
