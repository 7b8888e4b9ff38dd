//! Times the writes to the log, so that a server can report a disk that hangs or crawls, on any file system.

use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// Writes that ended longer ago say nothing about the disk now.
const RECENT: Duration = Duration::from_secs(15);
/// A write of this length is a stall. A disk that stalls again and again is slow, however quick it is in between.
const STALL: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteLatency {
    /// For how long the current write has been in progress.
    pub pending: Duration,
    /// The shortest of the last three writes, or of the last two stalls if that is longer. Only recent ones count.
    pub recent: Duration,
}

#[derive(Default)]
pub struct WriteTimer(Mutex<Times>);

#[derive(Default)]
struct Times {
    started: Option<Instant>,
    ended: Option<Instant>,
    durations: [Duration; 3],
    /// When the last two stalls ended, and their lengths, newest first.
    stalls: [Option<(Instant, Duration)>; 2],
}

impl Times {
    fn record(&mut self, started: Instant, ended: Instant) {
        let duration = ended - started;
        let [newest, second, _] = self.durations;
        self.started = None;
        self.ended = Some(ended);
        self.durations = [duration, newest, second];

        if duration >= STALL {
            self.stalls = [Some((ended, duration)), self.stalls[0]];
        }
    }

    fn recent(&self, now: Instant) -> Duration {
        let is_recent = |ended: Instant| now - ended < RECENT;
        let in_a_row = self.durations.into_iter().min().filter(|_| self.ended.is_some_and(is_recent));
        let repeated = match self.stalls {
            [Some((_, newer)), Some((ended, older))] if is_recent(ended) => Some(newer.min(older)),
            _ => None,
        };

        in_a_row.max(repeated).unwrap_or_default()
    }
}

impl WriteTimer {
    pub fn time<T>(&self, write: impl FnOnce() -> T) -> T {
        let started = Instant::now();
        self.0.lock().started = Some(started);
        let result = write();

        let ended = Instant::now();
        self.0.lock().record(started, ended);
        result
    }

    pub fn latency(&self) -> WriteLatency {
        let times = self.0.lock();
        WriteLatency {
            pending: times.started.map(|started| started.elapsed()).unwrap_or_default(),
            recent: times.recent(Instant::now()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_slow_if_every_write_is_or_if_it_stalls_repeatedly() {
        for (writes_ms, idle_seconds, expected_ms) in [
            (&[1000, 1000, 1000][..], 0, 1000),
            (&[1000, 1000, 1000], 15, 0),
            (&[1000, 5, 1000, 5, 1000], 0, 5),
            (&[5, 4000, 5], 0, 5),
            (&[4000, 5, 5, 3000, 5], 0, 3000),
            (&[4000, 5, 5, 3000, 5], 12, 5),
        ] {
            let mut times = Times::default();
            let mut now = Instant::now();
            for write_ms in writes_ms {
                let started = now;
                now += Duration::from_millis(*write_ms);
                times.record(started, now);
            }

            let recent = times.recent(now + Duration::from_secs(idle_seconds));
            assert_eq!(recent.as_millis(), expected_ms, "{writes_ms:?} and {idle_seconds} s");
        }
    }
}
