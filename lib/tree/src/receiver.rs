//! The side of a copy that writes the tree. Nothing else may write to it.

use crate::apply::{apply_all, remove};
use crate::scan::{Indexed, scan};
use skiff_tree_format::stream::{self, Change, invalid};
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// The resolution of file times.
const CLOCK_TICK: Duration = Duration::from_millis(20);

pub struct Receiver {
    root: PathBuf,
    /// The number of the last pass and its index, if it succeeded.
    last: Option<(u32, Indexed)>,
}

impl Receiver {
    /// A first pass replaces whatever is at `root`, whose parent must exist.
    pub fn new(root: &Path) -> Receiver {
        Receiver { root: root.to_owned(), last: None }
    }

    /// Applies one pass, verifies the result and syncs it. `check` runs every few megabytes, and can stop the pass.
    pub fn receive(&mut self, input: &mut dyn Read, check: &dyn Fn() -> io::Result<()>) -> io::Result<()> {
        let last = self.last.take();
        let (number, old) = match (stream::read(input)?.1, last) {
            (Change::Begin(0), _) => (0, None),
            (Change::Begin(number), Some((last, index))) if number == last + 1 => (number, Some(index)),
            (Change::Fail(reason), _) => return Err(io::Error::other(format!("reading the source: {reason}"))),
            _ => return Err(invalid("it does not continue the previous pass")),
        };
        if number == 0 {
            remove(&self.root)?;
        }

        // A sync reports the write errors since its descriptor was opened.
        let parent = File::open(self.root.parent().unwrap_or(&self.root))?;
        let expected = apply_all(&self.root, input, check)?;

        let (index, synced) = std::thread::scope(|scope| {
            let syncing = scope.spawn(|| nix::unistd::syncfs(parent));
            (scan(&self.root, old, SystemTime::now() - CLOCK_TICK, &mut io::sink()), syncing.join())
        });
        synced.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;

        let index = index?;
        if index.digest.to_be_bytes()[..] != expected {
            return Err(io::Error::other(
                "the copy differs from what was sent; check the disk, and that its file system keeps owners, extended \
                 attributes and nanosecond times",
            ));
        }

        self.last = Some((number, index));
        Ok(())
    }
}
