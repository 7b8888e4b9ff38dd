//! The Raft write-ahead log: segments of checksummed records, with one record and one sync per batch.
//!
//! A batch holds Raft entries and optionally the hard state. An entry at an existing index replaces it and all later
//! ones, so written data is never overwritten. Every segment starts with the hard state, so old segments can simply be
//! deleted.
//!
//! A background thread preallocates segments with zeros. Writing into them changes no metadata, so a sync waits only
//! for this file's data. One record per batch makes crashes recoverable: a batch's pages may reach the disk in any
//! order, so an incomplete record is a batch that was never acknowledged, and nothing can follow it.

use crate::disk::background;
use crate::disk::files::Disk;
use crate::disk::record::{self, ReadResult};
use crate::sizes::Sizes;
use prost::Message as _;
use raft::eraftpb::{Entry, HardState};
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError};

/// Approximate encoding overhead per entry.
const ITEM_BYTES: usize = 32;
/// Buffer capacity retained between batches.
const BUFFER_BYTES: usize = 4 << 20;
/// File name of the next segment while it is preallocated.
const NEXT_SEGMENT_FILE: &str = "tmp-segment";
const KIND_ENTRY: u8 = 1;
const KIND_HARD_STATE: u8 = 2;
pub const PREFIX: &str = "log-";

/// An error while reading the log.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("reading {file}: {source}")]
    Io { file: String, source: io::Error },
    #[error(
        "{file} is damaged at byte {offset} and valid records follow: this is not a torn write. Set this member's store aside (on a server: `skiff start-empty server`) and let it join again, or restore a backup if it has no peers (`skiff backup restore`)"
    )]
    Damaged { file: String, offset: usize },
    #[error("{file} has no entries between {last}, where the newest snapshot ends, and {next}: part of it is missing")]
    Gap { file: String, last: u64, next: u64 },
}

/// The contents of the log when it was opened.
pub struct RecoveredLog {
    pub hard_state: HardState,
    /// Contiguous, ascending.
    pub entries: Vec<Entry>,
    /// Bytes of a torn tail that were truncated.
    pub torn_bytes: usize,
}

struct Segment {
    name: String,
    number: u64,
    bytes: usize,
    /// Preallocated bytes; writing beyond them extends the file.
    preallocated: usize,
    last_index: u64,
}

/// The writer.
pub struct Log {
    disk: Arc<dyn Disk>,
    segments: Vec<Segment>,
    hard_state: HardState,
    next_segment: NextSegment,
    /// Preallocation failed because the disk is full.
    out_of_space: bool,
    buffer: Vec<u8>,
    sizes: Sizes,
}

/// Preallocation state of the next segment.
enum NextSegment {
    /// Not started, or failed.
    None,
    Preallocating(Receiver<io::Result<()>>),
    Ready,
}

impl Log {
    /// Reads every segment and truncates a torn tail.
    pub fn open(disk: Arc<dyn Disk>) -> Result<(Log, RecoveredLog), LogError> {
        Log::read(disk, true)
    }

    /// As [`Log::open`], with segments of other sizes.
    #[cfg(simulation)]
    pub fn open_sized(disk: Arc<dyn Disk>, sizes: Sizes) -> Result<(Log, RecoveredLog), LogError> {
        Log::open(disk).map(|(log, recovered)| (Log { sizes, ..log }, recovered))
    }

    /// Reads every segment without modifying anything.
    pub fn inspect(disk: Arc<dyn Disk>) -> Result<RecoveredLog, LogError> {
        Log::read(disk, false).map(|(_, recovered)| recovered)
    }

    fn read(disk: Arc<dyn Disk>, should_truncate: bool) -> Result<(Log, RecoveredLog), LogError> {
        let io_error = |file: &str| {
            let file = file.to_owned();
            move |source| LogError::Io { file, source }
        };
        let names: Vec<_> = disk
            .list()
            .map_err(io_error("the directory"))?
            .into_iter()
            .filter(|name| name.starts_with(PREFIX))
            .collect();

        let mut log = Log {
            disk: disk.clone(),
            segments: Vec::new(),
            hard_state: HardState::default(),
            next_segment: NextSegment::None,
            out_of_space: false,
            buffer: Vec::new(),
            sizes: Sizes::default(),
        };
        let mut recovered = RecoveredLog { hard_state: HardState::default(), entries: Vec::new(), torn_bytes: 0 };

        for (i, name) in names.iter().enumerate() {
            let data = disk.read(name).map_err(io_error(name))?;
            let number = u64::from_str_radix(&name[PREFIX.len()..], 16).unwrap_or(0);
            let mut segment = Segment { name: name.clone(), number, bytes: 0, preallocated: data.len(), last_index: 0 };

            let mut offset = 0;
            loop {
                match record::next(&data, offset) {
                    ReadResult::End => break,
                    ReadResult::Record(payload, next_offset) => {
                        if !recovered.replay_batch(payload, &mut segment, name)? {
                            return Err(LogError::Damaged { file: name.clone(), offset });
                        }
                        offset = next_offset;
                    }
                    ReadResult::Bad if i + 1 == names.len() && record::is_torn_tail(&data, offset) => {
                        recovered.torn_bytes = data.len() - offset;
                        if should_truncate && !bug!("torn_tail_kept") {
                            disk.truncate(name, offset as u64).map_err(io_error(name))?;
                        }
                        break;
                    }
                    ReadResult::Bad => return Err(LogError::Damaged { file: name.clone(), offset }),
                }
            }

            segment.bytes = if bug!("torn_tail_kept") { offset + recovered.torn_bytes } else { offset };
            log.segments.push(segment);
        }

        log.hard_state = recovered.hard_state.clone();
        Ok((log, recovered))
    }

    /// Appends and syncs; everything is durable on return. After an [`is_full`] error nothing counts as written, and
    /// the call may be retried. Any other error is fatal.
    pub fn append(&mut self, entries: &[Entry], hard_state: Option<&HardState>) -> io::Result<()> {
        // The injected bug: term and vote are written only when they change, so they are lost with the segment.
        let stored_vote = (self.hard_state.term, self.hard_state.vote);
        let hard_state = hard_state
            .filter(|state| !bug!("hard_state_not_in_new_segment") || (state.term, state.vote) != stored_vote);
        if let Some(state) = hard_state {
            self.hard_state = state.clone();
            if bug!("vote_not_persisted") {
                self.hard_state.vote = 0;
            }
        }

        let bytes: usize = entries.iter().map(|entry| entry.data.len() + ITEM_BYTES).sum();
        if self.needs_new_segment(bytes) {
            self.begin_segment()?;
        }

        let is_new_segment = self.segments.last().is_some_and(|segment| segment.bytes == 0);
        self.buffer.clear();
        record::push_with(&mut self.buffer, |buffer| {
            if (is_new_segment && !bug!("hard_state_not_in_new_segment")) || hard_state.is_some() {
                push(buffer, KIND_HARD_STATE, &self.hard_state);
            }
            for entry in entries {
                push(buffer, KIND_ENTRY, entry);
            }
        });
        if bug!("hard_state_not_in_new_segment") && entries.is_empty() && hard_state.is_none() {
            return Ok(());
        }

        let Some(segment) = self.segments.last_mut() else { return Ok(()) };
        if let Err(error) = self.disk.write_at(&segment.name, segment.bytes as u64, &self.buffer) {
            if is_full(&error) && !bug!("part_of_a_batch_left_behind") {
                // Removes the partial write, in case the next attempt goes to another segment.
                self.disk.truncate(&segment.name, segment.bytes as u64).map_err(fatal)?;
                segment.preallocated = segment.bytes;
            }
            return Err(error);
        }

        if !bug!("append_without_sync") {
            self.disk.sync(&segment.name).map_err(fatal)?;
        }

        segment.bytes += self.buffer.len();
        // Releases the memory of an unusually large batch.
        self.buffer.shrink_to(BUFFER_BYTES);
        if let Some(last) = entries.last() {
            segment.last_index = last.index;
        }
        Ok(())
    }

    /// Whether appending `bytes` should start a new segment: once this one's preallocated space is used up and the next
    /// is ready, or in any case once this one is too large.
    fn needs_new_segment(&mut self, bytes: usize) -> bool {
        if self.segments.is_empty() {
            return true;
        }
        // A full disk must be detected while this segment still has space, which is the reserve for deletions.
        if !self.out_of_space || matches!(self.next_segment, NextSegment::Preallocating(_)) {
            self.poll_preallocation();
        }

        self.segments.last().is_some_and(|segment| {
            let overflows = segment.bytes + bytes > segment.preallocated;
            let is_next_ready = matches!(self.next_segment, NextSegment::Ready);
            overflows && (is_next_ready || segment.bytes >= self.sizes.segment_bytes())
        })
    }

    /// Whether the disk has no space for the next segment. The rest of the current one still accepts batches.
    pub fn is_out_of_space(&self) -> bool {
        self.out_of_space
    }

    /// Starts preallocating the next segment unless it is ready or in progress; a later call picks up the result.
    pub fn poll_preallocation(&mut self) {
        match &self.next_segment {
            NextSegment::Preallocating(preallocated) => match preallocated.try_recv() {
                Ok(Ok(())) => {
                    self.next_segment = NextSegment::Ready;
                    self.out_of_space = false;
                }
                Ok(Err(error)) => {
                    self.next_segment = NextSegment::None;
                    self.out_of_space = is_full(&error);
                }
                Err(TryRecvError::Disconnected) => self.next_segment = NextSegment::None,
                Err(TryRecvError::Empty) => {}
            },
            NextSegment::None => self.start_preallocation(),
            NextSegment::Ready => self.out_of_space = false,
        }
    }

    fn begin_segment(&mut self) -> io::Result<()> {
        let number = self.segments.last().map_or(1, |segment| segment.number + 1);
        let name = format!("{PREFIX}{number:016x}");

        let is_preallocated = match std::mem::replace(&mut self.next_segment, NextSegment::None) {
            NextSegment::Ready => true,
            NextSegment::Preallocating(preallocated) => {
                background::wait(&preallocated).is_some_and(|preallocated| preallocated.is_ok())
            }
            NextSegment::None => false,
        };

        let preallocated = if is_preallocated { self.sizes.segment_bytes() } else { self.sizes.first_segment_bytes };
        if is_preallocated {
            self.disk.rename(NEXT_SEGMENT_FILE, &name)?;
        } else {
            // The first segment, or one whose preallocation failed.
            self.disk
                .create_zeroed(&name, self.sizes.first_segment_bytes)
                .inspect_err(|error| self.out_of_space = is_full(error))?;
        }

        self.segments.push(Segment { name, number, bytes: 0, preallocated, last_index: 0 });
        self.start_preallocation();
        Ok(())
    }

    fn start_preallocation(&mut self) {
        let (sender, preallocated) = std::sync::mpsc::channel();
        let disk = self.disk.clone();
        let bytes = self.sizes.segment_bytes();
        let started = background::run("store-segment", move || {
            let _ = sender.send(disk.create_zeroed(NEXT_SEGMENT_FILE, bytes));
        });
        if started.is_ok() {
            self.next_segment = NextSegment::Preallocating(preallocated);
        }
    }

    /// Starts a new segment early, so that the current one can be dropped. Does nothing until the next one is
    /// preallocated, which leaves the reserve of a full disk alone.
    pub fn close_segment(&mut self) -> io::Result<()> {
        self.poll_preallocation();
        if !matches!(self.next_segment, NextSegment::Ready) {
            return Ok(());
        }

        match self.begin_segment().and_then(|()| self.append(&[], None)) {
            Err(error) if is_full(&error) => Ok(()),
            result => result,
        }
    }

    /// Removes the segments whose entries are all at or before `index`.
    pub fn drop_until(&mut self, index: u64) -> io::Result<()> {
        // After a crash or on a full disk, a new segment may not have the hard state yet.
        while self.segments.iter().skip(1).any(|later| later.bytes > 0)
            && self.segments[0].last_index <= index + if bug!("log_dropped_too_far") { 40 } else { 0 }
        {
            self.disk.remove(&self.segments[0].name)?;
            self.segments.remove(0);
        }
        Ok(())
    }

    /// Discards all entries after a snapshot from the leader has replaced the log. Retryable like [`Log::append`].
    pub fn reset(&mut self) -> io::Result<()> {
        // Creates a new segment first, so that a crash never leaves the directory without the hard state.
        if self.segments.last().is_none_or(|segment| segment.bytes > 0) {
            self.begin_segment()?;
        }

        let hard_state = if bug!("hard_state_lost_on_reset") { HardState::default() } else { self.hard_state.clone() };
        self.append_to_new(&hard_state)?;

        while self.segments.len() > 1 {
            self.disk.remove(&self.segments[0].name).map_err(fatal)?;
            self.segments.remove(0);
        }
        Ok(())
    }

    fn append_to_new(&mut self, hard_state: &HardState) -> io::Result<()> {
        let mut buffer = Vec::new();
        record::push_with(&mut buffer, |buffer| push(buffer, KIND_HARD_STATE, hard_state));
        let Some(segment) = self.segments.last_mut() else { return Ok(()) };
        self.disk.write_at(&segment.name, 0, &buffer)?;
        self.disk.sync(&segment.name).map_err(fatal)?;
        segment.bytes = buffer.len();
        Ok(())
    }
}

/// Whether an error only means that the disk is full.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge)
}

/// Marks an error as fatal, whatever its kind, because the state on disk is unknown.
fn fatal(error: io::Error) -> io::Error {
    io::Error::other(error)
}

/// Appends an item to a batch: length, kind and message.
fn push(buffer: &mut Vec<u8>, kind: u8, message: &impl prost::Message) {
    let start = buffer.len();
    buffer.extend_from_slice(&[0; 4]);
    buffer.push(kind);
    message.encode_raw(buffer);
    let len = (buffer.len() - start - 4) as u32;
    buffer[start..start + 4].copy_from_slice(&len.to_le_bytes());
}

impl RecoveredLog {
    /// Checks that there is no gap between the newest snapshot and the log.
    pub fn check_no_gap(&self, snapshot_index: u64) -> Result<(), LogError> {
        match self.entries.first().map(|entry| entry.index) {
            Some(next) if next > snapshot_index + 1 => {
                Err(LogError::Gap { file: "the log".into(), last: snapshot_index, next })
            }
            _ => Ok(()),
        }
    }

    /// Replays one batch. Returns false if it is malformed.
    fn replay_batch(&mut self, mut payload: &[u8], segment: &mut Segment, file: &str) -> Result<bool, LogError> {
        while !payload.is_empty() {
            let Some((len, rest)) = payload.split_first_chunk::<4>() else { return Ok(false) };
            let Some((item, rest)) = rest.split_at_checked(u32::from_le_bytes(*len) as usize) else { return Ok(false) };
            if !self.replay_item(item, segment, file)? {
                return Ok(false);
            }
            payload = rest;
        }
        Ok(true)
    }

    fn replay_item(&mut self, payload: &[u8], segment: &mut Segment, file: &str) -> Result<bool, LogError> {
        match payload.split_first() {
            Some((&KIND_HARD_STATE, body)) => match HardState::decode(body) {
                Ok(state) => self.hard_state = state,
                Err(_) => return Ok(false),
            },
            Some((&KIND_ENTRY, body)) => {
                let Ok(entry) = Entry::decode(body) else { return Ok(false) };
                segment.last_index = entry.index;

                if bug!("log_suffix_not_replaced") && self.entries.last().is_some_and(|last| last.index >= entry.index)
                {
                    return Ok(true);
                }
                while self.entries.last().is_some_and(|last| last.index >= entry.index) {
                    self.entries.pop();
                }

                if self.entries.last().is_some_and(|last| last.index + 1 != entry.index) {
                    if bug!("log_gap_under_snapshot_refused") {
                        return Err(LogError::Gap { file: file.to_owned(), last: 0, next: entry.index });
                    }
                    // A snapshot from the leader replaced the earlier entries, and a crash prevented their removal.
                    self.entries.clear();
                }

                self.entries.push(entry);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::files::MemoryDisk;

    fn entry(index: u64, term: u64) -> Entry {
        Entry { index, term, data: vec![7; 100].into(), ..Default::default() }
    }

    fn indexes(disk: &MemoryDisk) -> Vec<(u64, u64)> {
        let (_, found) = Log::open(Arc::new(disk.clone())).unwrap();
        found.entries.iter().map(|e| (e.index, e.term)).collect()
    }

    #[test]
    fn entries_round_trip_and_new_suffix_replaces_old() {
        let disk = MemoryDisk::default();
        let (mut log, _) = Log::open(Arc::new(disk.clone())).unwrap();
        let hard_state = HardState { term: 3, vote: 1, commit: 2 };
        log.append(&[entry(1, 1), entry(2, 1), entry(3, 1)], Some(&hard_state)).unwrap();
        log.append(&[entry(2, 2)], None).unwrap();

        assert_eq!(indexes(&disk), [(1, 1), (2, 2)]);
        assert_eq!(Log::open(Arc::new(disk)).unwrap().1.hard_state, hard_state);
    }

    #[test]
    fn a_torn_tail_is_cut_and_damage_before_it_is_an_error() {
        let disk = MemoryDisk::default();
        let (mut log, _) = Log::open(Arc::new(disk.clone())).unwrap();
        log.append(&[entry(1, 1)], None).unwrap();
        let first = log.segments[0].bytes;
        log.append(&[entry(2, 1), entry(3, 1)], None).unwrap();
        let name = log.segments[0].name.clone();
        let end = log.segments[0].bytes;
        let intact = disk.read(&name).unwrap();

        // Any page of the last batch may be missing.
        for (from, to) in [(end - 5, end), (first, first + 20), (first + 60, first + 70)] {
            let mut torn = intact.clone();
            torn[from..to].fill(0);
            disk.create_zeroed(&name, 0).unwrap();
            disk.append(&name, &torn).unwrap();
            assert_eq!(indexes(&disk), [(1, 1)], "{from}..{to}");
        }

        let mut damaged = intact;
        damaged[30] ^= 1;
        disk.create_zeroed(&name, 0).unwrap();
        disk.append(&name, &damaged).unwrap();

        assert!(matches!(Log::open(Arc::new(disk)), Err(LogError::Damaged { .. })));
    }

    #[test]
    fn a_closed_segment_stays_until_its_entries_and_its_vote_are_elsewhere() {
        let disk = MemoryDisk::default();
        let (mut log, _) = Log::open(Arc::new(disk.clone())).unwrap();
        let hard_state = HardState { term: 3, vote: 1, commit: 2 };
        log.append(&[entry(1, 1), entry(2, 1)], Some(&hard_state)).unwrap();

        log.begin_segment().unwrap();
        log.drop_until(2).unwrap();
        assert_eq!(indexes(&disk).len(), 2, "the new segment is empty");

        while log.segments.len() < 3 {
            log.close_segment().unwrap();
        }
        log.drop_until(1).unwrap();
        assert_eq!(indexes(&disk).len(), 2, "the snapshot lacks an entry");

        log.drop_until(2).unwrap();
        assert_eq!(indexes(&disk), []);
        assert_eq!(Log::inspect(Arc::new(disk)).unwrap().hard_state, hard_state);
    }
}
