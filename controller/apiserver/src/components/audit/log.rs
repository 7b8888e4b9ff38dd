//! The audit log backend: appends one event per line to a file. A full file is renamed with a timestamp, and the oldest
//! backups are deleted.

use super::options::Rotation;
use super::queue::{DroppedEvents, Line};
use anyhow::Context as _;
use jiff::{SignedDuration, Timestamp};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use tokio::sync::mpsc::UnboundedReceiver;

/// Maximum size of one batched write.
const BATCH_BYTES: usize = 256 << 10;
/// The timestamp format in backup file names.
const STAMP: &str = "%Y-%m-%dT%H-%M-%S%.3f";

/// Where lines go.
enum Destination {
    Stdout,
    File(Log),
}

struct Log {
    path: PathBuf,
    rotation: Rotation,
    file: File,
    bytes: u64,
}

/// Opens the log and starts a dedicated writer thread, because disk writes block.
///
/// # Errors
/// The file is not writable.
pub fn start(
    path: &Path,
    rotation: Rotation,
    lines: UnboundedReceiver<Line>,
    dropped_events: DroppedEvents,
) -> anyhow::Result<()> {
    let destination = match path.to_str() {
        Some("-") => Destination::Stdout,
        _ => Destination::File(
            Log::open(path, rotation).with_context(|| format!("opening the audit log {}", path.display()))?,
        ),
    };
    let thread = std::thread::Builder::new().name("audit-log".into());
    thread
        .spawn(move || write(lines, destination, &dropped_events))
        .context("starting the thread that writes the audit log")?;
    Ok(())
}

fn write(mut lines: UnboundedReceiver<Line>, mut destination: Destination, dropped_events: &DroppedEvents) {
    while let Some(first) = lines.blocking_recv() {
        let mut batch = Vec::new();
        let mut event_count = 0;
        let mut next = Some(first);
        while let Some(line) = next {
            batch.extend_from_slice(&line.text);
            batch.push(b'\n');
            event_count += 1;
            next = if batch.len() < BATCH_BYTES { lines.try_recv().ok() } else { None };
        }

        let result = match &mut destination {
            Destination::Stdout => io::stdout().lock().write_all(&batch),
            Destination::File(log) => log.append(&batch),
        };
        if let Err(error) = result {
            dropped_events.add(event_count, &error.to_string());
        }
    }
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(0o600).open(path)
}

impl Log {
    fn open(path: &Path, rotation: Rotation) -> io::Result<Log> {
        if let Some(folder) = path.parent().filter(|folder| !folder.as_os_str().is_empty()) {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        }
        let file = open(path)?;
        let bytes = file.metadata()?.len();
        Ok(Log { path: path.to_owned(), rotation, file, bytes })
    }

    fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        let is_full = self.bytes > 0 && self.bytes + lines.len() as u64 > self.rotation.bytes_max;
        if is_full && let Err(error) = self.rotate(Timestamp::now()) {
            // Retry after another full log's worth. Keeping events matters more than the size limit.
            tracing::warn!(file = %self.path.display(), %error, "failed to rotate the audit log; it will exceed its size limit");
            self.bytes = 0;
        }
        self.file.write_all(lines)?;
        self.bytes += lines.len() as u64;
        Ok(())
    }

    fn rotate(&mut self, now: Timestamp) -> io::Result<()> {
        let PathParts { folder, stem, extension } = split_path(&self.path);
        let timestamps = (0..).map(|offset_ms| now + SignedDuration::from_millis(offset_ms));
        let mut backup_paths =
            timestamps.map(|time| folder.join(format!("{stem}-{}{extension}", time.strftime(STAMP))));
        if let Some(backup_path) = backup_paths.find(|name| !name.exists()) {
            fs::rename(&self.path, backup_path)?;
        }

        self.file = open(&self.path)?;
        self.bytes = 0;

        let names = fs::read_dir(&folder)?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        for name in find_outdated(names.collect(), (&stem, &extension), self.rotation, now) {
            fs::remove_file(folder.join(name))?;
        }

        Ok(())
    }
}

struct PathParts {
    folder: PathBuf,
    stem: String,
    /// Empty, or with its leading dot.
    extension: String,
}

fn split_path(path: &Path) -> PathParts {
    let text = |part: Option<&std::ffi::OsStr>| part.unwrap_or_default().to_string_lossy().into_owned();
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let extension = text(path.extension());
    let extension = if extension.is_empty() { extension } else { format!(".{extension}") };
    PathParts { folder: folder.to_owned(), stem: text(path.file_stem()), extension }
}

/// The backups that exceed the count or age limit.
fn find_outdated(
    names: Vec<String>,
    (stem, extension): (&str, &str),
    rotation: Rotation,
    now: Timestamp,
) -> Vec<String> {
    let rotation_time = |name: &String| {
        let stamp = name.strip_prefix(stem)?.strip_prefix('-')?.strip_suffix(extension)?;
        let datetime = jiff::civil::DateTime::strptime(STAMP, stamp).ok()?;
        Some(datetime.to_zoned(jiff::tz::TimeZone::UTC).ok()?.timestamp())
    };

    let mut backups: Vec<(Timestamp, String)> =
        names.into_iter().filter_map(|name| Some((rotation_time(&name)?, name))).collect();
    backups.sort();

    let cutoff = now - SignedDuration::from_hours(24 * i64::from(rotation.days_max));
    let is_outdated = |(newer_count, (rotated_at, _)): &(usize, (Timestamp, String))| {
        let exceeds_count = rotation.backups_max > 0 && *newer_count >= rotation.backups_max;
        let exceeds_age = rotation.days_max > 0 && *rotated_at < cutoff;
        exceeds_count || exceeds_age
    };
    backups.into_iter().rev().enumerate().filter(is_outdated).map(|(_, (_, name))| name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prunes_backups_by_count_and_age() {
        let names = [
            "audit-2026-01-01T00-00-00.000.log",
            "audit-2026-01-03T00-00-00.500.log",
            "audit-2026-01-02T00-00-00.000.log",
        ];
        let others = ["audit.log", "audit-x.log", "other-2020-01-01T00-00-00.000.log"];
        let now: Timestamp = "2026-01-03T12:00:00Z".parse().unwrap();

        let check = |backups_max: usize, days_max: u32, expected: &[&str]| {
            let all = names.iter().chain(&others).map(|name| name.to_string()).collect();
            let rotation = Rotation { bytes_max: 1, backups_max, days_max };
            assert_eq!(find_outdated(all, ("audit", ".log"), rotation, now), expected, "{backups_max} {days_max}");
        };

        check(0, 0, &[]);
        check(1, 0, &[names[2], names[0]]);
        check(0, 2, &[names[0]]);
        check(2, 1, &[names[2], names[0]]);
    }

    #[test]
    fn rotates_full_file() {
        let temporary = skiff_test_support::temp_dir("audit-log");
        let folder = temporary.path().to_owned();
        let path = folder.join("deep/audit.log");
        let mut log = Log::open(&path, Rotation { bytes_max: 10, backups_max: 2, days_max: 0 }).unwrap();

        for line in ["one\n", "two\n", "three\n", "four is long\n", "five\n", "six\n"] {
            log.append(line.as_bytes()).unwrap();
        }

        let mut names: Vec<_> = fs::read_dir(path.parent().unwrap()).unwrap().map(|e| e.unwrap().path()).collect();
        names.sort();
        let contents: Vec<String> = names.iter().map(|name| fs::read_to_string(name).unwrap()).collect();

        assert_eq!(contents, ["three\n", "four is long\n", "five\nsix\n"]);
    }
}
