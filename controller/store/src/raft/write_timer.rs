//! Times the writes to the log, so that a server can report a disk that hangs or crawls, on any file system.

use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// Writes that ended longer ago say nothing about the disk now.
const RECENT: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteLatency {
    /// For how long the current write has been in progress.
    pub pending: Duration,
    /// The shortest of the last three writes, if they were recent.
    pub recent: Duration,
}

#[derive(Default)]
pub struct WriteTimer(Mutex<Times>);

#[derive(Default)]
struct Times {
    started: Option<Instant>,
    ended: Option<Instant>,
    durations: [Duration; 3],
}

impl WriteTimer {
    pub fn time<T>(&self, write: impl FnOnce() -> T) -> T {
        let started = Instant::now();
        self.0.lock().started = Some(started);
        let result = write();

        let ended = Instant::now();
        let mut times = self.0.lock();
        let [newest, second, _] = times.durations;
        *times = Times { started: None, ended: Some(ended), durations: [ended - started, newest, second] };
        result
    }

    pub fn latency(&self) -> WriteLatency {
        let times = self.0.lock();
        let is_recent = times.ended.is_some_and(|ended| ended.elapsed() < RECENT);

        WriteLatency {
            pending: times.started.map(|started| started.elapsed()).unwrap_or_default(),
            recent: times.durations.into_iter().min().filter(|_| is_recent).unwrap_or_default(),
        }
    }
}
