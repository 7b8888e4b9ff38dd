//! What a running process reports about itself to administrators: its tasks, its log level and its log.

use crate::log;
use crate::tasks;
use skiff_base::reports::{DebugRequest, ProcessReport};
use std::ffi::OsString;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::process::Stdio;
use std::sync::OnceLock;
use std::time::Duration;

use skiff_base::redact::redact;

const LOG_BYTES_MAX: u64 = 4 << 20;
const JOURNAL_LINES: &str = "10000";
const JOURNAL_TIMEOUT: Duration = Duration::from_secs(10);

static ARGUMENTS: OnceLock<Vec<OsString>> = OnceLock::new();

/// Records the command line with the flags from the configuration file, for reports.
pub fn set_arguments(arguments: &[OsString]) {
    ARGUMENTS.get_or_init(|| arguments.to_vec());
}

/// Applies `request` to this process, and reports its state.
pub async fn handle(process: &str, request: &DebugRequest) -> ProcessReport {
    let mut report =
        ProcessReport { process: process.into(), version: skiff_base::version::version().into(), ..Default::default() };

    if let Some(filter) = request.log_filter.as_deref()
        && let Err(error) = log::set_filter(Some(filter).filter(|filter| !filter.is_empty()))
    {
        report.error = Some(format!("cannot set the log filter {filter:?}: {error}"));
    }
    report.log_filter = log::filter();

    report.tasks = tasks::statuses();
    for task in &mut report.tasks {
        task.last_error = task.last_error.as_deref().map(redact);
    }

    if request.with_log {
        let arguments = ARGUMENTS.get_or_init(|| std::env::args_os().collect());
        let arguments = arguments.iter().map(|argument| argument.to_string_lossy().into_owned());
        report.arguments = skiff_base::redact::redact_arguments(arguments);
        report.log = read_log().await;
    }
    report
}

/// Returns the end of the log. The journal and a file also have the lines from before a restart, so they come first.
async fn read_log() -> String {
    let journal = read_journal().await;
    let reading = tokio::task::spawn_blocking(move || {
        let stored = journal.or_else(|_| read_stderr_file());
        redact(&stored.unwrap_or_else(|_| log::recent()))
    });
    reading.await.unwrap_or_else(|error| format!("cannot read the log: {error}"))
}

/// Reads the journal of this process's systemd unit, if that is one of Skiff's.
async fn read_journal() -> anyhow::Result<String> {
    anyhow::ensure!(std::env::var_os("JOURNAL_STREAM").is_some(), "stderr is not the journal");
    let cgroups = tokio::fs::read_to_string("/proc/self/cgroup").await?;
    let unit = cgroups.rsplit(['/', '\n']).find(|name| name.starts_with("skiff") && name.ends_with(".service"));
    let unit = unit.ok_or_else(|| anyhow::anyhow!("this process is in no unit of Skiff"))?;

    let mut journalctl = tokio::process::Command::new("journalctl");
    journalctl.args(["--unit", unit, "--lines", JOURNAL_LINES, "--output", "cat", "--no-pager", "--quiet"]);
    journalctl.stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(JOURNAL_TIMEOUT, journalctl.output()).await??;
    anyhow::ensure!(output.status.success() && !output.stdout.is_empty(), "the journal has no entries");

    let start = output.stdout.len().saturating_sub(LOG_BYTES_MAX as usize);
    Ok(complete_lines(&output.stdout[start..], start > 0))
}

fn read_stderr_file() -> anyhow::Result<String> {
    const STDERR: &str = "/proc/self/fd/2";
    let metadata = std::fs::metadata(STDERR)?;
    anyhow::ensure!(metadata.is_file(), "stderr is not a file");

    let start = metadata.len().saturating_sub(LOG_BYTES_MAX);
    let mut file = std::fs::File::open(STDERR)?;
    file.seek(SeekFrom::Start(start))?;
    let mut tail = Vec::new();
    file.take(LOG_BYTES_MAX).read_to_end(&mut tail)?;
    Ok(complete_lines(&tail, start > 0))
}

/// Drops a first line that was cut, because a credential in it may have lost the prefix by which it is recognized.
fn complete_lines(text: &[u8], is_cut: bool) -> String {
    String::from_utf8_lossy(text).split_inclusive('\n').skip(usize::from(is_cut)).collect()
}
