//! The files of a node's history. `HOUR` counts from the Unix epoch.
//!
//! ```text
//!   HOUR.minutes    a frame for each minute, appended in batches without a sync
//!   HOUR.quarters   four frames, derived from those once the hour is over
//! ```
//!
//! All series share a file, because a file or a ring for each would dirty a page for each in every minute. Files expire
//! by their number and size instead of their age, so a boot with a wrong clock does not erase the week.

use super::frame::Frame;
use skiff_base::atomic::{AtomicFile, Durability};
use skiff_routes::history::{Counts, Coverage, InvalidQuery, Key, NodeQuery, NodeReport, POINTS_MAX};
use skiff_routes::history::{HOUR, MINUTE, QUARTER};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

const MINUTES: Tier = Tier { suffix: ".minutes", files_max: 25, bytes_max: 28_000_000 };
const QUARTERS: Tier = Tier { suffix: ".quarters", files_max: 169, bytes_max: 16_000_000 };
const FILE_BYTES_MAX: u64 = 4_000_000;
/// An append of any size costs ext4 about 40 kB of journal and metadata. This many seconds share one.
const BATCH: u64 = 3 * MINUTE;

struct Tier {
    suffix: &'static str,
    files_max: usize,
    bytes_max: u64,
}

impl Tier {
    fn path(&self, dir: &Path, hour: u64) -> PathBuf {
        dir.join(format!("{hour}{}", self.suffix))
    }

    fn read(&self, dir: &Path, hour: u64) -> io::Result<Vec<u8>> {
        match fs::read(self.path(dir, hour)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            result => result,
        }
    }

    fn hours(&self, dir: &Path) -> io::Result<Vec<u64>> {
        let mut hours = Vec::new();
        for entry in fs::read_dir(dir)? {
            let name = entry?.file_name();
            hours.extend(name.to_str().and_then(|name| name.strip_suffix(self.suffix)?.parse::<u64>().ok()));
        }
        Ok(hours)
    }

    fn prune(&self, dir: &Path, current: u64) -> io::Result<()> {
        let mut hours = self.hours(dir)?;
        hours.sort_by_key(|hour| hour.abs_diff(current));

        let mut bytes = 0;
        for (index, hour) in hours.into_iter().enumerate() {
            let path = self.path(dir, hour);
            bytes += fs::metadata(&path)?.len();
            if index >= self.files_max || bytes > self.bytes_max {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

pub struct Writer {
    dir: PathBuf,
    /// The hour whose file is known to end with a complete frame.
    intact_hour: Option<u64>,
    /// The number of the latest minute's batch, which lies within one hour.
    batch: u64,
    unwritten: Vec<u8>,
}

impl Writer {
    pub fn new(dir: PathBuf) -> Writer {
        Writer { dir, intact_hour: None, batch: 0, unwritten: Vec::new() }
    }

    /// Adds a minute, and writes its batch if that is complete.
    pub fn append(&mut self, minute: Frame) -> io::Result<()> {
        let batch = minute.start / BATCH;
        let is_last = (minute.start + MINUTE).is_multiple_of(BATCH);
        // A step of the clock can skip the end of a batch.
        if batch != self.batch {
            self.flush()?;
        }

        self.batch = batch;
        self.unwritten.extend(minute.into_bytes()?);
        if is_last { self.flush() } else { Ok(()) }
    }

    /// The encoded frames that are in no file yet.
    pub fn unwritten(&self) -> &[u8] {
        &self.unwritten
    }

    /// If this fails, the unwritten minutes become a gap.
    pub fn flush(&mut self) -> io::Result<()> {
        let bytes = std::mem::take(&mut self.unwritten);
        if bytes.is_empty() {
            return Ok(());
        }

        let hour = self.batch * BATCH / HOUR;
        if self.intact_hour.take() != Some(hour) {
            begin_hour(&self.dir, hour)?;
        }

        let mut file = File::options().append(true).open(MINUTES.path(&self.dir, hour))?;
        if file.metadata()?.len() + bytes.len() as u64 > FILE_BYTES_MAX {
            return Err(io::Error::other("this node has too many sites and workloads; the rest of this hour is a gap"));
        }

        file.write_all(&bytes)?;
        self.intact_hour = Some(hour);
        Ok(())
    }
}

/// Cuts a torn frame off the hour's file, summarizes the other hours, and removes the expired ones.
fn begin_hour(dir: &Path, hour: u64) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let bytes = MINUTES.read(dir, hour)?;
    let mut rest = bytes.as_slice();
    while Frame::split_off(&mut rest).is_some() {}

    let file = File::options().create(true).append(true).open(MINUTES.path(dir, hour))?;
    file.set_len((bytes.len() - rest.len()) as u64)?;

    // After the clock was set back, the summary would hide the new minutes.
    let summarized = QUARTERS.hours(dir)?;
    if summarized.contains(&hour) && !bytes.is_empty() {
        fs::remove_file(QUARTERS.path(dir, hour))?;
    }
    for other in MINUTES.hours(dir)? {
        if other != hour && !summarized.contains(&other) {
            summarize(dir, other)?;
        }
    }

    MINUTES.prune(dir, hour)?;
    QUARTERS.prune(dir, hour)
}

fn summarize(dir: &Path, hour: u64) -> io::Result<()> {
    let bytes = MINUTES.read(dir, hour)?;
    let mut rest = bytes.as_slice();
    let mut quarters = BTreeMap::<u64, Frame>::new();
    while let Some(minute) = Frame::split_off(&mut rest) {
        let start = minute.start / QUARTER * QUARTER;
        quarters.entry(start).or_insert_with(|| Frame::at(start)).merge(minute.coverage, minute.series);
    }

    let encoded = quarters.into_values().map(Frame::into_bytes).collect::<io::Result<Vec<_>>>()?;
    let path = QUARTERS.path(dir, hour);
    AtomicFile::new(&path, Durability::OldOrNew).write(&encoded.concat())
}

#[derive(Debug)]
pub enum ReadError {
    Query(InvalidQuery),
    Disk(io::Error),
}

/// Adds up the current minute, the [unwritten](Writer::unwritten) ones, and the stored frames before them. It holds one
/// file in memory at a time.
pub fn read(dir: &Path, query: &NodeQuery, mut unwritten: &[u8], current: Frame) -> Result<NodeReport, ReadError> {
    let window = query.filter.window(query.now).map_err(ReadError::Query)?;
    let mut coverage = vec![Coverage::default(); window.steps];
    let mut series = BTreeMap::<Key, BTreeMap<usize, Counts>>::new();

    let mut add = |frame: Frame| -> Result<(), ReadError> {
        let Some(index) = window.index_of(frame.start) else { return Ok(()) };
        coverage[index].merge(frame.coverage);
        for (key, counts) in frame.series.into_iter().filter(|(key, counts)| query.selects(key, counts)) {
            series.entry(key).or_default().entry(index).or_default().merge(&counts);
        }

        if series.len() * window.steps > POINTS_MAX {
            return Err(ReadError::Query(InvalidQuery::TooLarge));
        }
        Ok(())
    };

    let mut stored_until = current.start;
    while let Some(frame) = Frame::split_off(&mut unwritten) {
        stored_until = stored_until.min(frame.start);
        add(frame)?;
    }

    for hour in window.from / HOUR..=query.now / HOUR {
        let is_coarse = window.step.is_multiple_of(QUARTER) && QUARTERS.path(dir, hour).exists();
        let tier = if is_coarse { QUARTERS } else { MINUTES };
        let bytes = tier.read(dir, hour).map_err(ReadError::Disk)?;

        let mut rest = bytes.as_slice();
        while let Some(frame) = Frame::split_off(&mut rest) {
            // The minutes from memory may have been stored meanwhile.
            if frame.start < stored_until {
                add(frame)?;
            }
        }
    }

    add(current)?;
    Ok(NodeReport { coverage, series: series.into_iter().collect() })
}
