//! Decides whether a pod really serves. Being Ready is not enough: its node must be present,
//! and if it is behind a site, it must listen and respond.

use crate::backends::{Backend, Backends, Endpoint, PortFault};
use crate::findings::Findings;
use crate::machines::{Absence, Absent};
use crate::observations::Observations;
use crate::shortages;
use crate::storage;
use jiff::{SignedDuration, Timestamp};
use skiff_health::observed::FailingBackend;
use skiff_health::{Subject, SubjectKind};
use skiff_storage::local_volumes::LocalVolume;
use skiff_storage::replicated::image_of;
use skiff_types::plural::count;
use skiff_view::{Key, Pod, Trouble};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

/// The time that a pod gets to start: the first of a new workload, and one that replaces a pod which served.
pub const FIRST_START: SignedDuration = SignedDuration::from_mins(10);
pub const RESTART: SignedDuration = SignedDuration::from_mins(2);
/// The time for a volume to be provisioned, or for the services of a new project to find each other.
pub const SETTLING: SignedDuration = SignedDuration::from_secs(60);
const RETURN: SignedDuration = SignedDuration::from_secs(5);
/// By then, a Ready pod's node has checked its ports.
const CONFIRMATION: SignedDuration = SignedDuration::from_secs(15);

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum PodState {
    Serving,
    /// Its node sends no heartbeats, but may run.
    Unknown,
    /// It does not serve. `is_starting` if that is expected to pass.
    Idle {
        reason: Reason,
        is_starting: bool,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Reason {
    pub evidence: String,
    pub next_step: String,
    pub cause: Option<Subject>,
}

pub(crate) struct PodRules<'o> {
    seen: &'o Observations,
    absent: &'o Absent<'o>,
    /// By UID, the pods behind sites that serve none of their backends.
    unserving: BTreeMap<&'o str, PortFault>,
    /// The UIDs of the pods with a port behind a site that neither fails nor is closed by a NetworkPolicy.
    reachable: BTreeSet<&'o str>,
    /// The causes by UID, since each site of a pod asks for it.
    causes: RefCell<BTreeMap<String, Option<Subject>>>,
}

impl<'o> PodRules<'o> {
    pub fn new<'e>(
        seen: &'o Observations,
        absent: &'o Absent<'o>,
        backends: &'e Backends<'o>,
        behind_host_ports: impl Iterator<Item = &'e Endpoint<'o>>,
    ) -> PodRules<'o> {
        // In the node's network, a port is only declared: the pod may work without it.
        let of_hosts = behind_host_ports.filter(|endpoint| !endpoint.pod.spec.host_network);

        let mut faults = BTreeMap::<&str, Option<PortFault>>::new();
        let mut reachable = BTreeSet::new();
        for Endpoint { pod, fault, denial } in backends.values().flat_map(Backend::endpoints).chain(of_hosts) {
            let fault = fault.filter(|fault| fault.is_total());
            let known = faults.entry(&pod.identity.uid).or_insert(fault);
            *known = fault.and(*known);
            let is_open = denial.as_ref().is_none_or(|denial| denial.admitted_nodes.is_some());
            reachable.extend((fault.is_none() && is_open).then_some(pod.identity.uid.as_str()));
        }

        let unserving = faults.into_iter().filter_map(|(uid, fault)| Some((uid, fault?))).collect();
        PodRules { seen, absent, unserving, reachable, causes: RefCell::default() }
    }

    /// Whether a pod works, and has a port that clients can use.
    pub fn serves_any_port(&self, pod: &Pod, has_served: bool, findings: &mut Findings<'_>) -> bool {
        let is_reachable = pod.spec.host_network || self.reachable.contains(pod.identity.uid.as_str());
        self.state(pod, has_served, findings) == PodState::Serving && is_reachable
    }

    /// A pod that is being deleted counts only while a lost node holds that up.
    pub fn is_active(&self, pod: &Pod) -> bool {
        let is_held = pod.node.as_deref().is_some_and(|node| self.absent.contains_key(node));
        !pod.is_finished() && !pod.has_completed && (!pod.is_deleting() || is_held)
    }

    /// `has_served` is whether the pod's workload or site has.
    pub fn state(&self, pod: &Pod, has_served: bool, findings: &mut Findings<'_>) -> PodState {
        let fault = self.unserving.get(pod.identity.uid.as_str()).copied();
        self.state_at_port(pod, fault, has_served, findings)
    }

    pub fn state_at_port(
        &self,
        pod: &Pod,
        fault: Option<PortFault>,
        has_served: bool,
        findings: &mut Findings<'_>,
    ) -> PodState {
        let now = self.seen.now;
        let age = now.duration_since(pod.created.unwrap_or(Timestamp::UNIX_EPOCH));
        let has_started = findings.before.started_pods.contains(&pod.identity.uid);
        let is_young = !has_started && age < if has_served { RESTART } else { FIRST_START };
        if has_started && age < FIRST_START {
            findings.after.started_pods.insert(pod.identity.uid.clone());
        }

        let node = pod.node.as_deref().unwrap_or_default();
        let trouble = pod.trouble.as_deref().filter(|trouble| !trouble.is_over(now) && !self.runs_again(pod, fault));
        let lack = self.seen.awaited_object(pod);
        let (state, is_starting) = match (self.absent.get(node), trouble) {
            (Some(Absence::Disconnected), _) => return PodState::Unknown,
            (Some(absence), _) => (format!("is on {node}, which is lost"), *absence == Absence::Maintenance),
            (None, Some(Trouble::Resting)) => (describe(&Trouble::Resting), true),
            (None, Some(trouble)) => (describe(trouble), is_young && may_pass(trouble, age, has_served)),
            (None, None) if let Some(cause) = lack => {
                (format!("waits, because {cause}"), is_young && !has_served && age < SETTLING)
            }
            (None, None) if pod.is_suspected => (format!("is on {node}, which was lost"), false),
            (None, None) if !pod.is_ready() && pod.was_ready => ("fails its readiness probe".into(), false),
            (None, None) if !pod.is_ready() => ("has not become ready".into(), is_young),
            (None, None) => match fault.filter(|fault| fault.is_total()) {
                Some(fault) => (fault.describe(), is_young && fault != PortFault::Undeclared),
                None => return self.serving(pod, age, findings),
            },
        };

        let key = &pod.identity.key;
        let next_step = match trouble {
            _ if self.absent.contains_key(node) => format!("bring {node} back"),
            Some(Trouble::Crashing { start_error: None, .. } | Trouble::Resting) | None if lack.is_none() => {
                format!("read its logs: `skiff logs -n {} {} --all --tail 50`", key.namespace, key.name)
            }
            _ => format!("read its events: `skiff describe pod -n {} {}`", key.namespace, key.name),
        };
        let evidence = format!("pod {} {state}", key.name);
        PodState::Idle { reason: Reason { evidence, next_step, cause: self.cause(pod, findings) }, is_starting }
    }

    /// Whether a pod has crashed, but has been back for long enough that its node has checked its ports.
    fn runs_again(&self, pod: &Pod, fault: Option<PortFault>) -> bool {
        let ready_since = pod.ready.as_ref().and_then(|ready| ready.since).filter(|_| pod.is_ready());
        matches!(pod.trouble.as_deref(), Some(Trouble::Crashing { stable_at: Some(_), .. }))
            && !fault.is_some_and(PortFault::is_total)
            && ready_since.is_some_and(|since| self.seen.now.duration_since(since) >= RETURN)
    }

    fn serving(&self, pod: &Pod, age: SignedDuration, findings: &mut Findings<'_>) -> PodState {
        let ready_since = pod.ready.as_ref().and_then(|ready| ready.since).unwrap_or(self.seen.now);
        if age < FIRST_START && self.seen.now.duration_since(ready_since) >= CONFIRMATION {
            findings.after.started_pods.insert(pod.identity.uid.clone());
        }
        PodState::Serving
    }

    /// Whether a pod has served for long enough that its node would have reported a closed port.
    pub fn is_proven(&self, pod: &Pod, state: &PodState) -> bool {
        let ready_since = pod.ready.as_ref().and_then(|ready| ready.since);
        *state == PodState::Serving
            && ready_since.is_none_or(|since| self.seen.now.duration_since(since) >= CONFIRMATION)
    }

    /// The machine, volume or storage whose problem probably keeps a pod from serving.
    pub fn cause(&self, pod: &Pod, findings: &Findings<'_>) -> Option<Subject> {
        let mut causes = self.causes.borrow_mut();
        causes.entry(pod.identity.uid.clone()).or_insert_with(|| self.find_cause(pod, findings)).clone()
    }

    /// The pod's machine, if a shortage there has hit the pod.
    pub fn shortage(&self, pod: &Pod, findings: &Findings<'_>) -> Option<Subject> {
        let machine = Subject::machine(pod.node.as_deref()?);
        (findings.is_troubled(&machine) && shortages::has_hit(self.seen, pod)).then_some(machine)
    }

    fn find_cause(&self, pod: &Pod, findings: &Findings<'_>) -> Option<Subject> {
        if let Some(machine) = self.shortage(pod, findings) {
            return Some(machine);
        }

        let mut suspects = Vec::from_iter(pod.node.as_deref().map(Subject::machine));
        if pod.node.as_deref().is_some_and(|node| self.absent.contains_key(node)) {
            return suspects.pop();
        }

        for claim in &pod.claims {
            let claim = Key::new(&pod.identity.key.namespace, &**claim);
            suspects.push(Subject::new(SubjectKind::Volume, &claim.namespace, &claim.name));

            let Some(volume) = self.seen.view.volume_of(&claim) else { continue };
            suspects.extend(LocalVolume::of(volume).map(|local| Subject::machine(local.node)));
            suspects.extend(image_of(volume).map(|_| storage::subject()));
        }

        // Requests from a machine that is cut off fail although the pod works.
        let is_of_pod = |backend: &FailingBackend| pod.ips().any(|ip| ip.parse() == Ok(backend.address.ip()));
        let senders = self.seen.node_reports().filter(|(_, report)| report.failing_backends.iter().any(is_of_pod));
        suspects.extend(senders.map(|(node, _)| Subject::machine(node)));

        // A pod that finds no node after a machine broke probably replaces one of that machine.
        let is_displaced = pod.node.is_none() || pod.spare_for.is_some();
        let created = pod.created.filter(|_| is_displaced).and_then(|created| created.checked_add(CONFIRMATION).ok());
        let broken = suspects.into_iter().find(|suspect| findings.is_broken(suspect));
        broken.or_else(|| findings.machine_broken_before(created?))
    }
}

fn may_pass(trouble: &Trouble, age: SignedDuration, has_served: bool) -> bool {
    match trouble {
        Trouble::Preparing { .. } | Trouble::Resting => true,
        Trouble::Unschedulable { .. } | Trouble::Blocked { .. } | Trouble::Crashing { .. } => {
            !has_served && age < SETTLING
        }
    }
}

pub(crate) fn describe(trouble: &Trouble) -> String {
    match trouble {
        Trouble::Unschedulable { message } => format!("fits on no node: {message}"),
        Trouble::Resting => "has finished a run, and waits for the next".into(),
        Trouble::Preparing { message } => format!("has not started: {message}"),
        Trouble::Blocked { container, message }
        | Trouble::Crashing { container, start_error: Some(message), stable_at: None, .. } => {
            format!("cannot start its container {container}: {message}")
        }
        Trouble::Crashing { container, exit_code, is_out_of_memory, restarts, .. } => {
            let end =
                if *is_out_of_memory { "ran out of memory".into() } else { format!("exited with code {exit_code}") };
            format!("crashes: its container {container} {end}, after {}", count(restarts, "restart"))
        }
    }
}

/// The states of a group of pods.
#[derive(Default)]
pub(crate) struct Tally {
    pub serving: usize,
    pub unknown: usize,
    pub starting: Vec<Reason>,
    pub failing: Vec<Reason>,
}

impl Tally {
    pub fn add(&mut self, state: PodState) {
        match state {
            PodState::Serving => self.serving += 1,
            PodState::Unknown => self.unknown += 1,
            PodState::Idle { reason, is_starting: true } => self.starting.push(reason),
            PodState::Idle { reason, is_starting: false } => self.failing.push(reason),
        }
    }

    /// The reasons of the failing pods, or else of the starting ones.
    pub fn reasons(&self) -> &[Reason] {
        if self.failing.is_empty() { &self.starting } else { &self.failing }
    }

    /// A few lines of evidence.
    pub fn evidence(&self) -> impl Iterator<Item = String> {
        self.reasons().iter().take(3).map(|reason| reason.evidence.clone())
    }

    /// `None` if any pod fails by itself.
    pub fn cause(&self) -> Option<Subject> {
        let causes: Option<Vec<_>> = self.reasons().iter().map(|reason| reason.cause.as_ref()).collect();
        causes?.first().copied().cloned()
    }
}
