//! The problem of proxies at their limit of connections. Its subject is the site that holds the most, so that the
//! site's owner sees it too, and a crowd on several nodes is one problem.

use crate::findings::Findings;
use crate::observations::Observations;
use skiff_health::observed::FullProxy;
use skiff_health::text::names;
use skiff_health::{Kind, Problem, Severity, Subject, SubjectKind};
use std::collections::BTreeMap;

const EVIDENCE_MAX: usize = 3;
const NEXT_STEP: &str = "if these are real visitors, check that the site's pods keep up, then spread the traffic over \
                         more machines or raise --ingress-max-connections; otherwise block them in a firewall or a CDN";

pub(crate) fn evaluate(seen: &Observations, findings: &mut Findings<'_>) {
    let mut by_subject: BTreeMap<Subject, Vec<(&str, &FullProxy)>> = BTreeMap::new();
    for (node, report) in seen.node_reports() {
        for full in &report.full_proxy {
            let subject = match full.site.as_str() {
                "" => Subject::machine(node),
                site => Subject::new(SubjectKind::Site, &full.namespace, site),
            };
            by_subject.entry(subject).or_default().push((node, full));
        }
    }

    for (subject, reports) in by_subject {
        let nodes = names(reports.iter().map(|(node, _)| *node));
        let holder = if subject.is_machine() { "clients that name no site" } else { &subject.name };
        let summary = format!("the proxy on {nodes} is at its limit of connections, and most are those of {holder}");

        let is_rejecting = reports.iter().any(|(_, full)| full.is_rejecting);
        let severity = if is_rejecting { Severity::Critical } else { Severity::Warning };
        let evidence = reports.iter().take(EVIDENCE_MAX).map(|(node, full)| describe(node, full));

        let problem = Problem::new(Kind::ProxyFull, subject, severity, seen.now, summary, NEXT_STEP);
        findings.add(problem.with_evidence(evidence));
    }
}

fn describe(node: &str, full: &FullProxy) -> String {
    let FullProxy { capacity, held, closed_idle, closed_slow, .. } = full;
    let rejecting = if full.is_rejecting { ", and rejects requests with 503" } else { "" };
    format!(
        "they hold {held} of {capacity} connections on {node}, which has closed {closed_idle} idle and {closed_slow} \
         slow ones to make room{rejecting}"
    )
}
