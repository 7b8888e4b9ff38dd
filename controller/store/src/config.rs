//! Configuration of a store member (one Raft replica), and the member and cluster ids stored in its data directory.
//!
//! The identity is a member id and a cluster id, generated once and persisted. Names and addresses may change with
//! every start.

use crate::command::{COMMAND_FORMAT, member_from_pb, member_to_pb};
use crate::disk::files::Disk;
use crate::disk::record;
use crate::machine::Machine;
use crate::peers::transport;
use crate::snapshots::file as snapshot;
use crate::trust::tls::PeerTls;
use crate::types::*;
use anyhow::{Context as _, bail};
use prost::Message as _;
use raft::eraftpb::ConfState;
use rand::RngExt as _;
use skiff_proto::store as pb;
use std::path::PathBuf;

/// Name of the identity file.
const IDENTITY: &str = "identity";

/// Startup configuration of a member. The default is one in-memory member without peers.
#[derive(Default)]
pub struct Config {
    /// The data directory; `None` stores data in memory.
    pub dir: Option<PathBuf>,
    /// Display name.
    pub name: String,
    /// `host:port` at which peers reach this member.
    pub peer_addr: String,
    /// Advertised to the other members; opaque to the store.
    pub client_addr: String,
    /// The bound listener for peers; None disables the peer server.
    pub listener: Option<std::net::TcpListener>,
    /// None: plain connections, for loopback.
    pub tls: Option<PeerTls>,
    /// Peer addresses of a running group to join. If empty, a member without data creates a new group.
    pub join: Vec<String>,
    /// A host at which to look for members whose recorded addresses fail. It needs members that are bound to keys.
    pub contact_host: Option<String>,
    /// All initial members of a new group, including this one; every member must get the same list. Empty for a single
    /// member.
    pub initial: Vec<Peer>,
    /// Distinguishes new groups that have the same addresses.
    pub initial_token: String,
    /// Joins without a vote, until it is promoted.
    pub learner: bool,
    pub limits: Limits,
}

/// An initial member of a new group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub name: String,
    /// `host:port`.
    pub addr: String,
}

/// When history is dropped, and how large the store may grow.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Minimum number of revisions of history to retain.
    pub history_revisions: usize,
    /// Size of history above which it is compacted earlier.
    pub history_bytes: usize,
    /// History older than this is always compacted; `None` for no age limit.
    pub history_age: Option<std::time::Duration>,
    /// Bytes of all versions together, above which only deletes and compaction are accepted; 0 for no limit.
    pub quota_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Limits { history_revisions: 5_000, history_bytes: 64 << 20, history_age: None, quota_bytes: 2 << 30 }
    }
}

/// Whether `dir` already holds a member's data, in which case the join settings are ignored.
pub fn has_data(dir: &std::path::Path) -> bool {
    dir.join(IDENTITY).exists()
}

/// The identity stored in the data directory.
pub struct Identity {
    pub cluster_id: u64,
    pub member: Member,
    /// The members at the time this one joined; its only known peers until its first snapshot.
    pub seeds: Vec<Member>,
}

impl Identity {
    /// Reads the identity, or creates one by bootstrapping or joining a group.
    pub async fn open(disk: &dyn Disk, config: &Config) -> anyhow::Result<Identity> {
        let mut member = Member {
            id: 0,
            name: config.name.clone(),
            peer_addr: config.peer_addr.clone(),
            client_addr: config.client_addr.clone(),
            learner: false,
            key_hash: config.tls.as_ref().and_then(PeerTls::bound_key).unwrap_or_default(),
        };

        if disk.list()?.iter().any(|name| name == IDENTITY) {
            let (cluster_id, id) = read_identity(disk)?;
            member.id = id;
            return Ok(Identity { cluster_id, member, seeds: read_seeds(disk)? });
        }

        if !config.initial.is_empty() {
            let group = InitialCluster::new(&config.initial, &config.initial_token);
            member.id = group.find(&config.peer_addr)?;
            let mut machine = Machine::new();
            group.seed_machine(&mut machine);
            snapshot::write_owned(disk, machine, group.cluster_id).context("writing the first snapshot")?;
            write_identity(disk, group.cluster_id, member.id, &[])?;
            return Ok(Identity { cluster_id: group.cluster_id, member, seeds: Vec::new() });
        }

        member.id = rand::rng().random_range(1..u64::MAX);
        if config.join.is_empty() {
            let cluster_id = rand::rng().random_range(1..u64::MAX);
            bootstrap(disk, cluster_id, &member)?;
            write_identity(disk, cluster_id, member.id, &[])?;
            return Ok(Identity { cluster_id, member, seeds: Vec::new() });
        }

        member.learner = config.learner;
        let (cluster_id, seeds, id) = transport::join(&config.join, config.tls.as_ref(), &member).await?;
        member.id = id;
        write_identity(disk, cluster_id, member.id, &seeds)?;
        Ok(Identity { cluster_id, member, seeds })
    }
}

/// Bootstraps a group with a snapshot at index 1 in which this member is the only voter, so later members also start
/// from a snapshot.
fn bootstrap(disk: &dyn Disk, cluster_id: u64, member: &Member) -> anyhow::Result<()> {
    let mut machine = Machine::new();
    machine.index = 1;
    machine.term = 1;
    machine.conf_state = ConfState { voters: vec![member.id], ..Default::default() };
    machine.members.insert(member.id, member.clone());
    snapshot::write_owned(disk, machine, cluster_id).context("writing the first snapshot")?;
    Ok(())
}

/// A statically bootstrapped group. Ids are derived from the addresses, so all members compute the same ones without
/// communicating.
pub struct InitialCluster {
    pub cluster_id: u64,
    members: Vec<Member>,
}

impl InitialCluster {
    pub fn new(peers: &[Peer], token: &str) -> Self {
        let mut addrs: Vec<_> = peers.iter().map(|peer| peer.addr.as_str()).collect();
        addrs.sort_unstable();
        let members = peers.iter().map(|peer| Member {
            id: digest(&[token, "member", &peer.addr]),
            name: peer.name.clone(),
            peer_addr: peer.addr.clone(),
            client_addr: String::new(),
            learner: false,
            // Each member announces its key hash at startup.
            key_hash: String::new(),
        });

        InitialCluster { cluster_id: digest(&[token, "cluster", &addrs.join(",")]), members: members.collect() }
    }

    /// The id of the member at this address.
    pub fn find(&self, addr: &str) -> anyhow::Result<MemberId> {
        let id = self.members.iter().find(|member| member.peer_addr == addr).map(|member| member.id);
        id.with_context(|| {
            let addresses: Vec<_> = self.members.iter().map(|member| member.peer_addr.as_str()).collect();
            format!("this member's peer address {addr} is not in the initial cluster ({})", addresses.join(", "))
        })
    }

    /// Sets the machine's members, as if by a first log entry.
    pub fn seed_machine(&self, machine: &mut Machine) {
        machine.index = 1;
        machine.term = 1;
        machine.conf_state =
            ConfState { voters: self.members.iter().map(|member| member.id).collect(), ..Default::default() };
        machine.members = self.members.iter().map(|member| (member.id, member.clone())).collect();
    }
}

/// A deterministic, nonzero id.
fn digest(parts: &[&str]) -> u64 {
    use sha2::Digest as _;
    let mut hasher = sha2::Sha256::new();
    for part in parts {
        hasher.update((part.len() as u64).to_be_bytes());
        hasher.update(part.as_bytes());
    }
    let sum = hasher.finalize();
    let mut number = [0; 8];
    number.copy_from_slice(&sum[..8]);
    (u64::from_be_bytes(number) >> 1).max(1)
}

/// Writes this member's identity, followed by one record per seed member.
pub fn write_identity(disk: &dyn Disk, cluster_id: u64, id: MemberId, seeds: &[Member]) -> anyhow::Result<()> {
    write_identity_as(COMMAND_FORMAT, disk, (cluster_id, id), seeds)
}

/// An identity of this format describes the same data as one of format 2, but releases before 0.2 reject it.
const LOCKED_FORMAT: u32 = 3;
const _: () = assert!(COMMAND_FORMAT < LOCKED_FORMAT, "the next format of commands is 4");

/// COMPAT(0.1): makes those releases exit when they are started on this member's data. Atomic, and harmless to repeat.
///
/// # Errors
/// A member runs on the directory, or its identity cannot be read or replaced.
pub fn lock_out_old_releases(dir: &std::path::Path) -> anyhow::Result<()> {
    let _lock = crate::disk::dir_lock::DirLock::try_acquire(dir)?;
    let disk = crate::disk::files::RealDisk::new(dir.to_owned())?;
    write_identity_as(LOCKED_FORMAT, &disk, read_identity(&disk)?, &read_seeds(&disk)?)
}

fn write_identity_as(format: u32, disk: &dyn Disk, ids: (u64, MemberId), seeds: &[Member]) -> anyhow::Result<()> {
    let (cluster_id, id) = ids;
    let mut file = Vec::new();
    record::push(&mut file, format!("{format} {cluster_id:x} {id:x}").as_bytes());
    for seed in seeds {
        record::push(&mut file, &member_to_pb(seed).encode_to_vec());
    }

    let temp_name = "tmp-identity";
    disk.remove(temp_name)?;
    disk.append(temp_name, &file)?;
    disk.sync(temp_name)?;
    disk.rename(temp_name, IDENTITY).context("writing this member's identity")
}

pub fn read_identity(disk: &dyn Disk) -> anyhow::Result<(u64, MemberId)> {
    let data = disk.read(IDENTITY).context("reading this member's identity")?;
    let record::ReadResult::Record(text, _) = record::next(&data, 0) else {
        bail!(
            "the file `{IDENTITY}` in the data directory is damaged. Set this member's store aside (on a server: `skiff start-empty server`) and let it join again, or restore a backup if it has no peers (`skiff backup restore`)"
        )
    };

    let text = String::from_utf8_lossy(text).into_owned();
    let mut fields = text.split(' ');
    let format: u32 = fields.next().and_then(|field| field.parse().ok()).unwrap_or(u32::MAX);

    if format > LOCKED_FORMAT {
        bail!(
            "this data directory was written by a newer version of Skiff (format {format}, this version knows {LOCKED_FORMAT}); use that version, or another directory"
        );
    }
    if format < 2 {
        bail!(
            "this data directory was written by a development version of Skiff whose log format is no longer supported; use that version, or another directory"
        );
    }

    let mut number = || fields.next().and_then(|field| u64::from_str_radix(field, 16).ok());
    match (number(), number()) {
        (Some(cluster_id), Some(id)) => Ok((cluster_id, id)),
        _ => bail!("the file `{IDENTITY}` in the data directory is malformed: {text:?}"),
    }
}

/// The seed members; empty in a directory that predates them.
fn read_seeds(disk: &dyn Disk) -> anyhow::Result<Vec<Member>> {
    let data = disk.read(IDENTITY).context("reading this member's identity")?;
    let mut seeds = Vec::new();
    let mut offset = 0;
    while let record::ReadResult::Record(payload, next_offset) = record::next(&data, offset) {
        if offset > 0 {
            seeds.push(member_from_pb(pb::MemberRecord::decode(payload).context("the members that this one joined")?));
        }
        offset = next_offset;
    }
    Ok(seeds)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::files::MemoryDisk;

    #[test]
    fn identity_and_seeds_round_trip() {
        let disk = MemoryDisk::default();
        let seed = |id: u64| Member { id, peer_addr: format!("10.0.0.{id}:2380"), ..Default::default() };
        let check = |seeds: &[Member]| {
            write_identity(&disk, 0xc1, 7, seeds).unwrap();
            assert_eq!(read_identity(&disk).unwrap(), (0xc1, 7));
            assert_eq!(read_seeds(&disk).unwrap(), seeds);
        };

        check(&[]);
        check(&[seed(1), seed(2)]);
    }
}
