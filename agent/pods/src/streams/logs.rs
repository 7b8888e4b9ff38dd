//! Container log reader, with tail and follow.
//!
//! A log is a current file plus numbered rotated files, in the runtime's format (`TIME STREAM TAG TEXT`). A follower is
//! woken by inotify, continues across rotations and stops when the container exits.

use bytes::Bytes;
use k8s_openapi::jiff::Timestamp;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::unix::AsyncFd;
use tokio::sync::mpsc;

/// Maximum size of a termination message (Kubernetes documentation, "Determine the Reason for Pod Failure").
const MESSAGE_BYTES_MAX: usize = 4096;
/// Line and byte limits when the message falls back to the log.
const MESSAGE_LOG_LINES: usize = 80;
const MESSAGE_LOG_BYTES: usize = 2048;
/// The most that is read from one file for that fallback, enough for that many maximum-length lines.
const MESSAGE_READ_BYTES_MAX: u64 = 2 << 20;
/// Read buffer size.
const CHUNK_BYTES: usize = 32 * 1024;
/// Maximum size of a log entry. The runtime splits lines at 16 KiB, so a longer entry is corrupt.
pub(crate) const ENTRY_BYTES_MAX: usize = 64 * 1024;
/// Chunks queued for a slow reader.
const QUEUE_MAX: usize = 1;
/// A follower also polls at this interval, because a container exit causes no file event.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Options that select part of a log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogRange {
    /// Only the last lines.
    pub tail_lines: Option<usize>,
    /// Only lines written at or after this time (milliseconds since the epoch).
    pub since_ms: Option<u64>,
    /// Maximum bytes to return.
    pub limit_bytes: Option<u64>,
    /// Prefix each line with its timestamp.
    pub timestamps: bool,
    /// Continue until the container exits.
    pub follow: bool,
}

/// Streams a log. `is_live` returns whether more may be written.
pub fn stream(
    path: PathBuf,
    range: LogRange,
    is_live: impl Fn() -> bool + Send + Sync + 'static,
) -> mpsc::Receiver<io::Result<Bytes>> {
    let (sender, receiver) = mpsc::channel(QUEUE_MAX);
    tokio::spawn(async move {
        let mut reader = Reader {
            since: range.since_ms.map(rfc3339),
            range,
            sent_bytes: 0,
            pending: Vec::new(),
            is_mid_line: false,
        };
        if let Err(error) = reader.run(&path, &is_live, &sender).await {
            let _ = sender.send(Err(error)).await;
        }
    });
    receiver
}

fn rfc3339(ms: u64) -> String {
    Timestamp::from_millisecond(ms as i64).map(|time| format!("{time:.9}")).unwrap_or_default()
}

struct Reader {
    range: LogRange,
    since: Option<String>,
    sent_bytes: u64,
    pending: Vec<u8>,
    /// The last entry was a partial line, so the next one gets no timestamp.
    is_mid_line: bool,
}

impl Reader {
    async fn run(
        &mut self,
        path: &Path,
        is_live: &(impl Fn() -> bool + Sync),
        sender: &mpsc::Sender<io::Result<Bytes>>,
    ) -> io::Result<()> {
        let watcher = if self.range.follow { path.parent().and_then(|dir| Watcher::new(dir).ok()) } else { None };

        let files = files(path);
        let (first, offset) = match self.range.tail_lines {
            Some(lines) => tail_start(&files, lines)?,
            None => (0, 0),
        };
        let mut current = match files.get(first) {
            Some(file) => Some(File::open(file)?),
            None => None,
        };
        if let Some(file_handle) = &mut current {
            file_handle.seek(SeekFrom::Start(offset))?;
        }

        loop {
            let has_ended = !self.range.follow || !is_live();
            if let Some(file_handle) = &mut current
                && !self.send_remaining(file_handle, sender).await?
            {
                return Ok(());
            }

            if let Some(next) = successor(path, current.as_ref())? {
                // More may have been written between the last read and the rotation.
                if let Some(file_handle) = &mut current
                    && !self.send_remaining(file_handle, sender).await?
                {
                    return Ok(());
                }
                current = Some(next);
                continue;
            }

            if has_ended {
                return Ok(());
            }
            tokio::select! {
                () = wait(watcher.as_ref()) => {}
                () = tokio::time::sleep(POLL_INTERVAL) => {}
                () = sender.closed() => return Ok(()),
            }
        }
    }

    /// Sends the rest of a file. Returns false if the reader is gone or the byte limit is reached.
    async fn send_remaining(&mut self, file: &mut File, sender: &mpsc::Sender<io::Result<Bytes>>) -> io::Result<bool> {
        let mut chunk = vec![0u8; CHUNK_BYTES];
        loop {
            let count = file.read(&mut chunk)?;
            if count == 0 {
                return Ok(true);
            }

            self.pending.extend_from_slice(&chunk[..count]);
            let complete_bytes = self.pending.iter().rposition(|byte| *byte == b'\n').map_or(0, |index| index + 1);
            let mut out = Vec::new();
            for line in self.pending[..complete_bytes].split_inclusive(|byte| *byte == b'\n') {
                let entry_start = out.len();
                format_entry(line, self.since.as_deref(), self.range.timestamps && !self.is_mid_line, &mut out);
                self.is_mid_line = out[entry_start..].last().map_or(self.is_mid_line, |last| *last != b'\n');
            }
            self.pending.drain(..complete_bytes);

            if self.pending.len() > ENTRY_BYTES_MAX {
                return Err(io::Error::other(format!("it holds an entry of more than {ENTRY_BYTES_MAX} bytes")));
            }

            let remaining = self.range.limit_bytes.map_or(u64::MAX, |limit| limit - self.sent_bytes.min(limit));
            out.truncate(usize::try_from(remaining).unwrap_or(usize::MAX));
            self.sent_bytes += out.len() as u64;
            if !out.is_empty() && sender.send(Ok(Bytes::from(out))).await.is_err() {
                return Ok(false);
            }
            if self.range.limit_bytes.is_some_and(|limit| self.sent_bytes >= limit) {
                return Ok(false);
            }
        }
    }
}

/// Filters and formats one log entry.
fn format_entry(line: &[u8], since: Option<&str>, timestamps: bool, out: &mut Vec<u8>) {
    let mut fields = line.splitn(4, |byte| *byte == b' ');
    let (Some(time), Some(_), Some(tag), Some(text)) = (fields.next(), fields.next(), fields.next(), fields.next())
    else {
        return;
    };

    // Timestamps have a fixed width, so they sort as text.
    if since.is_some_and(|since| time < since.as_bytes()) {
        return;
    }

    if timestamps {
        out.extend_from_slice(time);
        out.push(b' ');
    }
    out.extend_from_slice(if tag == b"P" { text.strip_suffix(b"\n").unwrap_or(text) } else { text });
}

/// The files of a log, the oldest first.
pub(crate) fn files(path: &Path) -> Vec<PathBuf> {
    let numbered = |number: u32| PathBuf::from(format!("{}.{number}", path.display()));
    let mut files: Vec<PathBuf> = (1..100).map(numbered).take_while(|path| path.exists()).collect();
    files.reverse();
    if path.exists() {
        files.push(path.to_owned());
    }
    files
}

/// The next file to read, after any number of rotations: the next newer one, or the oldest remaining if this one is
/// gone. `None` if this is the newest.
pub(crate) fn successor(path: &Path, current: Option<&File>) -> io::Result<Option<File>> {
    let inode = current.map(|file| file.metadata().map(|meta| meta.ino())).transpose()?;
    // Retry if a rotation renames the files between listing and opening.
    loop {
        let names = files(path);
        let inodes: Vec<Option<u64>> =
            names.iter().map(|name| fs::metadata(name).ok().map(|meta| meta.ino())).collect();
        let next = inode
            .and_then(|inode| inodes.iter().position(|candidate| *candidate == Some(inode)))
            .map_or(0, |index| index + 1);
        let Some(name) = names.get(next) else { return Ok(None) };
        match File::open(name) {
            Ok(file) if inodes.get(next).copied().flatten() == Some(file.metadata()?.ino()) => return Ok(Some(file)),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
}

/// The file index and offset at which the last `lines` lines start.
pub(crate) fn tail_start(files: &[PathBuf], lines: usize) -> io::Result<(usize, u64)> {
    let mut remaining = lines;
    for (index, path) in files.iter().enumerate().rev() {
        let mut file = File::open(path)?;
        let mut end = file.metadata()?.len();
        if remaining == 0 {
            return Ok((index, end));
        }

        while end > 0 {
            let start = end.saturating_sub(CHUNK_BYTES as u64);
            let mut chunk = vec![0u8; (end - start) as usize];
            file.seek(SeekFrom::Start(start))?;
            file.read_exact(&mut chunk)?;
            for (position, _) in chunk.iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n') {
                // This newline terminates the line before the requested ones.
                if remaining == 0 {
                    return Ok((index, start + position as u64 + 1));
                }
                remaining -= 1;
            }
            end = start;
        }

        // The first line of a file has no newline before it.
        if remaining == 0 {
            return Ok((index, 0));
        }
    }
    Ok((0, 0))
}

/// A container's termination message: the tail of its message file, or of its log if the file is empty.
pub fn termination_message(message: &Path, log: Option<&Path>) -> String {
    let text = read_tail(message, MESSAGE_BYTES_MAX as u64).unwrap_or_default();
    if !text.is_empty() {
        return String::from_utf8_lossy(&text).into_owned();
    }

    let Some(log) = log else { return String::new() };
    let files = files(log);
    let Ok((first, offset)) = tail_start(&files, MESSAGE_LOG_LINES) else { return String::new() };

    let mut out = Vec::new();
    for (index, path) in files.iter().enumerate().skip(first) {
        let length = fs::metadata(path).map_or(0, |meta| meta.len());
        let tail_bytes = if index == first { length.saturating_sub(offset) } else { length };
        let bytes = read_tail(path, tail_bytes.min(MESSAGE_READ_BYTES_MAX)).unwrap_or_default();
        for line in bytes.split_inclusive(|byte| *byte == b'\n') {
            format_entry(line, None, false, &mut out);
        }
    }

    let start = out.len().saturating_sub(MESSAGE_LOG_BYTES);
    String::from_utf8_lossy(&out[start..]).into_owned()
}

/// The last bytes of a file that a container may write to while it is read.
fn read_tail(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(bytes_max)))?;
    let mut bytes = Vec::new();
    file.take(bytes_max).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// An inotify(7) watch on a directory.
struct Watcher {
    fd: AsyncFd<OwnedFd>,
}

impl Watcher {
    fn new(dir: &Path) -> io::Result<Watcher> {
        let path = std::ffi::CString::new(dir.as_os_str().as_encoded_bytes())?;
        // SAFETY: no pointers; on success the descriptor is new and ours.
        let raw = unsafe { libc::inotify_init1(libc::IN_NONBLOCK | libc::IN_CLOEXEC) };
        if raw < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: as above.
        let fd = unsafe { OwnedFd::from_raw_fd(raw) };

        // SAFETY: the path lives for the call.
        if unsafe {
            libc::inotify_add_watch(
                fd.as_raw_fd(),
                path.as_ptr(),
                libc::IN_MODIFY | libc::IN_CREATE | libc::IN_MOVED_TO,
            )
        } < 0
        {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the registration owns the descriptor, whose number never changes.
        Ok(Watcher { fd: unsafe { AsyncFd::register(fd) }? })
    }
}

async fn wait(watcher: Option<&Watcher>) {
    let Some(watcher) = watcher else { return std::future::pending().await };
    let Ok(mut guard) = watcher.fd.readable().await else { return };
    let mut events = [0u8; 4096];
    while nix::unistd::read(watcher.fd.get_ref(), &mut events).is_ok_and(|count| count > 0) {}
    guard.clear_ready();
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    async fn text(mut receiver: mpsc::Receiver<io::Result<Bytes>>) -> String {
        let mut text = String::new();
        while let Some(chunk) = receiver.recv().await {
            text.push_str(&String::from_utf8_lossy(&chunk.unwrap()));
        }
        text
    }

    #[tokio::test]
    async fn range_selects_part_of_a_log() {
        let temp = skiff_test_support::temp_dir("logs");
        let dir = temp.path();
        let path = dir.join("0.log");

        fs::write(
            dir.join("0.log.1"),
            "2026-01-01T00:00:00.000000000Z stdout F one\n2026-01-01T00:00:01.000000000Z stderr F two\n",
        )
        .unwrap();
        fs::write(&path, "2026-01-01T00:00:02.000000000Z stdout P thr\n2026-01-01T00:00:02.500000000Z stdout F ee\n2026-01-01T00:00:03.000000000Z stdout F \n").unwrap();
        let check = async |range: LogRange, expected: &str| {
            assert_eq!(text(stream(path.clone(), range.clone(), || false)).await, expected, "{range:?}");
        };
        let all = LogRange::default;

        check(all(), "one\ntwo\nthree\n\n").await;
        check(LogRange { tail_lines: Some(2), ..all() }, "ee\n\n").await;
        check(LogRange { tail_lines: Some(4), ..all() }, "two\nthree\n\n").await;
        check(LogRange { tail_lines: Some(9), ..all() }, "one\ntwo\nthree\n\n").await;
        check(LogRange { tail_lines: Some(0), ..all() }, "").await;
        check(LogRange { limit_bytes: Some(5), ..all() }, "one\nt").await;
        check(LogRange { since_ms: Some(1_767_225_602_000), ..all() }, "three\n\n").await;
        check(LogRange { timestamps: true, tail_lines: Some(1), ..all() }, "2026-01-01T00:00:03.000000000Z \n").await;

        let stamped = "2026-01-01T00:00:02.000000000Z three\n2026-01-01T00:00:03.000000000Z \n";
        check(LogRange { timestamps: true, tail_lines: Some(3), ..all() }, stamped).await;
        check(LogRange { follow: true, tail_lines: Some(1), ..all() }, "\n").await;
    }

    #[tokio::test]
    async fn follow_survives_a_rotation() {
        let temp = skiff_test_support::temp_dir("logs");
        let dir = temp.path();
        let path = dir.join("0.log");
        let line = |text: &str| format!("2026-01-01T00:00:00.000000000Z stdout F {text}\n");

        fs::write(&path, line("a")).unwrap();
        let is_live = Arc::new(AtomicBool::new(true));
        let shared_flag = is_live.clone();
        let mut receiver = stream(path.clone(), LogRange { follow: true, ..LogRange::default() }, move || {
            shared_flag.load(Ordering::Relaxed)
        });

        assert_eq!(&receiver.recv().await.unwrap().unwrap()[..], b"a\n");
        fs::rename(&path, dir.join("0.log.1")).unwrap();
        fs::write(&path, line("b")).unwrap();
        assert_eq!(&receiver.recv().await.unwrap().unwrap()[..], b"b\n");

        is_live.store(false, Ordering::Relaxed);
        assert!(receiver.recv().await.is_none());
    }

    /// The reader is slower than the writer, so the log rotates several times between reads.
    #[tokio::test]
    async fn follow_survives_many_rotations() {
        let temp = skiff_test_support::temp_dir("logs");
        let dir = temp.path();
        let path = dir.join("0.log");
        let line = |text: &str| format!("2026-01-01T00:00:00.000000000Z stdout F {text}\n");

        fs::write(&path, line("a")).unwrap();
        let has_exited = Arc::new(AtomicBool::new(false));
        let shared_flag = has_exited.clone();
        let is_live = move || !shared_flag.load(Ordering::Relaxed);
        let mut receiver = stream(path.clone(), LogRange { follow: true, ..LogRange::default() }, is_live);

        assert_eq!(&receiver.recv().await.unwrap().unwrap()[..], b"a\n");

        // On one thread the reader does not run before the next await.
        for text in ["b", "c", "d"] {
            for number in (1..4).rev() {
                let _ = fs::rename(dir.join(format!("0.log.{number}")), dir.join(format!("0.log.{}", number + 1)));
            }
            fs::rename(&path, dir.join("0.log.1")).unwrap();
            fs::write(&path, line(text)).unwrap();
        }

        has_exited.store(true, Ordering::Relaxed);
        assert_eq!(text(receiver).await, "b\nc\nd\n");
    }

    #[tokio::test]
    async fn rejects_unterminated_oversized_entry() {
        let temp = skiff_test_support::temp_dir("logs");
        let dir = temp.path();
        let path = dir.join("0.log");

        fs::write(&path, vec![b'x'; 2 * ENTRY_BYTES_MAX]).unwrap();
        let mut receiver = stream(path, LogRange::default(), || false);
        assert!(receiver.recv().await.unwrap().is_err());
    }

    #[test]
    fn termination_message_is_bounded_and_falls_back_to_the_log() {
        let temp = skiff_test_support::temp_dir("logs");
        let dir = temp.path();
        let message = dir.join("m");
        let log = dir.join("l");

        fs::write(&log, "2026-01-01T00:00:00.000000000Z stdout F boom\n").unwrap();
        assert_eq!(termination_message(&message, None), "");
        assert_eq!(termination_message(&message, Some(&log)), "boom\n");

        fs::write(&message, "x".repeat(5000)).unwrap();
        assert_eq!(termination_message(&message, Some(&log)).len(), MESSAGE_BYTES_MAX);

        // A container can make the file arbitrarily large; only the tail is read.
        let large = File::create(&message).unwrap();
        large.set_len(1 << 40).unwrap();
        std::os::unix::fs::FileExt::write_at(&large, b"end", (1 << 40) - 3).unwrap();
        assert!(termination_message(&message, None).ends_with("end"));
    }
}
