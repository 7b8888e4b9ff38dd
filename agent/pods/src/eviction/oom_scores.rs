//! Makes the kernel's OOM killer choose by growth, for a burst that is faster than the node.
//!
//! The kernel kills the process with the highest sum of its size and its adjustment, both in thousandths of the limit
//! that was reached (proc(5), `oom_score_adj`). While a container is steady, each process has its own size subtracted.
//! What then counts is what it gains afterwards. That also holds for its children, which inherit the adjustment.

use std::{fs, io};

/// The lowest adjustment of a Burstable pod. A process below it is already protected, and is left alone.
const ADJUSTMENT_MIN: i32 = 3;

/// How far a container's processes are spared.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Standing {
    /// Not at all: it is new, tiny or growing.
    #[default]
    Exposed,
    Steady,
    SteadyWithData,
}

/// `base` follows from the pod's QoS class.
fn adjustment(base: i32, standing: Standing, resident_bytes: u64, limit_bytes: u64) -> i32 {
    // The margins are small, because a service that begins a burst keeps its own for a moment.
    let margin = match standing {
        Standing::Exposed => return base,
        Standing::Steady => 10,
        Standing::SteadyWithData => 30,
    };

    let size = (resident_bytes.min(limit_bytes) * 1000 / limit_bytes.max(1)) as i32;
    (base - size - margin).max(ADJUSTMENT_MIN.min(base))
}

/// Adjusts each of these processes that still runs.
pub fn apply(pids: &[i32], base: i32, standing: Standing, limit_bytes: u64) -> io::Result<()> {
    let has_exited = |error: &io::Error| matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESRCH));
    let results = pids.iter().map(|pid| adjust_process(*pid, base, standing, limit_bytes));
    results.filter_map(Result::err).find(|error| !has_exited(error)).map_or(Ok(()), Err)
}

fn adjust_process(pid: i32, base: i32, standing: Standing, limit_bytes: u64) -> io::Result<()> {
    let file = format!("/proc/{pid}/oom_score_adj");
    let current: i32 = fs::read_to_string(&file)?.trim().parse().map_err(io::Error::other)?;

    let sizes = fs::read_to_string(format!("/proc/{pid}/statm"))?;
    let pages: u64 = sizes.split(' ').nth(1).unwrap_or_default().parse().map_err(io::Error::other)?;
    let wanted = adjustment(base, standing, pages * skiff_daemon::memory::page_bytes() as u64, limit_bytes);

    if current < ADJUSTMENT_MIN || current == wanted { Ok(()) } else { fs::write(&file, wanted.to_string()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Standing::{Exposed, Steady, SteadyWithData};

    #[test]
    fn a_steady_process_has_its_size_subtracted() {
        for (base, standing, resident, expected) in [
            (1000, Exposed, 300, 1000),
            (1000, Steady, 300, 690),
            (1000, SteadyWithData, 300, 670),
            (900, Steady, 0, 890),
            (500, SteadyWithData, 2000, 3),
            (-997, SteadyWithData, 300, -997),
        ] {
            assert_eq!(adjustment(base, standing, resident, 1000), expected, "{base} {standing:?} {resident}");
        }
    }
}
