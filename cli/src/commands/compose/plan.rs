//! Works out what `up` would change, and rejects a state that cannot run before anything stops.

use super::containers::specs;
use super::objects::{
    CLAIM, Objects, REQUESTS_MAX, claims_of, describe, if_permitted, is_one_off, is_stopped, is_workload, kind,
    service, template,
};
use super::state::is_finished;
use super::survey::Survey;
use super::{ports, writers};
use crate::commands::shared::Denial;
use crate::commands::shared::whatif::WhatIf;
use anyhow::{Context as _, ensure};
use futures_util::{StreamExt as _, stream};
use skiff_compose::{Conversion, HOSTNAME, PROJECT_LABEL, Settings};
use skiff_daemon::escape::Escape as _;
use skiff_json::{Value, json};
use skiff_types::meta;
use skiff_view::Key;

#[derive(Default)]
pub struct Plan {
    /// The `kind/name` of the objects to create or update.
    changed: Vec<String>,
    /// The live objects to delete first.
    pub stale: Vec<Value>,
    /// The live workloads to stop first, because another service takes over their data.
    pub yielding: Vec<Value>,
    problems: Vec<String>,
}

/// One line for each message, which may quote the record.
pub fn lines(messages: &[String]) -> String {
    messages.iter().map(|message| message.one_line()).collect::<Vec<_>>().join("\n")
}

impl Plan {
    pub fn changes(&self, object: &Value) -> bool {
        self.changed.contains(&describe(object))
    }

    pub async fn new(
        objects: &Objects,
        survey: &Survey,
        conversion: &Conversion,
        settings: &Settings,
        removes_orphans: bool,
    ) -> anyhow::Result<Plan> {
        let mut plan = Plan::default();
        let wanted: Vec<_> = conversion.objects().filter(|object| kind(object) != "Namespace").collect();
        let checks = stream::iter(&wanted).map(|object| differs(objects, survey, object)).buffered(REQUESTS_MAX);
        let (results, taken_ports) =
            tokio::join!(checks.collect::<Vec<_>>(), ports::conflicts(objects, survey, conversion));
        for (object, result) in wanted.iter().zip(results) {
            match result {
                Ok(true) => plan.changed.push(describe(object)),
                Ok(false) => {}
                Err(error) => plan.problems.push(format!("{error:#}")),
            }
        }
        plan.problems.extend(taken_ports?);

        let orphans = plan.find_stale(survey, conversion, settings, removes_orphans);
        let workloads: Vec<_> =
            wanted.iter().copied().filter(|object| is_workload(object) && plan.changes(object)).collect();
        plan.check_writers(objects, survey, &workloads, &orphans).await?;
        plan.check_claims(objects, survey, conversion).await?;
        if plan.problems.is_empty() && !workloads.is_empty() {
            plan.check_pods(objects, survey, &workloads).await?;
        }

        ensure!(plan.problems.is_empty(), "{}\nno service was changed", lines(&plan.problems));
        Ok(plan)
    }

    /// Finds what the converted services no longer have, such as a published port. Returns the workloads that stay
    /// although they are not in the file.
    fn find_stale<'s>(
        &mut self,
        survey: &'s Survey,
        conversion: &Conversion,
        settings: &Settings,
        removes_orphans: bool,
    ) -> Vec<&'s Value> {
        let mut orphans = Vec::new();
        for live in survey.live.iter().filter(|live| !is_one_off(live)) {
            let name = service(live).to_owned();
            let is_orphan = !conversion.defined.contains(&name);
            let is_converted =
                conversion.services.iter().any(|other| other.name == name || other.guests.contains(&name));
            let is_wanted =
                conversion.objects().any(|object| kind(object) == kind(live) && meta::name(object) == meta::name(live));
            // An alias may belong to a service that was not selected.
            let is_complete = settings.services.is_empty() || live["spec"]["clusterIP"] != "None";

            if !is_wanted && ((is_converted && is_complete) || (is_orphan && removes_orphans)) {
                self.stale.push(live.clone());
            } else if is_orphan && is_workload(live) {
                eprintln!("warning: {name} is no longer in the file; --remove-orphans removes it");
                orphans.push(live);
            }
        }
        orphans
    }

    async fn check_writers(
        &mut self,
        objects: &Objects,
        survey: &Survey,
        workloads: &[&Value],
        orphans: &[&Value],
    ) -> anyhow::Result<()> {
        let mut foreign = None;
        for workload in workloads.iter().filter(|workload| !is_one_off(workload)) {
            let name = service(workload);
            let gained = writers::only_of(workload, survey.find(workload));
            if gained.is_empty() {
                continue;
            }

            for orphan in orphans {
                if let Some(data) = writers::shared(orphan, &gained) {
                    self.problems.push(format!(
                        "{name} would write to {data} while {}, which is no longer in the file, still does; replace it with \
                         `skiff compose up --remove-orphans`",
                        service(orphan)
                    ));
                }
            }
            for (next, live) in workloads.iter().filter_map(|next| Some((next, survey.find(next)?))) {
                if !writers::only_of(live, Some(next)).is_disjoint(&gained) && !self.yielding.contains(live) {
                    self.yielding.push(live.clone());
                }
            }

            // The same service under another project name.
            if foreign.is_none() {
                foreign = Some(objects.in_cluster("Deployment", PROJECT_LABEL).await?);
            }
            let image = |workload| specs(template(workload)).next().map(|spec| &spec["image"]);
            for other in foreign.iter().flatten().filter(|other| !objects.owns(other) && service(other) == name) {
                if let Some(data) = writers::shared(other, &gained).filter(|_| image(other) == image(workload)) {
                    self.problems.push(format!(
                        "{name} already runs on {data} in the project {0}; use that project with -p {0}, or run `skiff compose \
                         -p {0} -n {1} stop {name}`",
                        meta::label(other, PROJECT_LABEL).unwrap_or_default(),
                        meta::namespace(other)
                    ));
                }
            }
        }
        Ok(())
    }

    async fn check_claims(
        &mut self,
        objects: &Objects,
        survey: &Survey,
        conversion: &Conversion,
    ) -> anyhow::Result<()> {
        let namespace = &objects.api.namespace;
        let class = conversion.record.storage_class.as_deref();
        let is_new_class = class != survey.stored.record.storage_class.as_deref();
        if let Some(class) = class {
            let classes = objects.in_cluster("StorageClass", "").await?;
            if !classes.is_empty() && !classes.iter().any(|found| meta::name(found) == class) {
                let advice =
                    if class == "replicated" { "run `skiff storage enable`" } else { "see `skiff get storageclasses`" };
                self.problems.push(format!("there is no StorageClass {class}; {advice}"));
                return Ok(());
            }
        }

        for claim in conversion.objects().filter(|object| kind(object) == CLAIM) {
            let name = meta::name(claim);
            let is_global = conversion.global_claims.iter().any(|global| global == name);
            match (survey.find(claim), class) {
                (Some(live), _) if !objects.owns(live) && !is_global => self.problems.push(format!(
                    "{} exists, but is not part of this project; mark the volume as external, or choose another namespace with -n",
                    describe(live)
                )),
                (Some(live), Some(class)) if live["spec"]["storageClassName"] != class => {
                    let advice = match class {
                        "replicated" | "local-path" => format!("move it with `skiff volume move {namespace}/{name} --class {class}`"),
                        _ => "copy its data to a volume with a new name".into(),
                    };
                    let message = format!("the volume {name} is not in the class {class}; {advice}");
                    if is_new_class { self.problems.push(message) } else { eprintln!("warning: {}", message.one_line()) }
                }
                (None, _) if is_global => {
                    let is_same = |other: &&Value| {
                        meta::name(other) == name || format!("{}-{}", meta::namespace(other), meta::name(other)) == name
                    };
                    if let Some(other) = objects.in_cluster(CLAIM, PROJECT_LABEL).await?.iter().find(is_same) {
                        self.problems.push(format!(
                            "the volume {name} is the PVC {0} in the namespace {1}, so this project would get an empty one; to \
                             share it, give it `name: {0}` and pass -n {1}, or else remove its `name`",
                            meta::name(other),
                            meta::namespace(other)
                        ));
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Passes the new pods through admission, and through the scheduler with the old ones removed.
    async fn check_pods(&mut self, objects: &Objects, survey: &Survey, workloads: &[&Value]) -> anyhow::Result<()> {
        let admissions = stream::iter(workloads).map(|workload| admit(objects, workload)).buffered(REQUESTS_MAX);
        let (pods, cluster) = tokio::join!(admissions.collect::<Vec<_>>(), WhatIf::load(&objects.api));
        let mut admitted = Vec::new();
        for (workload, pod) in workloads.iter().zip(pods) {
            match pod {
                Ok(pod) => admitted.push((workload, pod)),
                Err(error) => self.problems.push(format!("{error:#}")),
            }
        }

        // A tenant cannot see the nodes.
        let Some(mut cluster) = if_permitted(cluster)? else { return Ok(()) };
        let replaced: Vec<_> =
            workloads.iter().copied().chain(&self.stale).filter(|object| is_workload(object)).map(service).collect();
        cluster.remove_pods(|pod| objects.owns(pod) && replaced.contains(&service(pod)))?;

        // Pods with the fewest choices go first.
        let is_bound = |name: &str| {
            survey.claims.iter().any(|claim| meta::name(claim) == name && claim["status"]["phase"] == "Bound")
        };
        admitted.sort_by_key(|(_, pod)| (!claims_of(pod).any(is_bound), pod["spec"]["nodeSelector"].is_null()));
        for (workload, mut pod) in admitted {
            // A new volume is created wherever its pod goes.
            if let Some(Value::Array(volumes)) = pod["spec"].get_mut("volumes") {
                volumes.retain(|volume| is_bound(meta::str_at(volume, &["persistentVolumeClaim", "claimName"])));
            }

            for index in
                0..workload["spec"]["replicas"].as_u64().or(workload["spec"]["parallelism"].as_u64()).unwrap_or(0)
            {
                let key = Key::new(&objects.api.namespace, format!("{} {index}", service(workload)));
                cluster.add_pod(&key, pod.clone())?;
                let Some(nodes) = cluster.outlooks(&key) else { break };
                if let Some(best) = nodes.iter().find(|node| node.score.is_some()) {
                    cluster.place(&key, &best.node)?;
                    continue;
                }

                let reasons: Vec<_> =
                    nodes.iter().take(5).map(|node| format!("{}: {}", node.node, node.against.join(", "))).collect();
                let advice = advice(&cluster, &key, &pod, &reasons.concat());
                self.problems.push(format!(
                    "{} cannot be scheduled ({}); {advice}",
                    service(workload),
                    reasons.join("; ")
                ));
                break;
            }
        }
        Ok(())
    }
}

/// The command that gives an unschedulable pod a node.
fn advice(cluster: &WhatIf, key: &Key, pod: &Value, reasons: &str) -> String {
    let home = |claim| {
        let volume = cluster.view.volume_of(&Key::new(&key.namespace, claim))?;
        let terms = &volume.spec.as_ref()?.node_affinity.as_ref()?.required.as_ref()?.node_selector_terms;
        Some((claim, terms.first()?.match_expressions.as_ref()?.first()?.values.as_ref()?.first()?.clone()))
    };
    let homes: Vec<(&str, String)> = claims_of(pod).filter_map(home).collect();
    let needed = pod["spec"]["nodeSelector"][HOSTNAME].as_str().or(homes.first().map(|(_, node)| node.as_str()));

    match needed.zip(homes.iter().find(|(_, node)| Some(node.as_str()) != needed)) {
        Some((needed, (claim, node))) => format!(
            "it has to run on {needed}, but its volume {claim} is on {node}: run `skiff volume move {}/{claim} --to {needed}`",
            key.namespace
        ),
        None if reasons.contains("Insufficient") => "lower its reservations or replicas, or add a node".into(),
        None if reasons.contains("unschedulable") => format!("run `kubectl uncordon {}`", needed.unwrap_or("NODE")),
        None => "check its placement and ports, and the nodes with `skiff get nodes`".into(),
    }
}

/// A pod of the workload, as admission would store it.
async fn admit(objects: &Objects, workload: &Value) -> anyhow::Result<Value> {
    let mut pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": template(workload)["metadata"], "spec": template(workload)["spec"]});
    pod["metadata"]["generateName"] = format!("{}-", service(workload)).into();
    match objects.create_pod(&pod, true).await {
        // The pods that it replaces still count, and a controller may create what the user may not.
        Err(error) if matches!(Denial::of(&error), Some(Denial::QuotaExceeded | Denial::Unauthorized)) => Ok(pod),
        result => result.with_context(|| format!("the pods of {} would be rejected", service(workload))),
    }
}

/// Whether `live` has every field of `wanted` with the same value.
fn is_contained(wanted: &Value, live: &Value) -> bool {
    match (wanted, live) {
        // The items of a list response have no version.
        (Value::Object(fields), Value::Object(_)) => {
            fields.iter().all(|(key, value)| key == "apiVersion" || is_contained(value, &live[key]))
        }
        (Value::Array(wanted), Value::Array(live)) => {
            wanted.len() == live.len() && wanted.iter().zip(live).all(|(wanted, live)| is_contained(wanted, live))
        }
        _ => wanted == live,
    }
}

/// Validates an object without writing it, and returns whether applying it would change anything.
async fn differs(objects: &Objects, survey: &Survey, object: &Value) -> anyhow::Result<bool> {
    let name = describe(object);
    let Some(live) = survey.find(object) else {
        ensure!(
            objects.get(object).await?.is_none(),
            "{name} exists, but is not part of this project; choose another namespace with -n"
        );
        return objects.apply(object, true).await.map(|_| true);
    };
    ensure!(!meta::is_being_deleted(live), "{name} is being deleted; wait until it is gone");

    let mut trial = object.clone();
    let is_switched = object["spec"]["strategy"]["type"] != live["spec"]["strategy"]["type"];
    if is_switched {
        trial["spec"]["strategy"] = live["spec"]["strategy"].clone();
    }
    let result = match kind(object) {
        // A PVC keeps its size and class.
        CLAIM => return Ok(false),
        // It is kept as it is.
        _ if object == live => return Ok(false),
        // As in Compose, a service that has exited runs again.
        "Job" if is_finished(live) => return Ok(true),
        // Its annotation has a hash of what was applied, so no field has been dropped since.
        _ if is_contained(object, live) => return Ok(is_stopped(live)),
        _ => objects.apply(&trial, true).await,
    };
    let applied = match result {
        // A Job's template cannot be changed, so the Job is replaced.
        Err(_) if kind(object) == "Job" => return Ok(true),
        result => result?,
    };

    let fields = ["/spec", "/data", "/binaryData", "/metadata/labels", "/metadata/annotations"];
    Ok(is_switched || is_stopped(live) || fields.iter().any(|field| applied.pointer(field) != live.pointer(field)))
}
