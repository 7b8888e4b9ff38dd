//! `skiff backup verify`: reads a whole backup and describes it.

use crate::machine::Machine;
use anyhow::Context as _;
use skiff_backup::{Backup, REPOSITORIES, SNAPSHOT, Snapshot, StoreSnapshot, VolumeCopy};
use skiff_console::print::JsonArgs;
use skiff_operations::connection::KubeconfigArgs;
use skiff_restore::data::Data;
use skiff_restore::source::{SourceArgs, TemporaryDir};
use skiff_restore::{coverage, unlisted};

/// Check that a backup is complete and intact, and show what it holds
#[derive(clap::Args, Debug)]
pub struct VerifyArgs {
    #[command(flatten)]
    output: JsonArgs,
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    cluster: KubeconfigArgs,
}

pub async fn run(mut args: VerifyArgs, machine: &dyn Machine) -> anyhow::Result<()> {
    args.source.locate(|| args.cluster.api()).await?;

    let dir = TemporaryDir::create(&std::env::temp_dir())?;
    let mut backup = args.source.extract(&dir.0, |entry| entry == SNAPSHOT).await?;
    let store = StoreSnapshot::read(&dir.0.join(SNAPSHOT))?;
    let has_images = verify_snapshots(&Data { source: &args.source, backup: &backup, dir: &dir.0 })?;

    let mut json = skiff_json::to_value(&backup)?;
    json["revision"] = store.revision.into();
    json["keys"] = store.keys.len().into();
    args.output.print(&json, || describe(&backup, &store, has_images))?;
    let keeper = args.source.server.map_or_else(|| machine.name(), |folder| Ok(folder.server))?;
    coverage::print_file(&backup, &args.source.file, &keeper)?;
    unlisted::add_folders(&mut backup, &dir.0, None)
}

/// Reads all data in repositories. Returns whether that includes the images.
fn verify_snapshots(data: &Data) -> anyhow::Result<bool> {
    let verify = |snapshot: &Snapshot, name: String| {
        let _step = data.source.progress.step(format!("reading {name}"));
        data.snapshot(snapshot).and_then(|tree| Ok(tree.verify()?)).with_context(|| format!("reading {name}"))
    };

    for volume in data.backup.summary.data() {
        volume.snapshot.iter().try_for_each(|snapshot| verify(snapshot, format!("the volume of {volume}")))?;
    }

    let Some(images) = &data.backup.summary.image_snapshot else { return Ok(false) };
    match verify(images, "the images".into()) {
        // Such a file is a complete backup on its own.
        Err(error) if !data.backup.manifest.is_incremental(&data.backup.summary) => {
            eprintln!("warning: {error:#}");
            Ok(false)
        }
        verified => verified.map(|()| true),
    }
}

fn describe(Backup { manifest, summary }: &Backup, store: &StoreSnapshot, has_images: bool) -> String {
    let images = if manifest.contents.images || has_images { "included" } else { "not included" };
    let mut lines = vec![
        format!("created   {:.0} on {}", manifest.created, manifest.server),
        format!("release   {} (backup format {})", manifest.version, manifest.format),
        format!("store     {} keys at revision {}", store.keys.len(), store.revision),
        format!("images    {}, {images}", summary.images.len()),
    ];

    for volume in summary.data() {
        let state = match &volume.copy {
            VolumeCopy::NotRequested => "not included".into(),
            VolumeCopy::Consistent => "included".into(),
            VolumeCopy::WhileInUse => "included, but copied while it was changing".into(),
            VolumeCopy::Failed(reason) => format!("not included: {reason}"),
        };
        let noun = if volume.folder.is_some() { "folder" } else { "volume" };
        lines.push(format!("{noun}    {volume}, {state}"));
        if let Some(Snapshot { repository, id, .. }) = &volume.snapshot {
            lines.push(format!("          snapshot {id:.8} in {REPOSITORIES}/{repository}"));
        }
    }
    lines.join("\n") + "\nthe backup is intact\n"
}
