//! Builds a server's data directory from a backup.
//!
//! Everything is unpacked and checked in a temporary folder first. Only then is existing data moved aside, and the new
//! data renamed into place.

use super::folders;
use super::selection::{Selection, volume_state};
use super::unpack::unpack;
use crate::missing_data;
use crate::service::data_location;
use crate::set_aside::{self, Move};
use anyhow::{Context as _, ensure};
use skiff_backup::{BLOBS, Backup, SERVER_FILES, SNAPSHOT, Volume, VolumeCopy};
use skiff_restore::data::Data;
use skiff_restore::data_dir::DataDirRestore;
use skiff_restore::source::TemporaryDir;
use skiff_restore::{coverage, unlisted};
use skiff_server::backup::restored::{Marker, next_revision};
use skiff_storage::local_volumes::is_directory_name;
use std::path::{Path, PathBuf};

/// Values of `skiff server` that the suggested command omits.
const DEFAULTS: [(&str, &str); 4] = [
    ("cluster-cidr", "10.42.0.0/16"),
    ("service-cidr", "10.43.0.0/16"),
    ("encrypt-resources", "secrets"),
    ("data-dir", "/var/lib/skiff"),
];

pub async fn run(args: DataDirRestore<'_>) -> anyhow::Result<()> {
    let data_dir = data_location::or_installed(args.data_dir.as_deref());
    let is_new = !data_dir.exists();
    std::fs::create_dir_all(&data_dir).with_context(|| format!("creating {}; are you root?", data_dir.display()))?;
    let result = restore(&args, &data_dir).await;
    if is_new && result.is_err() {
        let _ = std::fs::remove_dir(&data_dir);
    }
    result
}

async fn restore(args: &DataDirRestore<'_>, data_dir: &Path) -> anyhow::Result<()> {
    let host = crate::machine_name::resolve(data_dir, None, true)?;
    let node = args.node.as_ref().unwrap_or(&host);
    let store_lock = (!args.volumes_only).then(|| skiff_store::reserve(&data_dir.join("server/store"))).transpose();
    let _store_lock = store_lock.context("stop the server first, for example with `systemctl stop skiff-server`")?;

    let staging = TemporaryDir::create(data_dir)?;
    let is_needed = |entry: &str| !args.volumes_only || entry.starts_with("volumes/") || entry == SNAPSHOT;
    let mut backup = args.source.extract(&staging.0, is_needed).await?;
    unlisted::add_folders(&mut backup, &staging.0, None)?;

    let step = args.source.progress.step("rebuilding the data directory");
    let exists =
        |volume: &Volume| data_dir.join(volume_path(volume)).read_dir().is_ok_and(|mut dir| dir.next().is_some());
    let selection = Selection { node, names: &args.volumes, replaces: args.volumes_only };
    let restored = selection.volumes(&backup.summary.volumes, exists)?;

    let on_volume_disk = set_aside::volume_disk(data_dir)?.filter(|_| !restored.is_empty());
    let on_volume_disk = on_volume_disk.as_deref().map(TemporaryDir::create).transpose()?;
    let unpacked = on_volume_disk.as_ref().unwrap_or(&staging).0.join("unpacked");
    let data = Data { source: args.source, backup: &backup, dir: &staging.0 };
    let has_images = !args.volumes_only && unpack_images(&data)?;

    let mut moves = Vec::new();
    for volume in &restored {
        let root = unpack_volume(&data, &unpacked, volume).await.with_context(|| format!("unpacking {volume}"))?;
        moves.push((Some(root), volume_path(volume)));
    }

    let staged = folders::stage(&data, data_dir, node, &args.volumes).await?;
    if args.volumes_only {
        ensure!(
            !moves.is_empty() || !staged.is_empty(),
            "the backup has no volume of node {node}; see `skiff backup verify`, and set --node"
        );
    } else {
        moves.extend(build_server(&staging.0, data_dir, &backup)?);
    }

    let set_aside_dirs = set_aside::replace(data_dir, "before-restore", &moves)?;
    drop(step);
    accept_restored(data_dir, &restored, !args.volumes_only)?;
    let folder_lines = staged.install()?;

    let own_folders = backup.summary.folders.iter().filter(|folder| folder.node == *node);
    for volume in restored.iter().copied().chain(own_folders).filter(|volume| volume.copy == VolumeCopy::WhileInUse) {
        eprintln!("warning: the copy of {volume} is not consistent; check its data, or restore an older backup");
    }
    for dir in &set_aside_dirs {
        outln!("moved the existing data to {}", dir.display());
    }
    if args.volumes_only {
        for volume in &restored {
            outln!("restored the volume of {volume}");
        }
        for line in &folder_lines {
            outln!("{line}");
        }
        outln!("pods that already use these volumes keep the old data until you delete them");
        return staged.check_complete();
    }

    outln!("restored the cluster as it was at {:.0} into {}", backup.manifest.created, data_dir.display());
    for volume in &backup.summary.volumes {
        outln!("volume of {volume}: {}", volume_state(volume, restored.contains(&volume), exists(volume)));
    }
    for line in &folder_lines {
        outln!("{line}");
    }
    for folder in backup.summary.folders.iter().filter(|folder| folder.node != *node) {
        outln!("folder {folder}: {}", volume_state(folder, false, false));
    }
    coverage::print(backup.summary.unsupported.iter().map(|name| format!("{name}; restore it with its own tool")));
    if !has_images && !backup.summary.images.is_empty() {
        let images = backup.summary.images.join(", ");
        outln!("the backup has no images; push or import again those that this server did not have: {images}");
    }

    print_next_steps(&backup, data_dir, args.node.as_deref().filter(|node| *node != host));
    print_replicated_steps(&backup, &args.source.file);
    staged.check_complete()
}

/// The restored data takes the place of what the installed service was waiting for.
fn accept_restored(data_dir: &Path, volumes: &[&Volume], has_server: bool) -> anyhow::Result<()> {
    let local = skiff_pods::LocalVolumes::new(&data_dir.join("agent/volumes"));
    for name in local.missing()?.iter().filter(|name| volumes.iter().any(|volume| volume.directory == **name)) {
        local.accept_volume(name)?;
    }
    if let Err(error) = local.check_disk() {
        outln!("warning: {error}");
    }

    if has_server && data_location::is_installed(data_dir) {
        missing_data::forget("agent")?;
        missing_data::forget("server")?;
    }
    Ok(())
}

fn volume_path(volume: &Volume) -> PathBuf {
    Path::new("agent/volumes").join(Path::new(&volume.directory).file_name().unwrap_or("invalid".as_ref()))
}

async fn unpack_volume(data: &Data<'_>, target: &Path, volume: &Volume) -> anyhow::Result<PathBuf> {
    ensure!(nix::unistd::geteuid().is_root(), "restoring the owners of its files needs root");
    ensure!(is_directory_name(&volume.name), "its name is not valid");

    let root = target.join(&volume.name);
    unpack(data.volume(volume).await?, &root)?;
    Ok(root)
}

/// Puts the images of a repository where those of a file are extracted. Returns whether the backup had any. A cluster
/// can be restored without them.
fn unpack_images(data: &Data) -> anyhow::Result<bool> {
    let Some(snapshot) = &data.backup.summary.image_snapshot else { return Ok(data.backup.manifest.contents.images) };
    let blobs = data.dir.join(BLOBS);
    let Err(error) = data.snapshot(snapshot).and_then(|tree| Ok(unpack(tree, &blobs)?)) else { return Ok(true) };

    eprintln!("warning: cannot restore the images: {error:#}");
    if blobs.exists() {
        std::fs::remove_dir_all(blobs)?;
    }
    Ok(false)
}

/// Completes `server/` in the temporary folder.
fn build_server(staging: &Path, data_dir: &Path, backup: &Backup) -> anyhow::Result<Vec<Move>> {
    // The server warns about files that other users can access.
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o077));

    let dir = staging.join(SERVER_FILES);
    let manifest = &backup.manifest;
    let revision_after = |revision| next_revision(revision, jiff::Timestamp::now());
    skiff_store::restore_alone(&staging.join(SNAPSHOT), &dir.join("store"), &revision_after)?;
    std::fs::create_dir_all(dir.join(BLOBS))?;

    // Images that this server has stay usable, also those that an earlier command set aside.
    let mut sources = vec![staging.join(BLOBS), data_dir.join("server").join(BLOBS)];
    for entry in std::fs::read_dir(data_dir)? {
        let entry = entry?;
        let blobs = entry.path().join("server").join(BLOBS);
        if entry.file_name().to_string_lossy().starts_with("before-") && blobs.is_dir() {
            sources.push(blobs);
        }
    }

    for source in sources {
        for blob in skiff_backup::list_folder(&source)? {
            let target = dir.join(BLOBS).join(blob.name());
            if !target.exists() && std::fs::hard_link(&blob.location, &target).is_err() {
                std::fs::copy(&blob.location, &target).with_context(|| format!("copying {}", blob.location))?;
            }
        }
    }

    Marker { servers: manifest.servers.clone(), flags: manifest.flags.clone() }.write(&dir)?;
    skiff_runtime::data_format::mark(&dir)?;

    let certificates =
        |path: PathBuf| std::fs::read_to_string(path).map(|pem| skiff_identity::split_certificates(&pem));
    let trusted = certificates(dir.join("ca.crt"))?;
    let is_foreign = certificates(data_dir.join("agent/ca.crt"))
        .is_ok_and(|agent_cas| !agent_cas.iter().any(|ca| trusted.contains(ca)));
    let identity = set_aside::node_identity().filter(|_| is_foreign);
    Ok(identity.chain([(Some(dir), "server".into())]).collect())
}

fn print_next_steps(backup: &Backup, data_dir: &Path, name: Option<&str>) {
    let data_dir = data_dir.display().to_string();
    let stored =
        backup.manifest.flags.iter().flat_map(|(flag, values)| values.iter().map(move |value| (&**flag, &**value)));
    let flags = stored.chain([("data-dir", &*data_dir)]).chain(name.map(|name| ("name", name)));
    let quote = |(flag, value): (&str, &str)| format!(" --{flag} '{}'", value.replace('\'', r"'\''"));
    let flags: String = flags.filter(|flag| !DEFAULTS.contains(flag)).map(quote).collect();

    outln!("\nMake sure that the former servers ({}) stay stopped. Then:", backup.manifest.servers.join(", "));
    outln!("  1. Start this server, with any other flags that it had: skiff install server{flags}");
    outln!("  2. If its address is new, run on each surviving agent: skiff install agent --server ADDRESS");
    outln!("  3. Join more servers (skiff token create --server), and remove lost nodes (kubectl delete node NAME)");
    if backup.summary.data().any(|volume| volume.is_included() && !volume.is_replicated()) {
        outln!("Restore a lost machine's volumes on its replacement, before that joins.");
    }
}

fn print_replicated_steps(backup: &Backup, file: &Path) {
    let volumes: Vec<_> = backup.summary.volumes.iter().filter(|volume| volume.is_replicated()).collect();
    if volumes.is_empty() {
        return;
    }

    outln!(
        "\nReplicated volumes keep their newest data if the storage has survived. Their pods wait until its machines"
    );
    outln!("have joined again; see `skiff storage status`.");
    let claims = volumes.iter().filter(|volume| volume.is_included()).filter_map(|volume| volume.claim.as_ref());
    let flags: String = claims.map(|claim| format!(" --volume {claim}")).collect();
    if flags.is_empty() {
        return;
    }

    outln!("Only if the storage is lost, once this server runs (add the same --identity and --s3 flags):");
    outln!("  a. skiff backup restore {}{flags} --class local-path --to NODE", file.display());
    outln!("  b. kubectl delete node NAME for each lost machine, and then skiff storage disable");
    outln!("  c. Once the cluster has three machines: skiff storage enable");
    outln!("  d. For each claim: skiff volume move NAMESPACE/CLAIM --class replicated");
}
