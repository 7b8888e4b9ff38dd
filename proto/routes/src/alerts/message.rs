//! A message: the start, the worsening or the end of one incident. Its size is bounded, since messages are stored.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use skiff_health::{Kind, Problem, Severity, Subject};

const PROBLEMS_MAX: usize = 25;
/// The later problems of a message lose their evidence and action.
const DETAILED_PROBLEMS_MAX: usize = 3;
const EVIDENCE_LINES_MAX: usize = 5;
const TEXT_BYTES_MAX: usize = 500;

/// The fields are those of the plain JSON format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Message {
    /// The same in every attempt to deliver this message.
    pub id: String,
    /// The same in all messages of an incident.
    pub incident: String,
    pub status: Status,
    /// The incident was announced as a warning, and is now critical.
    pub is_worse: bool,
    pub severity: Severity,
    /// The subject of the incident's cause.
    pub subject: Subject,
    /// The kind of the first problem in the incident's first message.
    pub kind: Kind,
    /// The cause first. A resolved message repeats those of the last firing one.
    pub problems: Vec<Problem>,
    /// How many more problems the incident has.
    pub omitted: usize,
    /// In a resolved message: how many problems outlast their cause. They get a message of their own.
    pub remaining: usize,
    /// The server that decided on the message.
    pub server: String,
    pub has_quorum: bool,
    pub time: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Status {
    Firing,
    Resolved,
    Test,
}

impl Message {
    /// The message of `skiff alerts add` and `skiff alerts test`.
    pub fn test(server: &str, now: Timestamp) -> Message {
        Message {
            id: format!("test-{server}-{}", now.as_millisecond()),
            incident: format!("test/{server}"),
            status: Status::Test,
            is_worse: false,
            severity: Severity::Notice,
            subject: Subject::cluster(),
            kind: Kind::Other,
            problems: Vec::new(),
            omitted: 0,
            remaining: 0,
            server: server.into(),
            has_quorum: true,
            time: now,
        }
    }

    pub fn set_problems<'p>(&mut self, problems: impl ExactSizeIterator<Item = &'p Problem>) {
        self.omitted = problems.len().saturating_sub(PROBLEMS_MAX);

        let listed = problems.take(PROBLEMS_MAX).enumerate();
        self.problems = listed.map(|(index, problem)| abridge(problem, index < DETAILED_PROBLEMS_MAX)).collect();
    }
}

fn abridge(problem: &Problem, is_detailed: bool) -> Problem {
    let short = |text: &String| truncated(text, TEXT_BYTES_MAX);
    let evidence_lines = if is_detailed { EVIDENCE_LINES_MAX } else { 0 };

    Problem {
        summary: short(&problem.summary),
        evidence: problem.evidence.iter().take(evidence_lines).map(short).collect(),
        action: problem.action.as_ref().filter(|_| is_detailed).map(short),
        next_step: short(&problem.next_step),
        ..problem.clone()
    }
}

/// At most `bytes_max` bytes, which end in an ellipsis if the text is longer.
pub fn truncated(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }

    let end = text.floor_char_boundary(bytes_max.saturating_sub('…'.len_utf8()));
    format!("{}…", &text[..end])
}
