//! Records when each problem began. Every server appends its own findings to a file of JSON lines, outside Raft.

use crate::ServerState;
use crate::state::features::History;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_health::{Problem, Severity, Subject};
use skiff_routes::history::{NodeQuery, PastProblem};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The dot keeps it out of backups, which take the other files of the folder for the cluster's keys.
pub(crate) const FILE: &str = ".problems.jsonl";
/// A file of this size replaces the previous one.
const FILE_BYTES_MAX: u64 = 512 << 10;
const PREVIOUS: &str = "previous";
/// A subject whose problem returns within this time still has the same incident.
const QUIET_TIME: Duration = Duration::from_secs(120);
/// Of one namespace's simultaneous problems, so that a tenant does not displace the records of the others.
const SUBJECTS_MAX: usize = 20;
const SUMMARY_CHARS_MAX: usize = 300;

pub fn path(server: &ServerState) -> PathBuf {
    server.options.data_dir.join("server").join(FILE)
}

/// When each recorded problem was last seen, by namespace.
#[derive(Default)]
struct Ongoing(BTreeMap<String, BTreeMap<(Subject, Severity), Instant>>);

impl Ongoing {
    /// Returns the problems that are new.
    fn update(&mut self, problems: &[Problem], now: Instant) -> Vec<PastProblem> {
        self.0.retain(|_, subjects| {
            subjects.retain(|_, seen| now.duration_since(*seen) < QUIET_TIME);
            !subjects.is_empty()
        });

        let mut begun = Vec::new();
        for problem in problems.iter().filter(|problem| problem.severity.needs_a_person()) {
            let subjects = self.0.entry(problem.subject.namespace.clone()).or_default();
            let key = (problem.subject.clone(), problem.severity);
            if let Some(seen) = subjects.get_mut(&key) {
                *seen = now;
            } else if subjects.len() < SUBJECTS_MAX {
                subjects.insert(key, now);
                begun.push(PastProblem {
                    time: problem.since.as_second().unsigned_abs(),
                    subject: problem.subject.clone(),
                    severity: problem.severity,
                    summary: problem.summary.chars().take(SUMMARY_CHARS_MAX).collect(),
                });
            }
        }
        begun
    }
}

pub async fn record(server: Arc<History>) -> TaskResult {
    let mut reports = server.health.subscribe();
    let mut ongoing = Ongoing::default();

    loop {
        reports.changed().await?;
        let report = reports.borrow_and_update().clone();
        let begun = report.map(|report| ongoing.update(&report.problems, Instant::now())).unwrap_or_default();
        if begun.is_empty() {
            continue;
        }

        let file = path(&server);
        if let Err(error) = tokio::task::spawn_blocking(move || append(&file, &begun)).await? {
            tasks::report_item_error(&format!("writing {}: {error}", path(&server).display()));
        }
    }
}

fn append(path: &Path, problems: &[PastProblem]) -> io::Result<()> {
    // The line break comes first, and so ends a line that a power cut has torn.
    let mut lines = Vec::new();
    for problem in problems {
        lines.push(b'\n');
        skiff_json::to_writer(&mut lines, problem)?;
    }

    let mut file = File::options().create(true).append(true).open(path)?;
    file.write_all(&lines)?;
    if file.metadata()?.len() >= FILE_BYTES_MAX {
        fs::rename(path, path.with_extension(PREVIOUS))?;
    }
    Ok(())
}

fn is_selected(problem: &PastProblem, query: &NodeQuery) -> bool {
    let subject = &problem.subject;
    let filter = &query.filter;
    let is_in_scope = if filter.machines { subject.is_infrastructure() } else { !subject.namespace.is_empty() };

    is_in_scope
        && (filter.namespace.is_empty() || filter.namespace == subject.namespace)
        && (filter.name.is_empty() || filter.name == subject.name)
        && problem.time >= query.not_before
}

/// The problems of a query that began at `from` or later, oldest first.
pub fn read(path: &Path, query: &NodeQuery, from: u64) -> io::Result<Vec<PastProblem>> {
    let mut problems = BTreeSet::new();
    for path in [path.to_owned(), path.with_extension(PREVIOUS)] {
        let bytes = match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            result => result?,
        };

        let stored =
            bytes.split(|byte| *byte == b'\n').filter_map(|line| skiff_json::from_slice::<PastProblem>(line).ok());
        problems.extend(stored.filter(|problem| problem.time >= from && is_selected(problem, query)));
    }
    Ok(problems.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;
    use skiff_routes::history::Filter;

    fn problem(namespace: &str, severity: &str) -> Problem {
        let subject = json!({"kind": "Site", "namespace": namespace, "name": "web"});
        let problem = json!({"kind": skiff_health::Kind::NotObserved, "subject": subject, "severity": severity,
            "since": "1970-01-01T00:01:40Z", "summary": "", "nextStep": ""});
        skiff_json::from_value(problem).unwrap()
    }

    #[test]
    fn a_problem_is_recorded_when_it_begins_or_worsens() {
        let start = Instant::now();
        let mut ongoing = Ongoing::default();

        for (seconds, severity, expected) in [
            (0, "notice", 0),
            (5, "warning", 1),
            (100, "warning", 0),
            (200, "warning", 0),
            (205, "critical", 1),
            (900, "critical", 1),
        ] {
            let begun = ongoing.update(&[problem("shop", severity)], start + Duration::from_secs(seconds));
            assert_eq!(begun.len(), expected, "{seconds}");
        }
    }

    #[test]
    fn a_tenant_sees_only_the_problems_of_their_own_namespace() {
        for (namespace, not_before, expected) in
            [("shop", 100, true), ("shop", 101, false), ("blog", 0, false), ("", 0, false)]
        {
            let begun = Ongoing::default().update(&[problem(namespace, "critical")], Instant::now());
            let filter = Filter { namespace: "shop".into(), ..Filter::default() };
            assert_eq!(is_selected(&begun[0], &NodeQuery { filter, now: 200, not_before }), expected, "{namespace}");
        }
    }
}
