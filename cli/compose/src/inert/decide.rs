//! Decides what becomes of one object in a copy.

use super::claims::{Claim, hosts, is_published, is_route, joined_network, ports, shared_network};
use super::edit::{items, pod_pointer, remove, retain, set, visit_strings};
use super::lineage::{Occasion, Restraint};
use super::note::Note;
use super::pods::{restrain_ports, restrain_volumes};
use crate::names::{LOOPBACK_ANNOTATION, PROJECT_LABEL, STOPPED};
use skiff_compose_proto::annotations::{HOST_NETWORK, NETWORKS};
use skiff_json::Value;
use skiff_types::{base64, meta};
use std::collections::BTreeSet;

/// The fields that only a Service with ports outside the cluster can have.
const EXTERNAL_FIELDS: [&str; 7] = [
    "allocateLoadBalancerNodePorts",
    "externalIPs",
    "externalTrafficPolicy",
    "healthCheckNodePort",
    "loadBalancerClass",
    "loadBalancerIP",
    "loadBalancerSourceRanges",
];
/// A range of ports has a note for each.
const LINES_MAX: usize = 20;

#[derive(Debug, Default, PartialEq)]
pub struct Verdict {
    /// The copy does not get the object.
    pub is_left_out: bool,
    pub notes: BTreeSet<Note>,
}

impl Verdict {
    fn left_out(notes: impl IntoIterator<Item = Note>) -> Verdict {
        Verdict { is_left_out: true, notes: notes.into_iter().collect() }
    }

    /// A line for each note, with its advice.
    pub fn lines(&self, object: &Value, namespace: &str) -> Vec<String> {
        let subject = format!("{} {}", meta::kind(object), meta::name(object));
        let line = |note: &Note| match note.advice(object, namespace) {
            Some(advice) => format!("{subject}: {note}; {advice}"),
            None => format!("{subject}: {note}"),
        };

        let mut lines: Vec<_> = self.notes.iter().take(LINES_MAX).map(line).collect();
        if self.notes.len() > LINES_MAX {
            lines.push(format!("{subject}: and {} more", self.notes.len() - LINES_MAX));
        }
        lines
    }
}

/// Removes from an object all that the copy would take from its original, or share with it.
pub fn make_inert(object: &mut Value, restraint: &Restraint) -> Verdict {
    let is_restore = restraint.occasion == Occasion::Restore;
    let has_original = restraint.occasion != Occasion::DeployAlone;

    // These objects exist only for their claims.
    let mut claims = if is_route(object) { hosts(object) } else { BTreeSet::from_iter(joined_network(object)) };
    claims.retain(|claim| restraint.withholds(claim));
    if !claims.is_empty() {
        return Verdict::left_out(claims.into_iter().map(Note::Withheld));
    }

    let runs_once = matches!(meta::str_at(object, &["spec", "restartPolicy"]), "Never" | "OnFailure");
    let mut verdict = match (meta::api_version(object), meta::kind(object)) {
        ("v1", "Pod") if runs_once => return Verdict::left_out([Note::OneOff]),
        ("v1", "Service") if has_original => restrain_service(object, restraint),
        ("batch/v1", "Job" | "CronJob") if is_restore => suspend(object),
        _ => Verdict::default(),
    };

    if let Some(pod) = pod_pointer(object).and_then(|pointer| object.pointer_mut(pointer)) {
        restrain_volumes(pod, restraint, &mut verdict.notes);
        if has_original {
            restrain_ports(pod, restraint, &mut verdict.notes);
        }
    }
    if has_original {
        leave_networks(object, restraint, &mut verdict.notes);
        redirect_names(object, restraint, &mut verdict.notes);
    }
    verdict
}

fn suspend(job: &mut Value) -> Verdict {
    if job["spec"]["suspend"] == true {
        return Verdict::default();
    }

    set(&mut job["spec"], "suspend", true);
    if meta::label(job, PROJECT_LABEL).is_some() {
        meta::set_annotation(job, STOPPED, "0");
    }
    Verdict { is_left_out: false, notes: [Note::Suspended].into() }
}

/// Keeps the entries of a comma-separated annotation that the copy may claim.
fn retain_entries(object: &mut Value, key: &str, restraint: &Restraint, claim_of: impl Fn(&str) -> Option<Claim>) {
    let Some(list) = meta::annotation(object, key) else { return };

    let kept =
        list.split_terminator(',').filter(|entry| claim_of(entry).is_some_and(|claim| !restraint.withholds(&claim)));
    let kept = Vec::from_iter(kept).join(",");
    meta::set_annotation(object, key, &kept);
}

fn restrain_service(service: &mut Value, restraint: &Restraint) -> Verdict {
    let mut verdict = Verdict::default();
    meta::remove_annotation(service, HOST_NETWORK);
    retain_entries(service, NETWORKS, restraint, |name| Some(Claim::Network(name.into())));

    let node_ports = items(service, "/spec/ports").filter_map(|port| remove(port, "nodePort")).count();
    if !is_published(service) {
        verdict.notes.extend((node_ports > 0).then_some(Note::NewNodePorts));
        return verdict;
    }

    let published = ports(meta::list_at(service, &["spec", "ports"]), "port");
    let (withheld, granted): (BTreeSet<_>, BTreeSet<_>) = published.partition(|port| restraint.withholds(port));
    verdict.notes.extend(withheld.into_iter().map(Note::Withheld));

    if granted.is_empty() {
        // Compose has other Services for the traffic inside the cluster.
        verdict.is_left_out = meta::label(service, PROJECT_LABEL).is_some();
        unpublish(service);
        return verdict;
    }

    retain(service, "/spec/ports", |port| {
        port["port"].as_u64().is_some_and(|port| granted.contains(&Claim::Port(port)))
    });
    retain_entries(service, LOOPBACK_ANNOTATION, restraint, |entry| {
        Some(Claim::Port(entry.split('/').next()?.rsplit(':').next()?.parse().ok()?))
    });
    verdict
}

fn unpublish(service: &mut Value) {
    meta::remove_annotation(service, LOOPBACK_ANNOTATION);
    remove(service, "status");

    let spec = &mut service["spec"];
    if spec["type"] != "ExternalName" {
        set(spec, "type", "ClusterIP");
    }
    for field in EXTERNAL_FIELDS {
        remove(spec, field);
    }
}

/// Gives the copy a network of its own in place of each shared one, in labels and in selectors.
fn leave_networks(object: &mut Value, restraint: &Restraint, notes: &mut BTreeSet<Note>) {
    let has_pod = pod_pointer(object).is_some();

    visit_strings(object, "", &mut |key, value| {
        if let Some(claim) = shared_network(key, value).filter(|claim| restraint.withholds(claim)) {
            value.clone_from(&restraint.namespace);
            notes.extend(has_pod.then_some(Note::Withheld(claim)));
        }
    });
}

/// Charts write the namespace into the names of their own Services, which would lead to the original's database.
fn redirect_names(object: &mut Value, restraint: &Restraint, notes: &mut BTreeSet<Note>) {
    let is_encoded = meta::kind(object) == "Secret";
    let Some(content) = object.get_mut(if object.get("spec").is_some() { "spec" } else { "data" }) else { return };
    let own = format!(".{}.svc", restraint.namespace);

    for original in &restraint.lineage.originals {
        let domain = format!(".{original}.svc");
        let api_server = format!("kubernetes{domain}");

        visit_strings(content, "", &mut |_, value| {
            let decoded = is_encoded.then(|| String::from_utf8(base64::decode(value)?).ok()).flatten();
            let text = decoded.as_ref().unwrap_or(value);
            if !text.split(&api_server).any(|part| part.contains(&domain)) {
                return;
            }

            let parts: Vec<_> = text.split(&api_server).map(|part| part.replace(&domain, &own)).collect();
            let text = parts.join(&api_server);
            *value = if is_encoded { base64::encode(text.as_bytes()) } else { text };
            notes.insert(Note::Redirected(original.clone()));
        });
    }
}
