//! Creates, grows, snapshots and deletes volumes. The pool is never overcommitted: each volume and each snapshot
//! reserves its full size.

use crate::decide::garbage::temporary_prefix;
use crate::decide::space::{self, Image, Pool, Reservation, rounded};
use crate::decide::trash::reservations;
use crate::node::NodeStorage;
use anyhow::{Context as _, Result, ensure};
use skiff_json::json;
use skiff_storage::observed::{DELETED, reserved_bytes};
use skiff_storage::spec::new_id;
use skiff_storage::writer;
use std::collections::BTreeMap;

pub(crate) enum Content {
    Empty,
    Snapshot(String),
    Volume(String),
}

impl NodeStorage {
    /// Creates an empty volume unless it exists. Only a storage machine can.
    pub async fn create(&self, image: &str, bytes: u64) -> Result<()> {
        self.create_with(image, rounded(bytes), Content::Empty).await
    }

    pub async fn exists(&self, image: &str) -> Result<bool> {
        Ok(self.find(image).await?.is_some())
    }

    /// Deletes a volume. Its space is freed once no snapshot or clone depends on it.
    pub async fn delete(&self, image: &str) -> Result<()> {
        self.retire(image, &format!("{DELETED}{}", new_id())).await?;
        self.has_garbage.notify_one();
        Ok(())
    }

    /// Takes an image out of use, if it exists.
    pub(crate) async fn retire(&self, image: &str, new_name: &str) -> Result<()> {
        // A lost client would keep the image busy.
        writer::fence(&self.bridge, image, u64::MAX).await?;
        self.bridge.perform("images.rename", json!([image, new_name])).await?;
        self.bridge.perform("pool.remove", json!([writer::record_name(image)])).await
    }

    pub(crate) async fn create_with(&self, image: &str, bytes: u64, content: Content) -> Result<()> {
        let _turn = self.reserving.lock().await;

        match content {
            _ if self.exists(image).await? => {}
            Content::Empty => {
                self.reserve(Reservation::Volume { bytes }).await?;
                self.bridge.perform("images.create", json!([image, bytes])).await?;
            }
            Content::Snapshot(snapshot) => {
                let parent = self.parent_of(&snapshot).await?.context("the snapshot does not exist in Ceph")?;
                self.reserve(Reservation::Volume { bytes }).await?;
                self.bridge.perform("images.clone", json!([parent, snapshot, image])).await?;
            }
            Content::Volume(parent) => {
                let parent_bytes = self.image(&parent).await?.bytes;
                self.reserve(Reservation::Clone { bytes, parent_bytes }).await?;

                let snapshot = self.temporary_name();
                let cloned = self.clone_now(&parent, &snapshot, image).await;
                self.release_temporary(&snapshot);
                cloned?;
            }
        }
        self.bridge.perform("images.grow", json!([image, bytes])).await
    }

    /// Clones a volume as it is now. Ceph keeps the snapshot, hidden, for as long as the clone exists.
    pub(crate) async fn clone_now(&self, parent: &str, snapshot: &str, image: &str) -> Result<()> {
        self.flush(parent).await?;
        self.bridge.perform("images.create_snapshot", json!([parent, snapshot])).await?;
        self.bridge.perform("images.clone", json!([parent, snapshot, image])).await?;
        self.bridge.perform("images.remove_snapshot", json!([parent, snapshot])).await
    }

    pub(crate) async fn grow(&self, image: &str, bytes: u64) -> Result<()> {
        let _turn = self.reserving.lock().await;

        let from_bytes = self.image(image).await?.bytes;
        self.reserve(Reservation::Growth { from_bytes, to_bytes: bytes }).await?;
        self.bridge.perform("images.grow", json!([image, bytes])).await
    }

    /// Returns the snapshot's size.
    pub(crate) async fn create_snapshot(&self, image: &str, snapshot: &str) -> Result<u64> {
        let _turn = self.reserving.lock().await;
        let found = self.image(image).await?;
        if let Some(bytes) = found.snapshots.get(snapshot) {
            return Ok(*bytes);
        }

        self.reserve(Reservation::Snapshot { bytes: found.bytes }).await?;
        self.flush(image).await?;
        self.bridge.perform("images.create_snapshot", json!([image, snapshot])).await?;
        Ok(found.bytes)
    }

    pub(crate) async fn delete_snapshot(&self, snapshot: &str) -> Result<()> {
        if let Some(parent) = self.parent_of(snapshot).await? {
            self.bridge.perform("images.remove_snapshot", json!([parent, snapshot])).await?;
            self.has_garbage.notify_one();
        }
        Ok(())
    }

    /// A name for an image or a snapshot that is garbage once it is released, or the agent exits.
    pub(crate) fn temporary_name(&self) -> String {
        let name = temporary_prefix(&self.node) + &new_id();
        self.temporary.lock().insert(name.clone());
        name
    }

    pub(crate) fn release_temporary(&self, name: &str) {
        self.temporary.lock().remove(name);
        self.has_garbage.notify_one();
    }

    pub(crate) async fn image(&self, name: &str) -> Result<Image> {
        self.find(name).await?.with_context(|| format!("Ceph has no volume {name}; restore it from a backup"))
    }

    pub(crate) async fn images(&self) -> Result<BTreeMap<String, Image>> {
        self.bridge.call("images.describe_all", json!([])).await
    }

    async fn find(&self, name: &str) -> Result<Option<Image>> {
        self.spec()?;
        self.bridge.call("images.describe", json!([name])).await
    }

    async fn parent_of(&self, snapshot: &str) -> Result<Option<String>> {
        let mut images = self.images().await?.into_iter();
        Ok(images.find(|(_, image)| image.snapshots.contains_key(snapshot)).map(|(name, _)| name))
    }

    /// The trash reserves nothing.
    pub(crate) async fn pool(&self, images: &BTreeMap<String, Image>) -> Result<Pool> {
        let ceph = self.bridge.observe().await?;
        ensure!(ceph.images.is_some(), "replicated storage is unavailable; see `skiff storage status`");

        let capacity_bytes = ceph.capacity_bytes(&*self.spec()?);
        Ok(Pool { capacity_bytes, reserved_bytes: reserved_bytes(&reservations(images)) })
    }

    async fn reserve(&self, reservation: Reservation) -> Result<()> {
        let images = self.images().await?;
        let pool = self.pool(&images).await?;

        let needed = space::admit(reservation, &pool)?;
        self.evict(&images, pool.capacity_bytes.saturating_sub(needed)).await
    }
}
