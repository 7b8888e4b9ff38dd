//! Describes the processes of a container from `/proc`. Source: proc_pid_stat(5).

use jiff::Timestamp;
use skiff_routes::exec::Process;
use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;

/// The kernel reports times in hundredths of a second (`USER_HZ`).
const TICK_MS: u64 = 10;
/// Tenants choose how many processes they have, and their arguments.
const PROCESSES_MAX: usize = 4096;
const COMMAND_BYTES_MAX: u64 = 2048;

/// Leaves out the processes that have exited meanwhile.
pub fn describe(mut pids: Vec<i32>) -> std::io::Result<Vec<Process>> {
    let uptime = fs::read_to_string("/proc/uptime")?;
    let uptime_seconds = uptime.split(' ').next().and_then(|text| text.parse::<f64>().ok());
    let uptime_ms = (uptime_seconds.ok_or(std::io::ErrorKind::InvalidData)? * 1000.0) as u64;

    pids.sort_unstable();
    Ok(pids.into_iter().take(PROCESSES_MAX).filter_map(|pid| read(pid, uptime_ms)).collect())
}

fn read(pid: i32, uptime_ms: u64) -> Option<Process> {
    let mut arguments = Vec::new();
    File::open(format!("/proc/{pid}/cmdline")).ok()?.take(COMMAND_BYTES_MAX).read_to_end(&mut arguments).ok()?;
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    let uid = fs::metadata(format!("/proc/{pid}")).ok()?.uid();

    let process = parse(&String::from_utf8_lossy(&stat), &String::from_utf8_lossy(&arguments), uptime_ms)?;
    let now_ms = Timestamp::now().as_millisecond().unsigned_abs();
    Some(Process { uid, pid, started_ms: now_ms.saturating_sub(process.age_ms), ..process })
}

fn parse(stat: &str, arguments: &str, uptime_ms: u64) -> Option<Process> {
    // The name may contain spaces and parentheses. It is the second field.
    let (name, rest) = stat.split_once('(')?.1.rsplit_once(')')?;
    let field = |number: usize| rest.split_whitespace().nth(number - 3)?.parse::<u64>().ok();
    let command = arguments.trim_end_matches('\0').replace('\0', " ");

    Some(Process {
        parent_pid: field(4)?.try_into().ok()?,
        terminal: field(7).unwrap_or(0),
        cpu_ms: (field(14)? + field(15)?) * TICK_MS,
        age_ms: uptime_ms.saturating_sub(field(22)? * TICK_MS),
        command: if command.is_empty() { format!("[{name}]") } else { command },
        ..Process::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_shift_the_fields() {
        let stat = "7 (a) b (c) S 5 7 7 34816 -1 0 0 0 0 0 30 20 0 0 20 0 1 0 100 0";

        for (arguments, command) in [("sleep\u{0}9\u{0}", "sleep 9"), ("", "[a) b (c]")] {
            let command = command.into();
            let expected =
                Process { parent_pid: 5, terminal: 34816, cpu_ms: 500, age_ms: 2000, command, ..Process::default() };
            assert_eq!(parse(stat, arguments, 3000), Some(expected));
        }
        assert_eq!(parse("7 (a) S", "", 0), None);
    }
}
