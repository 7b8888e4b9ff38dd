//! Decides when a volume is formatted, grown and detached, and which Ceph client is its writer.

use std::collections::BTreeSet;

/// ext4 drops a last block group that is too small to be useful.
const UNUSED_BYTES_MAX: u64 = 16 << 20;

/// What an attached volume holds before it is mounted.
#[derive(Clone, Copy, Debug)]
pub enum Contents {
    FileSystem {
        bytes: u64,
        has_errors: bool,
    },
    /// No file system, and the image lacks the mark that it has had one.
    NeverFormatted,
    /// The image has the mark but no data. A clone has its parent's mark, even if its snapshot is older than the file
    /// system.
    Blank,
    /// The image has the mark and data, but no file system.
    Unrecognized,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Preparation {
    Format,
    Mount,
    MountAndGrow(Growth),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Growth {
    pub from_bytes: u64,
    pub to_bytes: u64,
}

#[derive(Debug, PartialEq, thiserror::Error)]
#[error("the volume's file system is damaged; restore it from a snapshot or a backup")]
pub struct Damaged;

/// A volume that may hold data is never formatted.
pub fn prepare(contents: Contents, image_bytes: u64) -> Result<Preparation, Damaged> {
    match contents {
        Contents::NeverFormatted | Contents::Blank => Ok(Preparation::Format),
        Contents::Unrecognized => Err(Damaged),
        Contents::FileSystem { bytes, .. } if bytes < image_bytes => {
            Ok(Preparation::MountAndGrow(Growth { from_bytes: bytes, to_bytes: image_bytes }))
        }
        Contents::FileSystem { .. } => Ok(Preparation::Mount),
    }
}

impl Growth {
    /// Whether to grow the file system offline, once growing it online has failed.
    pub fn is_worth_unmounting(self) -> bool {
        self.to_bytes - self.from_bytes > UNUSED_BYTES_MAX
    }
}

/// Why an attachment can never work again.
#[derive(Clone, Copy, Debug, PartialEq, thiserror::Error)]
pub enum Fault {
    #[error("attaching it did not finish")]
    Unfinished,
    #[error("its Ceph client has exited")]
    ClientExited,
    #[error("another client has taken it over")]
    TakenOver,
    #[error("its file system has turned read-only")]
    ReadOnly,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Users {
    None,
    /// Only the agent itself, for a backup, a restore or a move.
    Agent,
    Pods,
}

#[derive(Debug, PartialEq)]
pub enum Verdict {
    Keep,
    /// Write it out, and release it.
    Detach,
    /// Tear it down, and restart its pods.
    Discard(Fault),
}

pub fn review(users: Users, fault: Option<Fault>) -> Verdict {
    match (users, fault) {
        // The agent would go on writing to the directory below the mount, and must get errors instead.
        (Users::Agent, _) | (Users::Pods, None) => Verdict::Keep,
        (_, Some(fault)) => Verdict::Discard(fault),
        (Users::None, None) => Verdict::Detach,
    }
}

#[derive(Debug, PartialEq, thiserror::Error)]
pub enum UnfenceableClient {
    #[error("another client opened the volume at the same time")]
    Ambiguous,
    #[error("the client has no nonce, so fencing it would fence its whole machine")]
    NoNonce,
}

/// Returns the address of the client that started between two listings of an image's watchers. Ceph lists each as
/// `IP:PORT/NONCE`, and a client watches the image before it is ready.
pub fn new_client(before: &BTreeSet<String>, after: &BTreeSet<String>) -> Result<String, UnfenceableClient> {
    match after.difference(before).collect::<Vec<_>>()[..] {
        [address] if address.ends_with("/0") => Err(UnfenceableClient::NoNonce),
        [address] => Ok(address.clone()),
        _ => Err(UnfenceableClient::Ambiguous),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_volume_without_data_is_formatted() {
        let growth = Growth { from_bytes: 60, to_bytes: 100 };
        for (contents, expected) in [
            (Contents::NeverFormatted, Ok(Preparation::Format)),
            (Contents::Blank, Ok(Preparation::Format)),
            (Contents::Unrecognized, Err(Damaged)),
            (Contents::FileSystem { bytes: 100, has_errors: false }, Ok(Preparation::Mount)),
            (Contents::FileSystem { bytes: 120, has_errors: false }, Ok(Preparation::Mount)),
            (Contents::FileSystem { bytes: 60, has_errors: false }, Ok(Preparation::MountAndGrow(growth))),
        ] {
            assert_eq!(prepare(contents, 100), expected, "{contents:?}");
        }
    }

    #[test]
    fn a_dropped_block_group_causes_no_offline_resize() {
        for (unused_bytes, expected) in [(1, false), (UNUSED_BYTES_MAX, false), (UNUSED_BYTES_MAX + 1, true)] {
            let growth = Growth { from_bytes: 1 << 30, to_bytes: (1 << 30) + unused_bytes };
            assert_eq!(growth.is_worth_unmounting(), expected, "{unused_bytes}");
        }
    }

    #[test]
    fn an_attachment_stays_while_it_works_for_pods_or_the_agent_holds_it() {
        for (users, fault, expected) in [
            (Users::Pods, None, Verdict::Keep),
            (Users::Agent, None, Verdict::Keep),
            (Users::None, None, Verdict::Detach),
            (Users::Pods, Some(Fault::TakenOver), Verdict::Discard(Fault::TakenOver)),
            (Users::Pods, Some(Fault::ReadOnly), Verdict::Discard(Fault::ReadOnly)),
            (Users::Agent, Some(Fault::ClientExited), Verdict::Keep),
            (Users::None, Some(Fault::Unfinished), Verdict::Discard(Fault::Unfinished)),
        ] {
            assert_eq!(review(users, fault), expected, "{users:?}, {fault:?}");
        }
    }

    #[test]
    fn the_writer_is_the_only_new_watcher() {
        let watchers = |list: &str| list.split_whitespace().map(String::from).collect();
        for (before, after, expected) in [
            ("", "a:0/7", Ok("a:0/7".into())),
            ("b:0/1", "b:0/1 a:0/10", Ok("a:0/10".into())),
            ("b:0/1", "a:0/7", Ok("a:0/7".into())),
            ("b:0/1", "b:0/1", Err(UnfenceableClient::Ambiguous)),
            ("", "a:0/7 b:0/1", Err(UnfenceableClient::Ambiguous)),
            ("", "a:0/0", Err(UnfenceableClient::NoNonce)),
        ] {
            assert_eq!(new_client(&watchers(before), &watchers(after)), expected, "{before} to {after}");
        }
    }
}
