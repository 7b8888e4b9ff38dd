//! The log of this process: written to stderr, with a filter that can change at run time.
//!
//! The newest lines are also kept in memory, because stderr may lead to a terminal or a pipe that cannot be read back.

use crate::moved_targets::with_present_paths;
use parking_lot::Mutex;
use skiff_base::escape::Escape as _;
use std::collections::VecDeque;
use std::sync::OnceLock;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Registry, reload};

/// boringtun logs an idle peer as an error, and object_store each retry of a request whose error its caller reports.
const DEFAULT_FILTER: &str = "info,boringtun=off,jiff=error,object_store=warn,rustic_core=off";
const RECENT_BYTES_MAX: usize = 512 << 10;

static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();
static RECENT: Mutex<VecDeque<u8>> = Mutex::new(VecDeque::new());

/// Sends logs to stderr, filtered by `SKIFF_LOG`.
pub fn init() {
    let (filter, handle) = reload::Layer::new(initial_filter());
    let output = tracing_subscriber::fmt::layer().with_writer(|| Output).with_ansi(false);
    tracing_subscriber::registry().with(filter).with(output).init();
    FILTER.get_or_init(|| handle);
}

fn initial_filter() -> EnvFilter {
    let configured = std::env::var("SKIFF_LOG").ok();
    let parsed = configured.and_then(|directives| EnvFilter::try_new(with_present_paths(&directives)).ok());
    parsed.unwrap_or_else(|| DEFAULT_FILTER.into())
}

/// The filter in force, in the syntax of `SKIFF_LOG`.
pub fn filter() -> String {
    FILTER.get().and_then(|handle| handle.with_current(ToString::to_string).ok()).unwrap_or_default()
}

/// Replaces the filter until the process restarts. `None` restores the one that it started with.
pub fn set_filter(directives: Option<&str>) -> anyhow::Result<()> {
    let filter = match directives {
        Some(directives) => EnvFilter::try_new(with_present_paths(directives))?,
        None => initial_filter(),
    };
    let handle = FILTER.get().ok_or_else(|| anyhow::anyhow!("this process has no log"))?;

    handle.reload(filter)?;
    let filter = self::filter();
    tracing::info!(%filter, "log level changed");
    Ok(())
}

/// The newest lines of the log, up to 512 KiB.
pub fn recent() -> String {
    let mut recent = RECENT.lock();
    String::from_utf8_lossy(recent.make_contiguous()).into_owned()
}

struct Output;

impl std::io::Write for Output {
    /// Receives one complete event at a time.
    fn write(&mut self, event: &[u8]) -> std::io::Result<usize> {
        let line = to_line(event);

        append(&mut RECENT.lock(), line.as_bytes(), RECENT_BYTES_MAX);
        std::io::stderr().write_all(line.as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// The journal takes each line for an entry, and any field may hold a tenant's text.
fn to_line(event: &[u8]) -> String {
    String::from_utf8_lossy(event).trim_end_matches('\n').one_line() + "\n"
}

/// Appends a line, after dropping as many of the oldest lines as it takes to stay within `bytes_max`.
fn append(recent: &mut VecDeque<u8>, line: &[u8], bytes_max: usize) {
    if line.len() > bytes_max {
        return;
    }

    while recent.len() + line.len() > bytes_max {
        let first_line = recent.iter().position(|byte| *byte == b'\n').map_or(recent.len(), |end| end + 1);
        recent.drain(..first_line);
    }
    recent.extend(line);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_one_line() {
        assert_eq!(to_line(b"WARN hook name=x\nERROR forged\r\x1b[2J\n"), "WARN hook name=x ERROR forged \\u001b[2J\n");
    }

    #[test]
    fn only_the_newest_complete_lines_are_kept() {
        let mut recent = VecDeque::new();
        for line in ["one\n", "two\n", "three\n", "longer than the buffer\n"] {
            append(&mut recent, line.as_bytes(), 12);
        }
        assert_eq!(recent, b"two\nthree\n");
    }
}
