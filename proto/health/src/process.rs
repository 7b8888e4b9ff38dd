//! Decides whether one of Skiff's own processes is busy without work.
//!
//! High CPU usage alone proves nothing, because a loaded proxy has that too. Low usage proves nothing either, because a
//! spinning thread may share its core. So a process is suspect if it hardly ever sleeps, and has used more CPU time
//! than its completed work can have cost. The costs are upper bounds that also hold for a slow machine or an
//! unoptimized build: to miss a spin under heavy load is better than to raise an alert for honest work.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A process is reported once it has been suspect for this long.
const REPORT_AFTER: Duration = Duration::from_secs(40);
/// A shorter interruption, such as a burst of requests, does not end the suspicion.
const FORGET_AFTER: Duration = Duration::from_secs(15);
/// The share of the time for which a suspect process runs or waits for a core.
const AWAKE_SHARE_MIN: f64 = 0.7;
/// The share of a core that periodic tasks may use.
const PERIODIC_SHARE_MAX: f64 = 0.05;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Server,
    Agent,
    DataPlane,
    /// A pod's helper, or the spawner.
    PodHelper,
}

impl Role {
    /// The name in the history and in problems. Stored files depend on it.
    pub fn name(self) -> &'static str {
        match self {
            Role::Server => "server",
            Role::Agent => "agent",
            Role::DataPlane => "data-plane",
            Role::PodHelper => "pod-helper",
        }
    }

    /// The most CPU time that one unit of each kind of work costs, in nanoseconds.
    fn costs_ns(self) -> Work {
        match self {
            // They compress, encrypt and hash what they read and write.
            Role::Server | Role::Agent => Work {
                requests: 25_000_000,
                connections: 2_000_000,
                segments: 100_000,
                datagrams: 200_000,
                bytes: 1000,
            },
            // A handshake with an RSA key of 4096 bits takes about 8 ms.
            Role::DataPlane => {
                Work { requests: 1_000_000, connections: 12_000_000, segments: 25_000, datagrams: 100_000, bytes: 20 }
            }
            Role::PodHelper => Work { bytes: 1000, ..Work::default() },
        }
    }
}

/// Completed work. The kernel counts most of it, so a new feature needs no counter of its own.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Work {
    /// API requests of a server, or HTTP requests of the data plane.
    pub requests: u64,
    /// TCP connections that the machine has accepted, each of which may need a TLS handshake.
    pub connections: u64,
    /// The machine's TCP segments, which include streams, watches and WebSockets, but not the traffic of pods.
    pub segments: u64,
    /// The machine's UDP datagrams, as of DNS and WireGuard.
    pub datagrams: u64,
    /// What the process has read and written, as for images, builds, backups, volume copies and logs.
    pub bytes: u64,
}

impl Work {
    fn amounts(self) -> [u64; 5] {
        [self.requests, self.connections, self.segments, self.datagrams, self.bytes]
    }

    /// The difference between two readings of the counters.
    pub fn since(self, earlier: Work) -> Work {
        Work {
            requests: self.requests.saturating_sub(earlier.requests),
            connections: self.connections.saturating_sub(earlier.connections),
            segments: self.segments.saturating_sub(earlier.segments),
            datagrams: self.datagrams.saturating_sub(earlier.datagrams),
            bytes: self.bytes.saturating_sub(earlier.bytes),
        }
    }
}

/// What a process has done between two samples.
#[derive(Clone, Copy, Debug, Default)]
pub struct Activity {
    pub elapsed: Duration,
    pub cpu: Duration,
    /// The time for which its threads have waited for a core.
    pub queued: Duration,
    pub work: Work,
}

impl Activity {
    /// Whether the CPU time is so low that the other measurements do not matter.
    pub fn is_light(&self) -> bool {
        self.cpu <= self.elapsed.mul_f64(PERIODIC_SHARE_MAX)
    }

    fn is_suspect(&self, role: Role) -> bool {
        let costs = self.work.amounts().into_iter().zip(role.costs_ns().amounts());
        let work_ns = costs.map(|(amount, cost_ns)| amount.saturating_mul(cost_ns)).fold(0, u64::saturating_add);
        let explained = Duration::from_nanos(work_ns) + self.elapsed.mul_f64(PERIODIC_SHARE_MAX);

        self.cpu + self.queued >= self.elapsed.mul_f64(AWAKE_SHARE_MIN) && self.cpu > explained
    }
}

/// The recent intervals in which a process was suspect.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Suspicion {
    elapsed: Duration,
    cpu: Duration,
    /// The time since the last of them.
    calm: Duration,
}

impl Suspicion {
    pub fn after(self, role: Role, activity: &Activity) -> Suspicion {
        if activity.is_suspect(role) {
            let elapsed = self.elapsed + activity.elapsed;
            return Suspicion { elapsed, cpu: self.cpu + activity.cpu, calm: Duration::ZERO };
        }

        let calm = self.calm + activity.elapsed;
        if calm >= FORGET_AFTER { Suspicion::default() } else { Suspicion { calm, ..self } }
    }

    pub fn verdict(&self, role: Role, pid: i32, thread: &str) -> Option<BusyProcess> {
        (self.elapsed >= REPORT_AFTER).then(|| BusyProcess {
            process: role.name().into(),
            pid,
            thread: thread.into(),
            seconds: self.elapsed.as_secs(),
            cpu_percent: (100.0 * self.cpu.div_duration_f64(self.elapsed)).round() as u64,
        })
    }
}

/// A process that is busy without work.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BusyProcess {
    /// See [`Role::name`].
    pub process: String,
    pub pid: i32,
    /// The name of its busiest thread.
    pub thread: String,
    pub seconds: u64,
    /// The average, of one core.
    pub cpu_percent: u64,
}

#[cfg(test)]
mod tests {
    use super::Role::{Agent, DataPlane, PodHelper, Server};
    use super::*;

    const NONE: Work = Work { requests: 0, connections: 0, segments: 0, datagrams: 0, bytes: 0 };

    fn ten_seconds(cpu_ms: u64, queued_ms: u64, work: Work) -> Activity {
        let [elapsed, cpu, queued] = [10_000, cpu_ms, queued_ms].map(Duration::from_millis);
        Activity { elapsed, cpu, queued, work }
    }

    fn is_reported(role: Role, activities: impl IntoIterator<Item = Activity>) -> bool {
        let suspicion = activities.into_iter().fold(Suspicion::default(), |known, next| known.after(role, &next));
        suspicion.verdict(role, 1, "main").is_some()
    }

    #[test]
    fn only_cpu_time_that_work_does_not_explain_is_reported() {
        let visitors = Work { requests: 50, connections: 10, segments: 1200, bytes: 500_000, ..NONE };
        let heartbeats = Work { requests: 5, segments: 500, bytes: 100_000, ..NONE };

        for (case, role, cpu_ms, queued_ms, work, expected) in [
            ("a spin beside twenty visitors", DataPlane, 9900, 100, visitors, true),
            ("the same on a core with nine others", DataPlane, 1000, 9000, visitors, true),
            ("a spinning server", Server, 10_000, 0, heartbeats, true),
            (
                "a spinning helper, whatever the network does",
                PodHelper,
                5000,
                5000,
                Work { bytes: 0, ..visitors },
                true,
            ),
            ("an idle server on a saturated machine", Server, 400, 9000, heartbeats, false),
            ("periodic work of a large node", Agent, 3000, 1000, heartbeats, false),
            ("pipelined requests", DataPlane, 20_000, 0, Work { requests: 100_000, ..NONE }, false),
            ("TLS handshakes", DataPlane, 10_000, 0, Work { connections: 1000, segments: 10_000, ..NONE }, false),
            ("downloads and WebSockets", DataPlane, 10_000, 0, Work { segments: 400_000, ..NONE }, false),
            ("DNS queries", DataPlane, 10_000, 0, Work { datagrams: 100_000, ..NONE }, false),
            ("costly API requests", Server, 20_000, 0, Work { requests: 1000, segments: 3000, ..NONE }, false),
            ("a backup or a pull", Agent, 10_000, 0, Work { bytes: 20 << 20, ..NONE }, false),
            ("a flood of log lines", PodHelper, 10_000, 0, Work { bytes: 20 << 20, ..NONE }, false),
            ("a counter at its limit", Server, 10_000, 0, Work { requests: u64::MAX, ..heartbeats }, false),
        ] {
            assert_eq!(is_reported(role, [ten_seconds(cpu_ms, queued_ms, work); 6]), expected, "{case}");
        }
    }

    #[test]
    fn a_report_needs_a_lasting_spin_and_outlasts_one_interruption() {
        for (timeline, expected) in
            [("###", false), ("####", true), ("##.##", true), ("####.", true), ("####..", false), ("###..###", false)]
        {
            let activities = timeline.chars().map(|mark| ten_seconds(if mark == '#' { 10_000 } else { 0 }, 0, NONE));
            assert_eq!(is_reported(Agent, activities), expected, "{timeline}");
        }
    }
}
