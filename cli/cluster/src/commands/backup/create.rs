//! `skiff backup create`: writes a backup to a file, or has a server write one.

use crate::machine::Machine;
use anyhow::{Context as _, bail, ensure};
use futures_util::TryStreamExt as _;
use http_body_util::BodyExt as _;
use skiff_backup::{Backup, Digesting, Identities, NewFile, Recipient, SparingFile, VolumeCopy, encrypt};
use skiff_client::{Api, ResultExt as _};
use skiff_console::progress::ProgressArgs;
use skiff_operations::backups::explain;
use skiff_operations::connection::ClusterArgs;
use skiff_restore::coverage;
use skiff_routes::backup::{ARCHIVE, Contents, EXPORTED, Export, GoodCopy, NOW};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use tokio_util::io::{StreamReader, SyncIoBridge};

/// Write a backup of the running cluster: its objects and keys, and on request images and volumes
#[derive(clap::Args, Debug)]
pub struct CreateArgs {
    /// The file to write [default: one in the server's backup folder and bucket, with the settings of its
    /// scheduled backups]
    file: Option<PathBuf>,
    /// Include the images of the cluster's registry
    #[arg(long, requires = "file")]
    images: bool,
    /// Include the local-path and replicated volumes and Compose folders; pods of local data pause, by default for at
    /// most 2 s
    #[arg(long, requires = "file")]
    volumes: bool,
    /// Encrypt the file to this age public key (skiff backup keygen); repeatable
    #[arg(long, value_name = "KEY", requires = "file")]
    recipient: Vec<Recipient>,
    /// Replace the file if it exists
    #[arg(long, requires = "file")]
    force: bool,
    #[command(flatten)]
    progress: ProgressArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(args: CreateArgs, machine: &dyn Machine) -> anyhow::Result<()> {
    let api = args.cluster.api()?;
    let Some(path) = &args.file else { return create_on_server(&api, args.progress).await };
    ensure!(!path.to_string_lossy().starts_with("s3://"), "give a file; servers upload their backups with --backup-s3");
    ensure!(path.metadata().is_err() || path.is_file(), "{} is not a regular file; give a file name", path.display());
    ensure!(args.force || !path.exists(), "{} exists; choose another name, or pass --force", path.display());

    let dir = std::path::absolute(path)?.parent().map(Path::to_owned).unwrap_or_default();
    let new_file = NewFile::create(&dir, &path.file_name().unwrap_or_default().to_string_lossy())?;
    let step = args.progress.step(format!("receiving the backup from {}", api.host()));
    let body = api
        .request_stream(&ARCHIVE, &Contents { images: args.images, volumes: args.volumes })
        .await
        .map_err(explain)?;
    let input = SyncIoBridge::new(StreamReader::new(body.into_data_stream().map_err(io::Error::other)));

    let (backup, sha256) = tokio::task::block_in_place(|| {
        let node_disk = machine.node_disk().filter(|(dir, _)| new_file.is_on_disk_of(dir));
        let file: Box<dyn Write> = if let Some((_, threshold)) = &node_disk
            && (args.images || args.volumes)
        {
            Box::new(SparingFile { file: &new_file, threshold: Some(threshold) })
        } else {
            Box::new(&new_file)
        };

        let mut file = Digesting::new(io::BufWriter::with_capacity(NewFile::WRITE_BYTES, file));
        let backup = encrypt(&mut file, &args.recipient, |output| {
            // Reading the archive while it is written verifies it.
            let mut tee = Tee { input: step.bytes().wrap_read(input), output, error: None };
            let backup = skiff_backup::read(&mut tee, &Identities::default(), &dir, |_| false);
            tee.error.map_or(backup, Err)
        })?;
        file.finish().context("writing the file").map(|sha256| (backup, sha256))
    })?;

    step.set_message(format!("reading {} back", path.display()));
    tokio::task::block_in_place(|| new_file.finish_verified(path, &sha256))?;
    drop(step);

    outln!("wrote {}", path.display());
    if args.recipient.is_empty() {
        eprintln!(
            "the file holds the cluster's keys and is not encrypted; for one that leaves the server, use --recipient"
        );
    }
    for volume in backup.summary.data().filter(|volume| volume.copy == VolumeCopy::WhileInUse) {
        warn_inconsistent(volume);
    }

    let this_machine = machine.name()?;
    coverage::print_file(&backup, path, &this_machine)?;
    if let Err(error) = report_export(&api, &backup, path, &this_machine).await {
        eprintln!("warning: `skiff status` will not count this backup: {error:#}");
    }
    backup.summary.failure().map_or(Ok(()), |failure| bail!("{failure}"))
}

async fn report_export(
    api: &Api,
    Backup { manifest, summary }: &Backup,
    path: &Path,
    this_machine: &str,
) -> anyhow::Result<()> {
    let consistent = summary.data().filter(|volume| volume.copy == VolumeCopy::Consistent);
    let export = Export {
        copy: GoodCopy { time: manifest.created, machine: coverage::machine_of(path, this_machine)? },
        volumes: consistent.map(|volume| volume.name.clone()).collect(),
    };

    // COMPAT(0.3): those servers count no such backup.
    api.request(&EXPORTED, &export).await.if_supported()?;
    Ok(())
}

fn warn_inconsistent(volume: impl std::fmt::Display) {
    eprintln!("warning: the copy of {volume} is not consistent; see the event BackupInconsistent, or stop its pods");
}

async fn create_on_server(api: &Api, progress: ProgressArgs) -> anyhow::Result<()> {
    let step = progress.step(format!("waiting for {} to take a backup", api.host()));
    let taken = api.request(&NOW, &()).await.map_err(explain)?;
    drop(step);

    outln!("wrote {} on {}", taken.path, taken.server);
    taken.torn.iter().for_each(warn_inconsistent);
    if let Some(url) = taken.url {
        eprintln!("copied it to {url}, and read it back");
    }
    coverage::print(taken.gaps);
    taken.warning.map_or(Ok(()), |failure| bail!("{failure}"))
}

/// Copies what is read to `output`, and keeps the errors of both, which are not faults of the archive.
struct Tee<R, W> {
    input: R,
    output: W,
    error: Option<anyhow::Error>,
}

impl<R: Read, W: Write> Read for Tee<R, W> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let copied = self.input.read(buffer).context("the connection to the server was lost; try again");
        let copied = copied
            .and_then(|count| self.output.write_all(&buffer[..count]).map(|()| count).context("writing the file"));
        copied.map_err(|error| {
            self.error.get_or_insert(error);
            io::ErrorKind::Other.into()
        })
    }
}
