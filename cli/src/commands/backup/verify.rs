//! `skiff backup verify`: reads a whole backup and describes it.

use super::source::{SourceArgs, TemporaryDir};
use crate::commands::shared::JsonArgs;
use skiff_backup::{Backup, SNAPSHOT, VolumeCopy};

/// Check that a backup is complete and intact, and show what it holds
#[derive(clap::Args, Debug)]
pub struct VerifyArgs {
    #[command(flatten)]
    output: JsonArgs,
    #[command(flatten)]
    source: SourceArgs,
}

pub async fn run(args: VerifyArgs) -> anyhow::Result<()> {
    let dir = TemporaryDir::create(&std::env::temp_dir())?;
    let backup = args.source.extract(&dir.0, |entry| entry == SNAPSHOT).await?;
    let store = skiff_store::snapshot_status(&dir.0.join(SNAPSHOT))?;
    let mut json = skiff_json::to_value(&backup)?;
    (json["revision"], json["keys"]) = (store.revision.into(), store.keys.into());
    args.output.print(&json, || describe(&backup, &store))
}

fn describe(Backup { manifest, summary }: &Backup, store: &skiff_store::SnapshotStatus) -> String {
    let images = if manifest.contents.images { "included" } else { "not included" };
    let mut lines = vec![
        format!("created   {:.0} on {}", manifest.created, manifest.server),
        format!("release   {} (backup format {})", manifest.version, manifest.format),
        format!("store     {} keys at revision {}", store.keys, store.revision),
        format!("images    {}, {images}", summary.images.len()),
    ];
    for volume in &summary.volumes {
        let state = match &volume.copy {
            VolumeCopy::NotRequested => "not included".into(),
            VolumeCopy::Consistent => "included".into(),
            VolumeCopy::WhileInUse => "included, but copied while it was changing".into(),
            VolumeCopy::Failed(reason) => format!("not included: {reason}"),
        };
        lines.push(format!("volume    {volume}, {state}"));
    }
    lines.join("\n") + "\nthe backup is intact\n"
}
