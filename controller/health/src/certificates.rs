//! Problems of certificates: those of sites, and the cluster's CA.

use crate::findings::Findings;
use crate::observations::Observations;
use jiff::{SignedDuration, Timestamp};
use skiff_health::observed::FailedOrder;
use skiff_health::text::duration;
use skiff_health::{Kind, Problem, Severity, Subject, SubjectKind};
use skiff_view::Key;
use std::collections::BTreeMap;
use std::ops::Range;

/// The time for an ACME order, or another issuer, to create a Secret.
const ISSUING: SignedDuration = SignedDuration::from_mins(5);
/// A certificate should have been renewed when this much, or an eighth of its lifetime, is left.
const NOTICE_MAX: SignedDuration = SignedDuration::from_hours(21 * 24);
const CA_NOTICE: SignedDuration = SignedDuration::from_hours(180 * 24);

pub(crate) fn of_sites(seen: &Observations, findings: &mut Findings<'_>) {
    let orders = seen.server_reports().flat_map(|(_, health)| &health.failed_orders);
    let orders: BTreeMap<_, _> = orders.map(|order| (Key::new(&order.namespace, &order.secret), order)).collect();

    for (key, validity) in seen.certificates.iter().filter(|(key, _)| !seen.is_terminating(&key.namespace)) {
        let subject = Subject::new(SubjectKind::Certificate, &key.namespace, &key.name);
        let order = orders.get(key).copied();
        let age = findings.age(&[Kind::CertificateExpiring], &subject);
        let Some((severity, state)) = state(validity.as_ref(), order.is_some(), age, seen.now) else { continue };

        let next_step = match order {
            Some(_) => "correct what the error names; check that the host's DNS record and port 80 lead to the cluster",
            None => "put a valid certificate in the Secret, or check the program that issues it",
        };
        let summary = format!("the certificate in Secret {key} {state}");
        let mut problem = Problem::new(Kind::CertificateExpiring, subject, severity, seen.now, summary, next_step);

        if let Some(FailedOrder { reason, retry, .. }) = order {
            problem.evidence.push(format!("the last ACME order failed: {reason}"));
            problem.action = Some(format!("orders it again at {retry:.0}"));
        }
        findings.add(problem);
    }
}

pub(crate) fn of_cluster(seen: &Observations, findings: &mut Findings<'_>) {
    if let Some(expiry) = seen.ca_expiry.filter(|expiry| expiry.duration_since(seen.now) < CA_NOTICE) {
        let subject = Subject::new(SubjectKind::Certificate, "", "cluster-ca");
        let summary = format!("the cluster's CA expires at {expiry:.0}");
        findings.add(Problem::new(
            Kind::CertificateExpiring,
            subject,
            Severity::Warning,
            seen.now,
            summary,
            "run `skiff ca rotate`",
        ));
    }
}

/// `age` is the time for which the certificate has had a problem.
fn state(
    validity: Option<&Range<Timestamp>>,
    has_failed: bool,
    age: SignedDuration,
    now: Timestamp,
) -> Option<(Severity, String)> {
    let Some(validity) = validity else {
        let severity = if has_failed || age >= ISSUING { Severity::Critical } else { Severity::Notice };
        return Some((severity, "is missing, so its hosts are not served over HTTPS".into()));
    };

    let left = validity.end.duration_since(now);
    let lifetime = validity.end.duration_since(validity.start);
    let expires = format!("expires in {}", duration(left.unsigned_abs().as_secs()));

    match left {
        _ if !left.is_positive() => Some((Severity::Critical, "has expired".into())),
        _ if left < (lifetime / 8).min(NOTICE_MAX) => Some((Severity::Warning, expires)),
        // One failed renewal is routine, and there is time for more attempts.
        _ if has_failed && left > lifetime / 4 => {
            Some((Severity::Notice, format!("could not be renewed, and {expires}")))
        }
        _ if has_failed => Some((Severity::Warning, format!("cannot be renewed, and {expires}"))),
        _ => None,
    }
}
