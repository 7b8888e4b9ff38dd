//! The problem of a project whose stored objects exceed what its credential may create.

use crate::findings::Findings;
use crate::observations::Observations;
use skiff_health::{Kind, Problem, Severity, Subject, SubjectKind};
use skiff_types::plural::count;

const EVIDENCE_MAX: usize = 3;
const NEXT_STEP: &str = "they keep running, and can affect other projects; remove those settings, or revoke the \
                         project's credentials with `skiff compose access revoke`";

pub(crate) fn evaluate(seen: &Observations, findings: &mut Findings<'_>) {
    for excesses in seen.credential_excesses.chunk_by(|one, next| one.namespace == next.namespace) {
        let namespace = &excesses[0].namespace;
        let subject = Subject::new(SubjectKind::Project, namespace, namespace);
        let objects = count(excesses.len(), "object");
        let summary = format!("the namespace {namespace} has {objects} that its credentials could not create");

        let problem = Problem::new(Kind::BeyondCredential, subject, Severity::Warning, seen.now, summary, NEXT_STEP);
        findings.add(problem.with_evidence(excesses.iter().take(EVIDENCE_MAX).map(|one| one.description.clone())));
    }
}
