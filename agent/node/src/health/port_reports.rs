//! Decides when the sockets of a pod without a probe are listed, and which results become its status.
//!
//! The kernel announces no new listener, so it is polled: often while the pod is young, and at once when it is asked to
//! move. Each report is a write to the store, so a pod whose ports keep changing is reported ever more rarely.

use skiff_failover::listening::{Port, PortSet};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::Instant;

/// A deploy waits for a new pod's first port, so that is polled at this period until this age.
const EAGER_PERIOD: Duration = Duration::from_millis(25);
const EAGER_AGE: Duration = Duration::from_secs(1);
/// Every other period is this one times a power of two, so that pods share their wakeups.
const PERIOD_MIN: Duration = Duration::from_millis(250);
const DOUBLINGS_MAX: u32 = 8;
/// A port is noticed within this fraction of the pod's age: its first one, and later ones.
const FIRST_PORT_DIVISOR: u32 = 16;
const LATER_PORT_DIVISOR: u32 = 4;
/// After this many reports, the pause between two starts at a second and doubles.
const PROMPT_REPORTS: u32 = 6;
const FAILURES_MAX: u32 = 8;

/// What starts a pod's schedule anew.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Occasion {
    /// The start of its newest container.
    pub started_ms: u64,
    pub is_moving: bool,
}

pub struct Schedule {
    pub occasion: Occasion,
    began: Instant,
    /// The time and the result of the latest measurement.
    measured: Option<(Instant, PortSet)>,
    failures_in_a_row: u32,
    report_count: u32,
    reported_at: Instant,
}

impl Schedule {
    pub fn new(occasion: Occasion, now: Instant) -> Schedule {
        Schedule { occasion, began: now, measured: None, failures_in_a_row: 0, report_count: 0, reported_at: now }
    }

    pub fn period(&self) -> Duration {
        let Some((at, ports)) = &self.measured else { return PERIOD_MIN };
        if ports.is_empty() && self.failures_in_a_row == 0 && at.duration_since(self.began) < EAGER_AGE {
            return EAGER_PERIOD;
        }

        let divisor = if ports.is_empty() { FIRST_PORT_DIVISOR } else { LATER_PORT_DIVISOR };
        let multiple = (at.duration_since(self.began) / divisor).as_millis() / PERIOD_MIN.as_millis();
        PERIOD_MIN * (1 << multiple.max(1).ilog2().min(DOUBLINGS_MAX))
    }

    /// Rounds are aligned, so one may come a little early.
    pub fn is_due(&self, now: Instant) -> bool {
        self.measured.as_ref().is_none_or(|(at, _)| now.duration_since(*at) >= self.period() * 3 / 4)
    }

    /// The sockets could not be listed. Returns whether that lasts, so that the ports are unknown.
    pub fn record_failure(&mut self, now: Instant) -> bool {
        self.measured = Some((now, PortSet::default()));
        self.failures_in_a_row = self.failures_in_a_row.saturating_add(1);
        self.failures_in_a_row >= FAILURES_MAX
    }

    /// Takes a measurement, and returns the ports to report in place of `current`, if any.
    pub fn record(&mut self, open: PortSet, current: Option<&PortSet>, now: Instant) -> Option<PortSet> {
        let earlier = self.measured.as_ref().map(|(_, ports)| ports).or(current);
        let lasts = |port: &Port| !port.may_be_client() || earlier.is_some_and(|ports| ports.contains(*port));
        let ports: PortSet = open.iter().filter(lasts).collect();
        self.measured = Some((now, open));
        self.failures_in_a_row = 0;

        let pause_seconds = self.report_count.checked_sub(PROMPT_REPORTS).map_or(0, |late| 2_u64.saturating_pow(late));
        if current == Some(&ports) || now.duration_since(self.reported_at).as_secs() < pause_seconds {
            return None;
        }

        self.report_count += 1;
        self.reported_at = now;
        Some(ports)
    }
}

/// The ports that other machines can reach.
pub fn open_ports(tcp: &[SocketAddr], udp: &[SocketAddr]) -> PortSet {
    let sockets = tcp.iter().map(|address| (false, address)).chain(udp.iter().map(|address| (true, address)));
    let reachable = sockets.filter(|(_, address)| !address.ip().is_loopback());
    reachable.map(|(is_udp, address)| Port { is_udp, number: address.port() }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The reports of a day with their seconds, for a pod that has the given ports in each measurement and second.
    fn reports(ports_at: impl Fn(u32, u64) -> String) -> Vec<(u64, String)> {
        let start = Instant::now();
        let mut schedule = Schedule::new(Occasion { started_ms: 0, is_moving: false }, start);
        let mut current = PortSet::default();
        let mut reports = Vec::new();
        let mut age = Duration::ZERO;

        for index in 0..1540 {
            let open = PortSet::parse(&ports_at(index, age.as_secs()));
            if let Some(ports) = schedule.record(open, Some(&current), start + age) {
                reports.push((age.as_secs(), ports.to_string()));
                current = ports;
            }
            age += schedule.period();
        }
        assert!(age > Duration::from_hours(23), "{age:?}");
        reports
    }

    #[test]
    fn a_port_is_reported_promptly_and_once() {
        let slow = reports(|_, second| if second < 5 { String::new() } else { "80/TCP".into() });
        assert_eq!(slow, [(5, "80/TCP".to_owned())]);
        assert_eq!(reports(|_, _| "51820/UDP".into()), [(0, "51820/UDP".to_owned())]);
    }

    #[test]
    fn only_a_new_pod_without_a_port_is_polled_eagerly() {
        let start = Instant::now();
        for (ports, age, expected) in
            [("", Duration::ZERO, EAGER_PERIOD), ("80/TCP", Duration::ZERO, PERIOD_MIN), ("", EAGER_AGE, PERIOD_MIN)]
        {
            let mut schedule = Schedule::new(Occasion { started_ms: 0, is_moving: false }, start);
            schedule.record(PortSet::parse(ports), None, start + age);
            assert_eq!(schedule.period(), expected, "{ports} {age:?}");
        }
    }

    #[test]
    fn changing_ports_cause_few_writes() {
        assert!(reports(|index, _| format!("{}/UDP", 40000 + index)).is_empty());
        assert!(reports(|index, _| format!("{}/TCP", 1000 + index)).len() < 25);
    }

    #[test]
    fn loopback_addresses_do_not_count() {
        let [any, local, local6] = ["[::]:80", "127.0.0.1:81", "[::1]:82"].map(|text| text.parse().unwrap());
        assert_eq!(open_ports(&[any, local], &[any, local6]).to_string(), "80/TCP,80/UDP");
    }
}
