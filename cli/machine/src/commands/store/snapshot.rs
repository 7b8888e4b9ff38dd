//! `skiff store snapshot`: saves, inspects and restores store snapshots.

use super::member::MemberArgs;
use super::peers;
use anyhow::{Context as _, ensure};
use clap::Subcommand;
use skiff_base::atomic::{AtomicFile, Durability};
use skiff_proto::etcd::etcdserverpb as pb;
use skiff_proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use skiff_store::RestoreOptions;
use std::io::Write as _;
use std::path::{Path, PathBuf};

/// Save, verify and restore store snapshots
#[derive(Subcommand)]
pub enum SnapshotCommand {
    /// Save a snapshot of a running member to a file
    Save(SaveArgs),
    /// Verify a snapshot and summarize its contents
    Status {
        file: PathBuf,
    },
    Restore(RestoreArgs),
}

#[derive(clap::Args)]
pub struct SaveArgs {
    file: PathBuf,
    #[command(flatten)]
    member: MemberArgs,
}

/// Restore a snapshot as a member of a new cluster; run it for each member with the same file and member list
#[derive(clap::Args)]
pub struct RestoreArgs {
    file: PathBuf,
    /// Data directory to create; it must not exist
    #[arg(long)]
    data_dir: PathBuf,
    /// This member's name in --initial-cluster
    #[arg(long, default_value = "default")]
    name: String,
    /// All members of the new cluster [default: only this one]
    #[arg(long, value_name = "NAME=HOST:PORT,...")]
    initial_cluster: Option<String>,
    #[arg(long, default_value = "skiff")]
    initial_cluster_token: String,
    /// Peer address of this member, if it starts alone
    #[arg(long, default_value = "127.0.0.1:2380")]
    advertise_peer: String,
    /// Amount added to the revision so that clients never see a revision reused; earlier revisions count as compacted
    #[arg(long, default_value_t = 1_000_000_000)]
    bump_revision: u64,
}

/// Runs a snapshot subcommand.
pub async fn run(command: SnapshotCommand) -> anyhow::Result<()> {
    match command {
        SnapshotCommand::Save(args) => save(args).await,
        SnapshotCommand::Status { file } => {
            let status = skiff_store::snapshot_status(&file)?;
            println!("hash       {:08x}", status.hash);
            println!("revision   {} (compacted to {})", status.revision, status.compacted);
            println!("keys       {}", status.keys);
            println!("leases     {}", status.leases);
            println!("size       {} bytes", status.size_bytes);
            for member in status.members {
                println!("member     {:x} {} {}", member.id, member.name, member.peer_addr);
            }
            Ok(())
        }
        SnapshotCommand::Restore(args) => restore(&args),
    }
}

fn restore(args: &RestoreArgs) -> anyhow::Result<()> {
    let initial = match &args.initial_cluster {
        Some(list) => peers(list)?,
        None => peers(&format!("{}={}", args.name, args.advertise_peer))?,
    };
    let own_peer = initial.iter().find(|peer| peer.name == args.name);
    let own_peer =
        own_peer.with_context(|| format!("no member of the initial cluster is called {:?}; set --name", args.name))?;

    let options = RestoreOptions {
        data_dir: args.data_dir.clone(),
        peer_addr: own_peer.addr.clone(),
        initial: initial.clone(),
        initial_token: args.initial_cluster_token.clone(),
        revision_bump: args.bump_revision,
    };
    skiff_runtime::data_format::check(&args.data_dir)?;
    let id = skiff_store::restore(&args.file, &options)?;

    println!(
        "restored as member {id:x}; start it: skiff store serve --name {} --data-dir {} --listen-peer {}",
        args.name,
        args.data_dir.display(),
        own_peer.addr
    );
    Ok(())
}

async fn save(args: SaveArgs) -> anyhow::Result<()> {
    let channel = args.member.connect().await?;
    let to_error = |status: &tonic::Status| args.member.failed("taking a snapshot from", status);
    let mut client = MaintenanceClient::new(channel).max_decoding_message_size(64 << 20);
    let mut stream = client.snapshot(pb::SnapshotRequest {}).await.map_err(|error| to_error(&error))?.into_inner();

    let partial = PartialFile::beside(&args.file);
    let path = &partial.0;
    let mut file = std::fs::File::create(path).with_context(|| format!("creating {}", path.display()))?;
    let mut size = 0;
    let mut remaining = u64::MAX;
    while let Some(chunk) = stream.message().await.map_err(|error| to_error(&error))? {
        file.write_all(&chunk.blob).with_context(|| format!("writing {}", path.display()))?;
        size += chunk.blob.len();
        remaining = chunk.remaining_bytes;
    }
    ensure!(remaining == 0, "the snapshot stream ended {remaining} bytes early; try again");

    let status = skiff_store::snapshot_status(path)?;
    let committed = AtomicFile::new(&args.file, Durability::OldOrNew).via(path.clone()).commit(&file);
    committed.with_context(|| format!("writing {}", args.file.display()))?;

    println!(
        "saved {} at revision {}, {size} bytes, to {}",
        skiff_types::plural::count(status.keys, "key"),
        status.revision,
        args.file.display()
    );
    Ok(())
}

/// A partially written file, deleted on drop.
struct PartialFile(PathBuf);

impl PartialFile {
    fn beside(file: &Path) -> Self {
        let mut name = file.as_os_str().to_owned();
        name.push(".part");
        PartialFile(name.into())
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}
