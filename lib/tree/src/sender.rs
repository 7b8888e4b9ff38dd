//! The side of a copy that reads the tree.
//!
//! A write through a memory mapping updates the change time only if the page was clean. The sender therefore syncs the
//! file system before a pass: any write after that leaves a new change time for the next pass to find.

use crate::scan::{Indexed, scan};
use nix::sys::statfs::{TMPFS_MAGIC, fstatfs};
use skiff_tree_format::stream::{self, Change};
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The kernel sets the change time when a write starts, so a file that changed this recently may have one in flight.
pub const WRITE_DURATION_MAX: Duration = Duration::from_secs(10);

pub struct Sender {
    root: PathBuf,
    /// The number of the last pass and its index, if it succeeded.
    last: Option<(u32, Indexed)>,
    pub(crate) write_duration_max: Duration,
}

impl Sender {
    pub fn new(root: &Path) -> Sender {
        Sender { root: root.to_owned(), last: None, write_duration_max: WRITE_DURATION_MAX }
    }

    /// Writes one pass. `is_last` saves the work that only a further pass needs.
    ///
    /// An error is also written to the stream, and the next pass then sends everything again.
    pub fn send(&mut self, is_last: bool, output: &mut dyn Write) -> io::Result<()> {
        let settled_before = if is_last { Ok(UNIX_EPOCH) } else { settle(&self.root, self.write_duration_max) };
        self.send_pass(settled_before, output)
    }

    /// Writes one pass from a snapshot or another mount of the same file system. That has every write that began before
    /// `settled_before`.
    pub fn send_from(&mut self, root: &Path, settled_before: SystemTime, output: &mut dyn Write) -> io::Result<()> {
        root.clone_into(&mut self.root);
        self.send_pass(Ok(settled_before), output)
    }

    /// Reports to the receiver why there is no pass.
    pub fn fail(reason: &str, output: &mut dyn Write) -> io::Result<()> {
        stream::write(output, b"", Change::Fail(reason.into()))?;
        output.flush()
    }

    fn send_pass(&mut self, settled_before: io::Result<SystemTime>, output: &mut dyn Write) -> io::Result<()> {
        let (last_number, old) = self.last.take().unzip();
        let number = last_number.map_or(0, |last| last + 1);
        stream::write(output, b"", Change::Begin(number))?;

        let scanned = settled_before.and_then(|settled_before| scan(&self.root, old, settled_before, output));
        let end = match &scanned {
            Ok(index) => Change::End(index.digest.to_be_bytes().into()),
            Err(error) => Change::Fail(error.to_string()),
        };
        stream::write(output, b"", end)?;
        output.flush()?;

        self.last = Some((number, scanned?));
        Ok(())
    }
}

/// Returns the time before which change times can be relied on.
pub fn settle(root: &Path, write_duration_max: Duration) -> io::Result<SystemTime> {
    let now = SystemTime::now();
    let root = File::open(root)?;

    // Its pages are never clean.
    if fstatfs(&root)?.filesystem_type() == TMPFS_MAGIC {
        return Ok(UNIX_EPOCH);
    }
    nix::unistd::syncfs(&root)?;
    Ok(now - write_duration_max)
}
