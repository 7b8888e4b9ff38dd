//! Exports the problems as the metric `skiff_problem`, with a bounded number of series.

use crate::state::features::Health;
use skiff_daemon::metrics::{family, labels};
use skiff_health::Problem;
use std::collections::BTreeMap;

const SERIES_MAX: usize = 500;

pub fn metrics(server: &Health) -> String {
    let Some(report) = server.health.borrow().clone() else { return String::new() };

    let series = select(&report.problems).into_iter().map(|problem| {
        let kind = format!("{:?}", problem.kind);
        let severity = format!("{:?}", problem.severity).to_lowercase();
        let cause = problem.cause.as_ref().map(ToString::to_string).unwrap_or_default();
        let subject = problem.subject.to_string();
        (labels(&[("kind", &kind), ("subject", &subject), ("severity", &severity), ("cause", &cause)]), 1.0)
    });
    family("skiff_problem", "A problem that `skiff status` lists.", series)
}

/// The cluster's own problems come first. Namespaces and kinds then take turns, so that none hides another.
fn select(problems: &[Problem]) -> Vec<&Problem> {
    let mut counts = BTreeMap::<_, usize>::new();
    let mut ranked = Vec::new();
    for problem in problems {
        let namespace = &problem.subject.namespace;
        let turn = counts.entry((namespace, problem.kind)).or_default();
        *turn += 1;
        ranked.push(((!namespace.is_empty(), *turn), problem));
    }

    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().take(SERIES_MAX).map(|(_, problem)| problem).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_health::{Kind, Severity, Subject, SubjectKind};

    fn problem(kind: Kind, namespace: &str, name: &str) -> Problem {
        let subject = Subject::new(SubjectKind::Site, namespace, name);
        Problem::new(kind, subject, Severity::Critical, jiff::Timestamp::UNIX_EPOCH, "summary", "next step")
    }

    #[test]
    fn many_problems_of_a_tenant_hide_no_others() {
        let others = [
            problem(Kind::BackupFailing, "", "s1"),
            problem(Kind::BackupFailing, "noisy", "data"),
            problem(Kind::SiteDown, "shop", "shop.test"),
        ];
        let noise = (0..600).map(|number| problem(Kind::SiteDown, "noisy", &number.to_string()));
        let problems: Vec<_> = noise.chain(others.clone()).collect();

        let selected = select(&problems);
        assert_eq!(selected.len(), SERIES_MAX);
        assert!(others.iter().all(|problem| selected.contains(&problem)));
    }
}
