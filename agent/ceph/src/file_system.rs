//! Formats, checks, mounts and grows the file system of an attached volume.

use crate::decide::attach::{self, Contents, Preparation};
use crate::decide::check::{self, Mark, NEEDED};
use crate::decide::space::Image;
use crate::node::NodeStorage;
use anyhow::{Result, bail};
use serde::Deserialize;
use skiff_json::json;
use skiff_storage::observed::TEMPORARY;
use skiff_storage::volume_moves::MovedVolume;
use skiff_storage::writer::{self, Client};
use std::time::Duration;

/// Older kernels cannot recover a file system with `orphan_file`, and a new image reads as zeros.
const MKFS: &str = "mkfs.ext4 -q -F -m 0 -b 4096 -i 8192 -O ^orphan_file -E nodiscard,assume_storage_prezeroed=1";
const OFFLINE_RESIZE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// An image whose only writer is `client`.
pub(crate) struct Disk<'a> {
    pub volume: &'a MovedVolume,
    pub image: &'a Image,
    pub client: &'a Client,
    /// The device or file that has the image.
    pub source: &'a str,
    pub mount_point: &'a str,
    pub options: &'a [String],
}

/// The outcome of `devices.mount`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum Mount {
    Clean,
    /// The journal had recorded them.
    HasErrors,
    Rejected(String),
}

/// A backup reads a clone as it is: a repair would only alter what it saves.
pub(crate) fn is_repairable(image: &str) -> bool {
    !image.starts_with(TEMPORARY)
}

impl NodeStorage {
    /// Returns false if the mount has shown errors. The check then needs a new attachment, because only fencing ensures
    /// that the kernel has let go of the file system.
    pub(crate) async fn mount_file_system(&self, disk: &Disk<'_>) -> Result<bool> {
        let name = &disk.volume.directory;
        let mut contents = self.contents(disk).await?;

        let repair = check::repair(&disk.image.mark(name), contents).filter(|_| is_repairable(name));
        if let Some(repair) = repair {
            if let Some(output) = self.repair(disk.volume, disk.source, repair).await? {
                // e2fsck also fails if it loses the disk.
                self.contents(disk).await?;
                if !writer::is_writer(&self.bridge, name, disk.client).await? {
                    bail!("another client has taken the volume over during its check");
                }
                self.mark_failed(name, &output).await?;
                return Err(self.report_damage(disk.volume, &output));
            }
            contents = self.contents(disk).await?;
        }

        let preparation = attach::prepare(contents, disk.image.bytes)?;
        if preparation == Preparation::Format {
            self.bridge.run(&MKFS.split(' ').chain([disk.source]).collect::<Vec<_>>()).await?;
        }
        if !disk.image.was_formatted {
            self.bridge.perform("images.mark_formatted", json!([name])).await?;
        }

        let may_check = repair.is_none() && is_repairable(name);
        match self.mount_or_explain(disk).await? {
            Mount::HasErrors if may_check => {}
            Mount::Rejected(_) if may_check && !self.has_exhausted_checks(name) => {}
            Mount::Rejected(output) if is_repairable(name) => return Err(self.report_damage(disk.volume, &output)),
            Mount::Rejected(output) => bail!("{output}"),
            Mount::Clean | Mount::HasErrors => return self.grow_at_mount(disk, preparation).await.map(|()| true),
        }
        self.mark(name, Some(NEEDED)).await?;
        Ok(false)
    }

    /// Fails if the volume's last check has, which saves attaching it.
    pub(crate) fn ensure_not_damaged(&self, volume: &MovedVolume, image: &Image) -> Result<()> {
        match image.mark(&volume.directory) {
            Mark::Failed(output) => Err(self.report_damage(volume, &output)),
            _ => Ok(()),
        }
    }

    async fn contents(&self, disk: &Disk<'_>) -> Result<Contents> {
        let found: Option<(u64, bool)> = self.bridge.call("devices.superblock", json!([disk.source])).await?;
        if let Some((bytes, has_errors)) = found {
            return Ok(Contents::FileSystem { bytes, has_errors });
        }
        if !disk.image.was_formatted {
            return Ok(Contents::NeverFormatted);
        }

        let is_blank: bool = self.bridge.call("images.is_blank", json!([disk.volume.directory])).await?;
        Ok(if is_blank { Contents::Blank } else { Contents::Unrecognized })
    }

    /// Fails if the kernel rejects only the volume's options.
    async fn mount_or_explain(&self, disk: &Disk<'_>) -> Result<Mount> {
        match self.mount_with(disk, disk.options).await? {
            Mount::Rejected(output) if !disk.options.is_empty() => match self.mount_with(disk, &[]).await? {
                Mount::Rejected(output) => Ok(Mount::Rejected(output)),
                Mount::Clean | Mount::HasErrors => {
                    bail!("ext4 rejects the volume's mountOptions; correct them: {output}")
                }
            },
            mount => Ok(mount),
        }
    }

    async fn mount_with(&self, disk: &Disk<'_>, options: &[String]) -> Result<Mount> {
        let options = [&["errors=remount-ro".to_owned()], options].concat().join(",");
        self.bridge.query("devices.mount", json!([disk.source, disk.mount_point, options])).await
    }

    async fn grow_at_mount(&self, disk: &Disk<'_>, preparation: Preparation) -> Result<()> {
        let Preparation::MountAndGrow(growth) = preparation else { return Ok(()) };
        let arguments = json!([disk.source, disk.mount_point, growth.to_bytes]);
        let Err(error) = self.bridge.perform("devices.grow_mounted", arguments).await else { return Ok(()) };
        if !growth.is_worth_unmounting() {
            tracing::debug!("leaving the end of the volume unused: {error:#}");
            return Ok(());
        }

        tracing::info!(image = disk.volume.directory, "growing the file system while it is unmounted: {error:#}");
        self.bridge.call_within(OFFLINE_RESIZE_TIMEOUT, "devices.grow_unmounted", json!([disk.mount_point])).await?;
        match self.mount_with(disk, disk.options).await? {
            Mount::Rejected(output) => bail!("{output}"),
            Mount::Clean | Mount::HasErrors => Ok(()),
        }
    }
}
