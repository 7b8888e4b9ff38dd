//! Offline tools: snapshot export and restore, data directory verification, and recovery from quorum loss.
//!
//! An exported snapshot is the store's snapshot file, padded to a multiple of 512 bytes and followed by its SHA-256,
//! which is the framing that etcd's clients expect.

use crate::command::decode_batch;
use crate::config::{self, InitialCluster, Peer};
use crate::disk::dir_lock::DirLock;
use crate::disk::files::RealDisk;
use crate::disk::log::Log;
use crate::disk::record;
use crate::kv::sweep::Hasher;
use crate::machine::Machine;
use crate::snapshots::file as snapshot;
use crate::types::*;
use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use prost::Message as _;
use raft::eraftpb::{ConfState, EntryType};
use sha2::{Digest as _, Sha256};
use skiff_proto::store::{SnapshotHeader, SnapshotPairs};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const BLOCK_BYTES: usize = 512;
const CHECKSUM_BYTES: usize = 32;

/// Encodes a snapshot with its padding and checksum, as it is consumed. Each chunk comes with the remaining bytes.
pub(crate) fn chunks(header: SnapshotHeader, records: Vec<SnapshotPairs>) -> impl Iterator<Item = (u64, Bytes)> + Send {
    let sizes = records.iter().map(SnapshotPairs::encoded_len).chain([header.encoded_len()]);
    let size: usize = sizes.map(|size| record::HEADER + size).sum();
    let mut remaining = size.next_multiple_of(BLOCK_BYTES) + CHECKSUM_BYTES;

    let encoded_records = records.into_iter().map(|record| record.encode_to_vec());
    let mut payloads = [header.encode_to_vec()].into_iter().chain(encoded_records);
    let mut hasher = Sha256::new();

    std::iter::from_fn(move || {
        let mut data = Vec::new();
        match payloads.next() {
            Some(payload) => record::push(&mut data, &payload),
            None => data.resize(remaining.checked_sub(CHECKSUM_BYTES)?, 0),
        }

        hasher.update(&data);
        if remaining - data.len() == CHECKSUM_BYTES {
            data.extend_from_slice(&hasher.finalize_reset());
        }
        remaining -= data.len();
        Some((remaining as u64, data.into()))
    })
}

/// Reads an exported snapshot, verifying its checksum and every record.
fn load(file: &Path) -> anyhow::Result<Machine> {
    let mut data: Bytes =
        std::fs::read(file).with_context(|| format!("reading the snapshot {}", file.display()))?.into();
    let damaged = || format!("{} is not a complete snapshot of Skiff's store", file.display());

    ensure!(
        data.len() > CHECKSUM_BYTES && data.len() % BLOCK_BYTES == CHECKSUM_BYTES,
        "{}: its size is {} bytes",
        damaged(),
        data.len()
    );
    let checksum = data.split_off(data.len() - CHECKSUM_BYTES);
    ensure!(Sha256::digest(&data)[..] == *checksum, "{}: its checksum is wrong", damaged());

    let (header, pairs) = snapshot::parse(&data).map_err(|error| anyhow::anyhow!("{}: {error}", damaged()))?;
    Ok(Machine::restore(header, pairs))
}

/// Summary of a snapshot.
#[derive(Debug, Clone)]
pub struct SnapshotStatus {
    /// Hash of all readable data.
    pub hash: u32,
    pub revision: Revision,
    pub compacted: Revision,
    pub keys: usize,
    pub leases: usize,
    pub size_bytes: u64,
    pub members: Vec<Member>,
}

/// Verifies a snapshot file and summarizes it.
pub fn snapshot_status(file: &Path) -> anyhow::Result<SnapshotStatus> {
    let machine = load(file)?;
    Ok(SnapshotStatus {
        hash: digest(&machine),
        revision: machine.kv.revision(),
        compacted: machine.kv.compacted(),
        keys: live_keys(&machine),
        leases: machine.kv.leases().count(),
        size_bytes: std::fs::metadata(file)?.len(),
        members: machine.members.into_values().collect(),
    })
}

/// Keys that are not deleted.
fn live_keys(machine: &Machine) -> usize {
    let request = RangeRequest { range: KeyRange::prefix(""), count_only: true, ..Default::default() };
    machine.kv.range(&request).map_or(0, |response| response.count)
}

fn digest(machine: &Machine) -> u32 {
    let mut hasher = Hasher::new(machine.kv.compacted(), machine.kv.revision());
    let (pairs, _) = machine.kv.chunk_after(None, usize::MAX, machine.kv.revision());
    for pair in pairs.iter() {
        hasher.feed(pair);
    }
    hasher.finish()
}

/// Options for restoring a snapshot as a new cluster.
#[derive(Clone, Debug)]
pub struct RestoreOptions {
    /// Must not hold a member's data.
    pub data_dir: PathBuf,
    /// All members of the new cluster. Each restores the same file with the same list.
    pub initial: Vec<Peer>,
    pub initial_token: String,
    /// This member's address in `initial`.
    pub peer_addr: String,
    /// Added to the revision, so that no client sees a known revision with different contents.
    pub revision_bump: u64,
}

/// Creates the data directory of a new cluster's member from a snapshot. All earlier history counts as compacted, so
/// that watchers resync.
pub fn restore(file: &Path, options: &RestoreOptions) -> anyhow::Result<MemberId> {
    let dir = &options.data_dir;
    ensure!(
        !config::has_data(dir),
        "{} already holds a member's data; specify a directory that does not exist yet",
        dir.display()
    );

    let mut machine = load(file)?;
    let group = InitialCluster::new(&options.initial, &options.initial_token);
    let id = group.find(&options.peer_addr)?;

    machine = drop_history(machine, options.revision_bump);
    group.seed_machine(&mut machine);
    init_data_dir(dir, machine, group.cluster_id, id)?;
    Ok(id)
}

/// Creates the data directory of a group of one from a snapshot, at the revision that `revision` returns for the
/// snapshot's. The member announces its name and addresses when it starts.
pub fn restore_alone(file: &Path, dir: &Path, revision: &dyn Fn(Revision) -> Revision) -> anyhow::Result<()> {
    let machine = load(file)?;
    let current = machine.kv.revision();
    let mut machine = drop_history(machine, revision(current).saturating_sub(current));

    let unnamed = Peer { name: String::new(), addr: String::new() };
    let group = InitialCluster::new(&[unnamed], &rand::random::<u64>().to_string());
    group.seed_machine(&mut machine);
    init_data_dir(dir, machine, group.cluster_id, group.find("")?)
}

/// Keeps members from starting on a data directory until it is dropped.
pub struct Reservation(#[expect(dead_code, reason = "only needs to stay open")] Option<DirLock>);

/// Fails if a member runs on the directory.
pub fn reserve(dir: &Path) -> anyhow::Result<Reservation> {
    DirLock::try_acquire(dir).map(Reservation)
}

/// Bumps the revision and drops history and sessions. Removed members are forgotten too, because the new group's
/// machines may reuse their keys.
fn drop_history(machine: Machine, bump: u64) -> Machine {
    let header = machine.header(0);
    let revision = header.revision + bump;
    let header = skiff_proto::store::SnapshotHeader {
        revision,
        compacted: if bump > 0 { revision } else { header.revision },
        sessions: Vec::new(),
        alarms: Vec::new(),
        removed_keys: Vec::new(),
        ..header
    };

    let all_keys = KeyRange::prefix("");
    let request = RangeRequest { range: all_keys, ..Default::default() };
    let live = machine.kv.range(&request).map(|response| response.kvs).unwrap_or_default();
    Machine::restore(header, live)
}

fn init_data_dir(dir: &Path, machine: Machine, cluster_id: u64, id: MemberId) -> anyhow::Result<()> {
    let disk =
        RealDisk::new(dir.to_owned()).with_context(|| format!("creating the data directory {}", dir.display()))?;
    snapshot::write_owned(&disk, machine, cluster_id).context("writing the first snapshot")?;
    config::write_identity(&disk, cluster_id, id, &[])
}

/// The result of verifying a data directory.
#[derive(Debug, Clone)]
pub struct VerifyReport {
    pub cluster_id: u64,
    pub member_id: MemberId,
    /// Of the newest snapshot.
    pub snapshot_index: u64,
    /// First and last log entry after the snapshot, if any.
    pub entries: Option<(u64, u64)>,
    pub committed: u64,
    pub term: Term,
    /// With the entire log applied, since a member learns only later which of its last entries were committed.
    pub revision: Revision,
    pub hash: u32,
    /// Bytes of a torn write at the end of the log; the next start truncates them.
    pub torn_bytes: usize,
}

/// The contents of a data directory, loaded read-only.
struct LoadedDir {
    report: VerifyReport,
    machine: Machine,
    /// Until this is dropped, no member can start on the directory.
    _lock: Option<DirLock>,
}

fn read_dir(dir: &Path) -> anyhow::Result<LoadedDir> {
    ensure!(config::has_data(dir), "{} holds no member's data", dir.display());
    let lock = DirLock::try_acquire(dir)?;
    inspect(dir, lock).with_context(|| format!("the data directory {}", dir.display()))
}

fn inspect(dir: &Path, lock: Option<DirLock>) -> anyhow::Result<LoadedDir> {
    let disk = Arc::new(RealDisk::new(dir.to_owned())?);
    let (cluster_id, member_id) = config::read_identity(&*disk)?;

    let file = snapshot::newest(&*disk)?
        .context("no snapshot found, although every member starts with one: files are missing")?;
    let (header, pairs) = snapshot::read(&*disk, &file)?;
    ensure!(header.cluster_id == cluster_id, "the snapshot {file} belongs to another cluster");
    let mut machine = Machine::restore(header, pairs);

    let log = Log::inspect(disk)?;
    log.check_no_gap(machine.index)?;
    let snapshot_index = machine.index;
    let entries: Vec<_> = log.entries.into_iter().filter(|entry| entry.index > snapshot_index).collect();
    if let Some(first) = entries.first() {
        ensure!(
            first.index == snapshot_index + 1,
            "the log begins at entry {} and the snapshot ends at {snapshot_index}: part of the log is missing",
            first.index
        );
    }

    let committed = log.hard_state.commit.max(snapshot_index);
    let range = entries.first().zip(entries.last()).map(|(first, last)| (first.index, last.index));
    for entry in entries {
        if entry.get_entry_type() == EntryType::EntryNormal {
            let commands =
                decode_batch(entry.data.clone()).with_context(|| format!("entry {} of the log", entry.index))?;
            for command in &commands {
                machine.apply(entry.index, entry.term, command);
            }
        }
        machine.index = entry.index;
        machine.term = entry.term;
    }

    let report = VerifyReport {
        cluster_id,
        member_id,
        snapshot_index,
        entries: range,
        committed,
        term: log.hard_state.term.max(machine.term),
        revision: machine.kv.revision(),
        hash: digest(&machine),
        torn_bytes: log.torn_bytes,
    };
    Ok(LoadedDir { report, machine, _lock: lock })
}

/// Verifies every record in a stopped member's data directory without changing anything.
pub fn verify(dir: &Path) -> anyhow::Result<VerifyReport> {
    read_dir(dir).map(|loaded| loaded.report)
}

/// The plan or result of a recovery.
#[derive(Debug, Clone)]
pub struct Recovery {
    pub report: VerifyReport,
    /// Backup location of the original directory.
    pub backup: PathBuf,
    /// Members that will have to join again, with empty directories.
    pub lost: Vec<Member>,
    /// Entries at the end of the log that are not known to be committed. They are retained, because some may have been
    /// acknowledged.
    pub uncertain_entries: u64,
}

/// Turns a member's data into a single-member group after permanent quorum loss. Without `should_execute`, a dry run.
/// The new group gets a new id, so that survivors of the old one cannot disturb it.
pub fn recover(dir: &Path, peer_addr: Option<&str>, should_execute: bool) -> anyhow::Result<Recovery> {
    recover_at(dir, peer_addr, should_execute, None)
}

/// As [`recover`]. With `revision`, the group continues at the revision that it returns for the current one, and
/// earlier history counts as compacted.
pub fn recover_at(
    dir: &Path,
    peer_addr: Option<&str>,
    should_execute: bool,
    revision: Option<&dyn Fn(Revision) -> Revision>,
) -> anyhow::Result<Recovery> {
    let LoadedDir { report, mut machine, _lock } = read_dir(dir)?;
    let id = report.member_id;
    let mut member = machine.members.get(&id).cloned().with_context(|| {
        format!(
            "member {id:x} is not in its group's member list: it was removed, so its data cannot be used for a recovery"
        )
    })?;

    if let Some(addr) = peer_addr {
        member.peer_addr = addr.to_owned();
    }
    member.learner = false;

    let lost = machine.members.values().filter(|member| member.id != id).cloned().collect();
    let last = report.entries.map_or(report.snapshot_index, |(_, last)| last);
    let recovery =
        Recovery { backup: backup_path(dir)?, lost, uncertain_entries: last.saturating_sub(report.committed), report };
    if !should_execute {
        return Ok(recovery);
    }

    std::fs::rename(dir, &recovery.backup)
        .with_context(|| format!("backing up {} as {}", dir.display(), recovery.backup.display()))?;
    if let Some(next) = revision {
        let current = machine.kv.revision();
        machine = drop_history(machine, next(current).saturating_sub(current));
    }

    let revision = machine.kv.revision();
    machine.conf_state = ConfState { voters: vec![id], ..Default::default() };
    machine.members = [(id, member)].into();
    machine.alarms.clear();
    // Members of the old group, removed or not, may join with their old keys.
    machine.removed_keys.clear();
    // A new term, so that nothing from the old group counts as newer.
    machine.term = recovery.report.term + 1;
    machine.index += 1;

    let cluster_id = rand::random_range(1..u64::MAX);
    init_data_dir(dir, machine, cluster_id, id).with_context(|| {
        format!(
            "the recovery failed partway at revision {revision}; the data is intact in {}: move it back and try again",
            recovery.backup.display()
        )
    })?;
    Ok(recovery)
}

fn backup_path(dir: &Path) -> anyhow::Result<PathBuf> {
    let name = dir.file_name().and_then(|name| name.to_str()).context("the data directory has no name")?;
    for number in 1..1000 {
        let backup = dir.with_file_name(format!("{name}.before-recovery-{number}"));
        if !backup.exists() {
            return Ok(backup);
        }
    }
    bail!("there are a thousand backups beside {} already", dir.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A group with the single member `1`, from which another was removed.
    fn with_a_removed_member() -> Machine {
        let mut machine = Machine::new();
        (machine.index, machine.term) = (1, 1);
        machine.conf_state = ConfState { voters: vec![1], ..Default::default() };
        machine.members = [(1, Member { id: 1, key_hash: "mine".into(), ..Default::default() })].into();
        machine.removed_keys = vec!["gone".into()];
        machine
    }

    #[test]
    fn restore_forgets_removed_members() {
        for bump in [0, 1_000_000] {
            assert_eq!(drop_history(with_a_removed_member(), bump).removed_keys, Vec::<String>::new());
        }
    }

    #[test]
    fn recovery_forgets_removed_members() {
        let temporary = skiff_test_support::temp_dir("store-recover");
        let base = temporary.path().to_owned();
        let dir = base.join("store");
        init_data_dir(&dir, with_a_removed_member(), 7, 1).unwrap();

        assert_eq!(read_dir(&dir).unwrap().machine.removed_keys, ["gone"]);
        recover(&dir, None, true).unwrap();
        let machine = read_dir(&dir).unwrap().machine;
        assert_eq!(machine.removed_keys, Vec::<String>::new());
        assert_eq!(machine.members[&1].key_hash, "mine", "it is the same member");
    }
}
