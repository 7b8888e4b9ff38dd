//! Walks a tree of any depth, without recursion, long paths, or a descriptor for each level.
//!
//! A pod can nest directories until its disk is full, so only the top levels and the current directory stay open. The
//! walk climbs back through `..`, and compares the inode there with the one that it came from, because a pod can also
//! move a directory meanwhile.

use crate::handle::Handle;
use std::ffi::{OsStr, OsString};
use std::io;

/// The levels that stay open, and whose names are read on demand. Each takes two descriptors.
const OPEN_LEVELS: usize = 16;

type Names = Box<dyn Iterator<Item = io::Result<OsString>>>;

pub enum Step {
    /// A name in [`Walk::dir`].
    Name(OsString),
    /// The directory with this name is finished. [`Walk::dir`] is its parent again.
    Left(OsString),
}

/// A depth-first walk. The caller enters the root, and then each directory whose names it wants.
#[derive(Default)]
pub struct Walk {
    levels: Vec<Level>,
}

struct Level {
    name: OsString,
    /// The device and the inode.
    id: (u64, u64),
    dir: Directory,
    names: Names,
}

enum Directory {
    Open(Handle),
    Closed,
    /// It was moved or deleted while it was closed, so its remaining names are skipped.
    Lost,
}

impl Walk {
    /// Descends into `dir`, which has this name in the current directory. Its names come in no particular order.
    pub fn enter(&mut self, name: OsString, dir: Handle) -> io::Result<()> {
        let names = dir.unsorted_names()?;
        if self.levels.len() < OPEN_LEVELS {
            return self.push(name, dir, Box::new(names));
        }
        self.enter_listed(name, dir, names.collect::<io::Result<_>>()?)
    }

    /// Like [`enter`](Self::enter), with the names that the caller has listed.
    pub(crate) fn enter_listed(&mut self, name: OsString, dir: Handle, names: Vec<OsString>) -> io::Result<()> {
        self.push(name, dir, Box::new(names.into_iter().map(Ok)))
    }

    fn push(&mut self, name: OsString, dir: Handle, names: Names) -> io::Result<()> {
        let id = dir.id()?;
        if let Some(parent) = self.levels.iter_mut().skip(OPEN_LEVELS).next_back() {
            parent.dir = Directory::Closed;
        }

        self.levels.push(Level { name, id, dir: Directory::Open(dir), names });
        Ok(())
    }

    /// The number of directories that are entered and not yet left.
    pub(crate) fn depth(&self) -> usize {
        self.levels.len()
    }

    /// The current directory. After [`Step::Left`], it is `NotFound` above the root, or if the parent has moved.
    pub fn dir(&self) -> io::Result<&Handle> {
        match self.levels.last().map(|level| &level.dir) {
            Some(Directory::Open(dir)) => Ok(dir),
            _ => Err(io::ErrorKind::NotFound.into()),
        }
    }

    /// Returns `None` after the root was left.
    pub fn step(&mut self) -> io::Result<Option<Step>> {
        if let Some(name) = self.levels.last_mut().and_then(|level| level.names.next()) {
            return Ok(Some(Step::Name(name?)));
        }

        let Some(left) = self.levels.pop() else { return Ok(None) };
        if let Some(parent) = self.levels.last_mut().filter(|parent| matches!(parent.dir, Directory::Closed)) {
            match left.dir.open(OsStr::new(".."), parent.id)? {
                Directory::Lost => self.descend_again()?,
                found => parent.dir = found,
            }
        }
        Ok(Some(Step::Left(left.name)))
    }

    /// Reopens the current directory by the names that have led to it.
    fn descend_again(&mut self) -> io::Result<()> {
        for index in OPEN_LEVELS..self.levels.len() {
            let level = &self.levels[index];
            let found = self.levels[index - 1].dir.open(&level.name, level.id)?;

            if matches!(found, Directory::Lost) {
                self.levels[index].names = Box::new(std::iter::empty());
            } else if index > OPEN_LEVELS {
                self.levels[index - 1].dir = Directory::Closed;
            }
            self.levels[index].dir = found;
        }
        Ok(())
    }
}

impl Directory {
    /// Opens a name in this directory, if it leads to the file `id`.
    fn open(&self, name: &OsStr, id: (u64, u64)) -> io::Result<Directory> {
        let Directory::Open(dir) = self else { return Ok(Directory::Lost) };
        match dir.child(name)? {
            Some(found) if found.id()? == id => Ok(Directory::Open(found)),
            _ => Ok(Directory::Lost),
        }
    }
}
