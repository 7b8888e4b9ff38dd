//! The demo's report: measurements, checks and the final verdict.

use std::time::Duration;

/// Prints a step heading.
pub fn step(text: &str) {
    outln!("\n==> {text}");
}

struct Row {
    label: String,
    measured: String,
    expected: String,
    passed: bool,
}

/// The results so far.
pub struct DemoReport {
    lines: Vec<Row>,
    has_time_limits: bool,
}

impl DemoReport {
    pub fn new(has_time_limits: bool) -> DemoReport {
        DemoReport { lines: Vec::new(), has_time_limits }
    }

    fn add(&mut self, label: &str, measured: String, expected: String, passed: bool) {
        outln!(
            "    {} {label}: {measured}{}",
            if passed { "ok  " } else { "FAIL" },
            if passed { String::new() } else { format!(" (wanted: {expected})") }
        );
        self.lines.push(Row { label: label.to_owned(), measured, expected, passed });
    }

    /// Records a duration with an optional upper limit.
    pub fn time(&mut self, label: &str, duration: Duration, limit: Option<Duration>) {
        let limit = limit.filter(|_| self.has_time_limits);
        let seconds = |duration: Duration| format!("{:.2} s", duration.as_secs_f64());
        let expected = limit.map_or(String::new(), |limit| format!("at most {}", seconds(limit)));
        self.add(label, seconds(duration), expected, limit.is_none_or(|limit| duration <= limit));
    }

    /// Records a count that must equal `expected`.
    pub fn exactly(&mut self, label: &str, measured: u64, expected: u64) {
        self.add(label, measured.to_string(), expected.to_string(), measured == expected);
    }

    /// Records a count without a check.
    pub fn count(&mut self, label: &str, measured: u64) {
        self.add(label, measured.to_string(), String::new(), true);
    }

    pub fn check(&mut self, label: &str, passed: bool, measured: impl Into<String>) {
        self.add(label, measured.into(), "yes".into(), passed);
    }

    /// Records an error that aborted the demo.
    pub fn aborted(&mut self, reason: &str) {
        self.add("the demo ran to completion", reason.to_owned(), "yes".into(), false);
    }

    pub fn failed(&self) -> bool {
        self.lines.iter().any(|line| !line.passed)
    }

    /// Repeats only the failures, which may have scrolled away.
    pub fn print(&self) {
        let failed: Vec<_> = self.lines.iter().filter(|line| !line.passed).collect();
        if failed.is_empty() {
            outln!("\nNext: `sudo skiff up` starts a cluster that stays, and `sudo skiff install server` a real one.");
            outln!("all {} checks passed", self.lines.len());
            return;
        }

        outln!();
        for Row { label, measured, expected, .. } in &failed {
            outln!("{label}: {measured} (wanted: {expected})   <-- FAILED");
        }
        outln!(
            "Next: on a busy machine, pass --no-time-limits. --keep leaves the cluster and its logs for inspection."
        );
        outln!("{} of {} checks failed", failed.len(), self.lines.len());
    }
}
