//! Replaces a build's secrets in the output of its steps, which often ends up in the log of a CI job.

use crate::progress::{BuildEvent, Progress};
use std::collections::BTreeMap;

/// A shorter line, such as a brace, would also match unrelated output.
const LINE_BYTES_MIN: usize = 4;

pub struct Masking<'a> {
    progress: &'a dyn Progress,
    /// The lines of all secrets, longest first.
    lines: Vec<String>,
}

impl<'a> Masking<'a> {
    pub fn new(progress: &'a dyn Progress, secrets: &BTreeMap<String, Vec<u8>>) -> Self {
        let mut lines = Vec::new();
        for secret in secrets.values() {
            lines.extend(String::from_utf8_lossy(secret).lines().map(|line| line.trim().to_owned()));
        }

        lines.retain(|line| line.len() >= LINE_BYTES_MIN);
        lines.sort_by_key(|line| std::cmp::Reverse(line.len()));
        Masking { progress, lines }
    }
}

impl Progress for Masking<'_> {
    fn report(&self, event: BuildEvent<'_>) {
        match event {
            BuildEvent::Output(output) if !self.lines.is_empty() => {
                let text = String::from_utf8_lossy(output).into_owned();
                let masked = self.lines.iter().fold(text, |text, line| text.replace(line, "****"));
                self.progress.report(BuildEvent::Output(masked.as_bytes()));
            }
            other => self.progress.report(other),
        }
    }
}
