//! Problems of Compose projects whose deploy has lost its command.
//!
//! A command marks the project's history before its first change, and renews the project's lock while it lives. This
//! server times the renewals itself, so the clock of a laptop or a CI runner does not matter.

use crate::findings::Findings;
use crate::observations::Observations;
use jiff::{SignedDuration, Timestamp};
use skiff_compose_proto::annotations::{Unfinished, lock_name};
use skiff_health::{Kind, Problem, Severity, Subject, SubjectKind};
use skiff_view::Key;

/// Somewhat longer than other commands wait before they take the lock over.
const SILENCE_MAX: SignedDuration = SignedDuration::from_secs(20);

pub(crate) fn evaluate(seen: &Observations, findings: &mut Findings<'_>) {
    for (key, history) in seen.view.config_maps.iter() {
        let project = key.name.strip_prefix("compose.").and_then(|rest| rest.strip_suffix(".releases"));
        let Some(project) = project else { continue };
        let change = Unfinished::ALL.into_iter().find(|change| history.keys.contains(change.key()));
        let Some(change) = change else { continue };

        let subject = Subject::new(SubjectKind::Project, &key.namespace, project);
        if !seen.is_terminating(&key.namespace)
            && let Some(since) = abandoned_since(seen, &subject, findings)
        {
            findings.add(problem(subject, change, since));
        }
    }
}

/// `None` while a command may be at work on the project.
fn abandoned_since(seen: &Observations, project: &Subject, findings: &mut Findings<'_>) -> Option<Timestamp> {
    let lock = seen.view.config_maps.get(&Key::new(&project.namespace, lock_name(&project.name)));
    let Some(lock) = lock else { return Some(seen.now) };
    let version = &lock.identity.resource_version;

    // Without a quorum, a live command cannot renew the lock either.
    let is_reported = findings.before.since.contains_key(&(Kind::DeployUnfinished, project.clone()));
    let renewed_at = match findings.before.project_locks.get(project) {
        Some((known, at)) if known == version && (seen.has_quorum() || is_reported) => *at,
        _ => seen.now,
    };
    findings.after.project_locks.insert(project.clone(), (version.clone(), renewed_at));

    (seen.now.duration_since(renewed_at) >= SILENCE_MAX).then_some(renewed_at)
}

fn problem(project: Subject, change: Unfinished, since: Timestamp) -> Problem {
    let Subject { namespace, name, .. } = &project;
    let compose = if namespace == name {
        format!("skiff compose -p {name}")
    } else {
        format!("skiff compose -p {name} -n {namespace}")
    };

    let finish = format!("finish it with `{compose} up` in the project's folder");
    let (noun, next_step) = match change {
        Unfinished::Deploy => ("deploy", format!("{finish}, or undo it with `{compose} rollback`")),
        Unfinished::FirstDeploy => ("deploy", format!("{finish}, or remove all its services with `{compose} down`")),
        Unfinished::Rollback => ("rollback", format!("finish it with `{compose} rollback`")),
    };
    let summary = format!("a {noun} of {project} has stopped halfway");
    let evidence = format!("its command was killed or cut off; `{compose} history` shows the release and its author");

    Problem::new(Kind::DeployUnfinished, project, Severity::Warning, since, summary, next_step)
        .with_evidence([evidence])
}
