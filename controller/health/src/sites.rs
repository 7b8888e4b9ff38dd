//! Problems of sites: requests that reach no pod, or pods that do not serve them.

use crate::backends::{Backend, Backends};
use crate::findings::Findings;
use crate::observations::Observations;
use crate::pods::{PodRules, PodState, RESTART, Tally};
use crate::workloads::Group;
use k8s_openapi::api::core::v1::Service;
use skiff_health::{Kind, Problem, Report, Severity, Site, SiteState, Subject, SubjectKind};
use skiff_reconcile::sites::Site as Spec;
use skiff_routing::Target;
use skiff_types::keys::PUBLISH_UNREADY;
use std::collections::BTreeSet;

/// The verdict on one backend of a site.
struct Verdict {
    state: SiteState,
    evidence: Vec<String>,
    next_step: Option<String>,
    cause: Option<Subject>,
}

impl Verdict {
    fn of(state: SiteState) -> Verdict {
        Verdict { state, evidence: Vec::new(), next_step: None, cause: None }
    }
}

pub(crate) struct SiteRules<'r, 'o> {
    pub seen: &'o Observations,
    pub pods: &'r PodRules<'o>,
    pub backends: &'r Backends<'o>,
    pub groups: &'r [Group<'o>],
}

/// What is known about one site while its backends are judged.
#[derive(Default)]
struct Progress<'o> {
    has_served: bool,
    /// Whether a backend that has no pod at all has had time to get one.
    is_overdue: bool,
    pods: BTreeSet<&'o str>,
    serving: BTreeSet<&'o str>,
    has_proven_pod: bool,
    /// Whether one of its pods serves at least another site.
    serves_elsewhere: bool,
    /// The names of the pods that get requests, but do not serve.
    failing: BTreeSet<Subject>,
}

impl<'o> SiteRules<'_, 'o> {
    pub fn evaluate(&self, report: &mut Report, findings: &mut Findings<'_>) {
        let mut failing_pods = BTreeSet::new();

        for (key, spec) in self.seen.sites.iter().filter(|(key, _)| !self.seen.is_terminating(&key.namespace)) {
            let subject = Subject::new(SubjectKind::Site, &key.namespace, &key.name);
            let has_served = findings.note_serving(&subject, false);
            let is_overdue = findings.age(&[Kind::SiteDown, Kind::SiteDegraded], &subject) >= RESTART;
            let mut progress = Progress { has_served, is_overdue, ..Progress::default() };

            let verdicts =
                spec.backends.iter().map(|target| self.of_backend(target, &mut progress, findings)).collect();
            let verdict = self.without_certificate(spec, findings).unwrap_or_else(|| combine(spec, verdicts));
            let is_unused =
                spec.resource == "services" && !has_served && progress.serves_elsewhere && progress.serving.is_empty();
            findings.note_serving(&subject, progress.has_proven_pod && spec.obstacle.is_none());

            let is_vouched_for = self.seen.has_quorum() || verdict.state == SiteState::Down;
            report.sites.push(Site {
                subject: subject.clone(),
                address: spec.address.clone(),
                state: match verdict.state {
                    SiteState::Starting if is_unused => SiteState::Down,
                    state if is_vouched_for => state,
                    _ => SiteState::Unknown,
                },
                services: spec
                    .backends
                    .iter()
                    .map(|target| target.service.clone())
                    .collect::<BTreeSet<_>>()
                    .into_iter()
                    .collect(),
                serving: if spec.obstacle.is_some() && !spec.has_open_rule { 0 } else { progress.serving.len() },
                pods: progress.pods.len(),
            });

            if !is_unused {
                failing_pods.extend(progress.failing);
            }
            if let Some(problem) = self.problem(subject, spec, verdict, is_unused) {
                findings.add(problem);
            }
        }
        report.failing_pods = failing_pods.into_iter().collect();
    }

    /// Clients are redirected to HTTPS, so a site without any usable certificate serves none of them.
    fn without_certificate(&self, spec: &Spec, findings: &Findings<'_>) -> Option<Verdict> {
        let is_unusable = |key| {
            let validity = self.seen.certificates.get(key);
            validity.is_some_and(|validity| validity.as_ref().is_none_or(|validity| validity.end <= self.seen.now))
        };
        let secret =
            spec.secrets.first().filter(|_| spec.obstacle.is_none() && spec.secrets.iter().all(is_unusable))?;

        let cause = Subject::new(SubjectKind::Certificate, &secret.namespace, &secret.name);
        let state = if findings.is_broken(&cause) { SiteState::Down } else { SiteState::Starting };
        Some(Verdict { cause: Some(cause), evidence: vec!["it has no valid certificate".into()], ..Verdict::of(state) })
    }

    /// `is_unused` for a published port that has never served, while its pods serve on another: charts and Compose
    /// files often publish more ports than their program opens.
    fn problem(&self, subject: Subject, spec: &Spec, mut verdict: Verdict, is_unused: bool) -> Option<Problem> {
        let (kind, severity, state) = match verdict.state {
            _ if is_unused => (Kind::PortUnused, Severity::Notice, "has never served, unlike another port"),
            SiteState::Down => (Kind::SiteDown, Severity::Critical, "is down"),
            SiteState::Starting => (Kind::SiteDown, Severity::Notice, "does not serve yet"),
            SiteState::Degraded => (Kind::SiteDegraded, Severity::Warning, "fails some requests"),
            SiteState::Up | SiteState::Stopped | SiteState::Unknown => {
                verdict.evidence = vec![spec.detour.clone()?];
                verdict.next_step = Some(format!("use {}, or publish another port", spec.address));
                (Kind::PortTaken, Severity::Notice, "is only at its node port")
            }
        };

        let summary = format!("site {} in namespace {} {state}", subject.name, subject.namespace);
        let events = format!("read the events: `skiff describe {} -n {}`", spec.resource, subject.namespace);
        let next_step = verdict.next_step.unwrap_or(events);
        let problem = Problem::new(kind, subject, severity, self.seen.now, summary, next_step);
        Some(Problem { cause: verdict.cause, ..problem }.with_evidence(verdict.evidence))
    }

    fn of_backend(&self, target: &Target, progress: &mut Progress<'o>, findings: &mut Findings<'_>) -> Verdict {
        let (service, pods) = match self.backends.get(target) {
            Some(Backend::Pods { service, pods }) => (service, pods),
            Some(Backend::External) => return Verdict::of(SiteState::Unknown),
            Some(Backend::Missing) | None => {
                return absent(progress, format!("the Service port {target} does not exist"));
            }
        };

        let mut tally = Tally::default();
        let mut losses = Vec::new();
        let mut loss_cause = None;
        for (pod, fault) in pods.iter().filter(|(pod, _)| self.pods.is_active(pod)) {
            let key = &pod.identity.key;
            let state = self.pods.state_at_port(pod, *fault, progress.has_served, findings);
            let gets_requests = !pod.is_suspected && pod.ip.is_some() && (pod.is_ready() || publishes_unready(service));
            progress.pods.insert(pod.replica_id());
            progress.serves_elsewhere |= self.pods.state(pod, progress.has_served, findings) == PodState::Serving;
            progress.has_proven_pod |= self.pods.is_proven(pod, &state);

            let loss = match &state {
                PodState::Serving => fault.map(|fault| format!("pod {} {}", key.name, fault.describe())),
                PodState::Idle { reason, is_starting: false } if gets_requests => Some(reason.evidence.clone()),
                _ => None,
            };
            if state == PodState::Serving {
                progress.serving.insert(pod.replica_id());
            } else if gets_requests {
                progress.failing.insert(Subject::new(SubjectKind::Pod, &key.namespace, &key.name));
            }
            loss_cause = loss_cause.or_else(|| loss.as_ref().and_then(|_| self.pods.cause(pod, findings)));
            losses.extend(loss);
            tally.add(state);
        }

        let groups: Vec<_> = self.selected_by(service, &target.namespace).collect();
        let troubled =
            groups.iter().find(|group| findings.is_troubled(&group.subject)).map(|group| group.subject.clone());
        let state = match tally.serving {
            1.. if losses.is_empty() => SiteState::Up,
            1.. => SiteState::Degraded,
            0 if tally.unknown > 0 => SiteState::Unknown,
            0 if !tally.failing.is_empty() || troubled.is_some() => SiteState::Down,
            0 if groups.iter().any(|group| group.desired > 0) || !tally.starting.is_empty() => SiteState::Starting,
            0 if pods.iter().any(|(pod, _)| pod.has_completed && !pod.is_deleting()) => {
                let next_step = Some("run `skiff compose start`, and give the service `restart: always`".into());
                return Verdict {
                    evidence: vec!["its program has exited".into()],
                    next_step,
                    ..Verdict::of(SiteState::Down)
                };
            }
            0 if !groups.is_empty() => SiteState::Stopped,
            0 => return absent(progress, format!("the Service {} selects no pod", target.service)),
        };

        let log = format!("read the logs: `skiff logs -n {} service/{} --all`", target.namespace, target.service);
        Verdict {
            state,
            evidence: if tally.serving > 0 { losses.into_iter().take(3).collect() } else { tally.evidence().collect() },
            next_step: Some(tally.reasons().first().map_or(log, |reason| reason.next_step.clone())),
            cause: troubled.or(loss_cause).or_else(|| tally.cause()),
        }
    }

    fn selected_by(&self, service: &Service, namespace: &str) -> impl Iterator<Item = &Group<'o>> {
        let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
        self.groups.iter().filter(move |group| {
            let has = |(name, value)| group.labels.is_some_and(|labels| labels.get(name) == Some(value));
            group.subject.namespace == namespace && selector.into_iter().flatten().all(has)
        })
    }
}

fn publishes_unready(service: &Service) -> bool {
    let by_spec = service.spec.as_ref().is_some_and(|spec| spec.publish_not_ready_addresses == Some(true));
    by_spec || service.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(PUBLISH_UNREADY))
}

/// The objects of a new site arrive in any order.
fn absent(progress: &Progress<'_>, evidence: String) -> Verdict {
    let state = if progress.has_served || progress.is_overdue { SiteState::Down } else { SiteState::Starting };
    Verdict { evidence: vec![evidence], ..Verdict::of(state) }
}

/// A site is down if all its backends are, and degraded if one is.
fn combine(spec: &Spec, mut verdicts: Vec<Verdict>) -> Verdict {
    use SiteState::{Degraded, Down, Starting, Stopped, Unknown, Up};

    if let Some(obstacle) = &spec.obstacle {
        let state = if spec.has_open_rule { Degraded } else { Down };
        return Verdict { evidence: vec![obstacle.clone()], ..Verdict::of(state) };
    }

    let best_first = [Up, Stopped, Unknown, Starting, Degraded, Down];
    verdicts.sort_by_key(|verdict| best_first.iter().position(|state| *state == verdict.state));
    let serves = verdicts.iter().any(|verdict| matches!(verdict.state, Up | Degraded));

    match verdicts.pop() {
        Some(verdict) if verdict.state == Down && serves => Verdict { state: Degraded, ..verdict },
        Some(verdict) => verdict,
        // It only redirects.
        None => Verdict::of(Up),
    }
}
