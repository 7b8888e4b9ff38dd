//! The findings of `skiff doctor`, and the requests that collect them from nodes.

use anyhow::Context as _;
use serde::de::DeserializeOwned;
use skiff_client::Api;
use skiff_daemon::escape::Escape as _;
use skiff_json::Value;
use std::time::Duration;

/// The number of nodes queried concurrently.
pub const CONCURRENCY: usize = 16;
const NODE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub struct DoctorReport {
    pub passed: Vec<String>,
    pub faults: Vec<String>,
    /// Findings that may clear by themselves. They do not change the exit code.
    pub warnings: Vec<String>,
    /// Skipped checks, each with the reason.
    pub untested: Vec<String>,
}

impl DoctorReport {
    /// Formats one line per finding, then `summary` and the verdict.
    pub fn text(&self, summary: &str) -> String {
        let verdict = match (self.faults.len(), self.untested.len()) {
            (0, 0) if self.warnings.is_empty() => "nothing is wrong".into(),
            (0, 0) => format!("no faults found, warnings: {}", self.warnings.len()),
            (0, untested) => format!("no faults found, not tested: {untested}"),
            (faults, _) => format!("faults: {faults}"),
        };
        let lines = (self.passed.iter().map(|line| format!("ok: {line}")))
            .chain(self.faults.iter().cloned())
            .chain(self.warnings.iter().map(|line| format!("warning: {line}")))
            .chain(self.untested.iter().map(|line| format!("not tested: {line}")))
            .chain([format!("{summary}; {verdict}")]);
        // Strip control characters so that text from a node cannot control the terminal.
        lines.map(|line| line.one_line() + "\n").collect()
    }
}

/// Calls a route of a node's agent. A null `body` sends none.
pub async fn call_node<T: DeserializeOwned>(
    api: &Api,
    method: &str,
    node: &str,
    route: &str,
    body: &Value,
) -> anyhow::Result<T> {
    let (media, body) = if body.is_null() { ("", String::new()) } else { ("application/json", body.to_string()) };
    let path = format!("/api/v1/nodes/{node}/proxy/{route}");
    let response = tokio::time::timeout(NODE_TIMEOUT, api.call(method, &path, media, body.into())).await;
    Ok(skiff_json::from_value(response.context("no response within a minute")??)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_is_reported_only_if_every_check_ran() {
        let text = |faults, untested| {
            DoctorReport {
                faults: vec!["f\x1b".into(); faults],
                untested: vec!["u".into(); untested],
                ..Default::default()
            }
            .text("s")
        };
        assert_eq!(text(0, 0), "s; nothing is wrong\n");
        assert_eq!(text(0, 1), "not tested: u\ns; no faults found, not tested: 1\n");
        assert_eq!(text(1, 1), "f\\u001b\nnot tested: u\ns; faults: 1\n");

        let report = DoctorReport { warnings: vec!["w".into()], ..Default::default() };
        assert_eq!(report.text("s"), "warning: w\ns; no faults found, warnings: 1\n");
    }
}
