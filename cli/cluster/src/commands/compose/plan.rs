//! Works out what `up` would change, and rejects a state that cannot run before anything stops.

use super::claims::{LiveClaim, Verdict, WantedClaim, is_namesake};
use super::objects::{
    CLAIM, Objects, REQUESTS_MAX, claims_of, describe, if_permitted, is_one_off, is_workload, kind, service, template,
};
use super::stale::{Fate, LiveObject, Scope};
use super::survey::Survey;
use super::update::{self, Comparison};
use super::writers::{Conflict, Rival, Writer};
use super::{lineage, ports, sites};
use anyhow::{Context as _, ensure};
use futures_util::{StreamExt as _, stream};
use skiff_base::escape::Escape as _;
use skiff_compose::{Conversion, HOSTNAME, PROJECT_LABEL, copies};
use skiff_json::{Value, json};
use skiff_operations::denial::Denial;
use skiff_operations::whatif::WhatIf;
use skiff_scheduler::{NodeEvaluation, Obstacle};
use skiff_types::meta;
use skiff_view::Key;

/// The number of nodes that a scheduling problem lists.
const NODES_MAX: usize = 5;

#[derive(Default)]
pub struct Plan {
    /// The `kind/name` of the objects to create or update.
    changed: Vec<String>,
    /// The live objects to delete first.
    pub stale: Vec<Value>,
    /// The ConfigMaps and Secrets that the new pods do not use. The old pods need them until they are replaced.
    pub old_copies: Vec<Value>,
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
        scope: Scope,
    ) -> anyhow::Result<Plan> {
        let mut plan = Plan::default();
        let wanted: Vec<_> = conversion.objects().filter(|object| kind(object) != "Namespace").collect();
        let checks = stream::iter(&wanted).map(|object| differs(objects, survey, object)).buffered(REQUESTS_MAX);
        let (results, taken_ports, taken_hosts) = tokio::join!(
            checks.collect::<Vec<_>>(),
            ports::conflicts(objects, survey, conversion),
            sites::conflicts(objects, survey, conversion)
        );
        for (object, result) in wanted.iter().zip(results) {
            match result {
                Ok(true) => plan.changed.push(describe(object)),
                Ok(false) => {}
                Err(error) => plan.problems.push(format!("{error:#}")),
            }
        }
        plan.problems.extend(taken_ports?);
        plan.problems.extend(taken_hosts?);

        let orphans = plan.find_stale(survey, conversion, scope);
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
    fn find_stale<'s>(&mut self, survey: &'s Survey, conversion: &Conversion, scope: Scope) -> Vec<&'s Value> {
        let mut orphans = Vec::new();
        for live in survey.live.iter().filter(|live| !is_one_off(live)) {
            match scope.fate(&LiveObject::read(live, conversion)) {
                Fate::Kept => {}
                Fate::Deleted if copies::is_copy(live) => self.old_copies.push(live.clone()),
                Fate::Deleted => self.stale.push(live.clone()),
                Fate::Orphaned => {
                    eprintln!("warning: {} is no longer in the file; --remove-orphans removes it", service(live));
                    orphans.push(live);
                }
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
        let services = workloads.iter().copied().filter(|workload| !is_one_off(workload));
        let gains = services.map(|workload| Writer::read(workload).except(survey.find(workload)));
        let new_writers: Vec<_> = gains.filter(Writer::has_data).collect();
        if new_writers.is_empty() {
            return Ok(());
        }

        let deployments = objects.in_cluster("Deployment", PROJECT_LABEL).await?;
        let mut rivals: Vec<_> = orphans.iter().map(|&live| (Rival::Orphan, live, Writer::read(live))).collect();
        for &next in workloads {
            rivals.extend(survey.find(next).map(|live| (Rival::Leaving, live, Writer::read(live).except(Some(next)))));
        }
        let foreign = deployments.iter().filter(|live| !objects.owns(live));
        rivals.extend(foreign.map(|live| (Rival::Foreign, live, Writer::read(live))));

        for writer in &new_writers {
            for (rival, live, other) in &rivals {
                if let Some(conflict) = writer.conflict(other, *rival) {
                    self.add_conflict(writer.service, conflict, live);
                }
            }
        }
        Ok(())
    }

    fn add_conflict(&mut self, name: &str, conflict: Conflict<'_>, rival: &Value) {
        match conflict {
            Conflict::Handover if self.yielding.contains(rival) => {}
            Conflict::Handover => self.yielding.push(rival.clone()),
            Conflict::Orphan(data) => self.problems.push(format!(
                "{name} would write to {data} while {}, which is no longer in the file, still does; replace it with \
                 `skiff compose up --remove-orphans`",
                service(rival)
            )),
            Conflict::Twin(data) => self.problems.push(format!(
                "{name} already runs on {data} in the project {0}; use that project with -p {0}, or run `skiff compose \
                 -p {0} -n {1} stop {name}`",
                meta::label(rival, PROJECT_LABEL).unwrap_or_default(),
                meta::namespace(rival)
            )),
        }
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
            let live = survey
                .find(claim)
                .map(|live| LiveClaim { is_own: objects.owns(live), class: live["spec"]["storageClassName"].as_str() });
            let wanted = WantedClaim { is_global, class, is_new_class };

            match wanted.verdict(live) {
                Verdict::Accept => {}
                Verdict::Foreign => self.problems.push(format!(
                    "{} exists, but is not part of this project; mark the volume as external, or choose another \
                     namespace with -n",
                    describe(claim)
                )),
                Verdict::WrongClass(class) => self.problems.push(not_in_class(namespace, name, class)),
                Verdict::StaysInFormerClass(class) => {
                    eprintln!("warning: {}", not_in_class(namespace, name, class).one_line());
                }
                Verdict::FindNamesake => {
                    if let Some(other) = &find_namesake(objects, name).await? {
                        self.problems.push(format!(
                            "the volume {name} is the PVC {0} in the namespace {1}, so this project would get an empty \
                             one; to share it, give it `name: {0}` and pass -n {1}, or else remove its `name`",
                            meta::name(other),
                            meta::namespace(other)
                        ));
                    }
                }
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

            let replicas = workload["spec"]["replicas"].as_u64().or(workload["spec"]["parallelism"].as_u64());
            for index in 0..replicas.unwrap_or(0) {
                let key = Key::new(&objects.api.namespace, format!("{} {index}", service(workload)));
                cluster.add_pod(&key, pod.clone())?;
                let Some(nodes) = cluster.outlooks(&key) else { break };
                if let Some(best) = nodes.iter().find(|node| node.score.is_some()) {
                    cluster.place(&key, &best.node)?;
                    continue;
                }

                let listed = &nodes[..nodes.len().min(NODES_MAX)];
                let reasons: Vec<_> =
                    listed.iter().map(|node| format!("{}: {}", node.node, node.against.join(", "))).collect();
                let advice = advice(&cluster, &key, &pod, listed);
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

/// The PVC of another project that Docker would know as the volume `name`. That of a restored copy does not count.
async fn find_namesake(objects: &Objects, name: &str) -> anyhow::Result<Option<Value>> {
    for claim in objects.in_cluster(CLAIM, PROJECT_LABEL).await?.into_iter().filter(|claim| is_namesake(claim, name)) {
        if if_permitted(lineage::of_namespace(&objects.api, meta::namespace(&claim)).await)?.flatten().is_none() {
            return Ok(Some(claim));
        }
    }
    Ok(None)
}

fn not_in_class(namespace: &str, name: &str, class: &str) -> String {
    let advice = match class {
        "replicated" | "local-path" => format!("move it with `skiff volume move {namespace}/{name} --class {class}`"),
        _ => "copy its data to a volume with a new name".into(),
    };
    format!("the volume {name} is not in the class {class}; {advice}")
}

/// The command that gives an unschedulable pod a node.
fn advice(cluster: &WhatIf, key: &Key, pod: &Value, nodes: &[NodeEvaluation]) -> String {
    let home = |claim| {
        let volume = cluster.view.volume_of(&Key::new(&key.namespace, claim))?;
        let terms = &volume.spec.as_ref()?.node_affinity.as_ref()?.required.as_ref()?.node_selector_terms;
        Some((claim, terms.first()?.match_expressions.as_ref()?.first()?.values.as_ref()?.first()?.clone()))
    };
    let homes: Vec<(&str, String)> = claims_of(pod).filter_map(home).collect();
    let needed = pod["spec"]["nodeSelector"][HOSTNAME].as_str().or(homes.first().map(|(_, node)| node.as_str()));
    let has_obstacle = |obstacle| nodes.iter().any(|node| node.obstacle == Some(obstacle));

    match needed.zip(homes.iter().find(|(_, node)| Some(node.as_str()) != needed)) {
        Some((needed, (claim, node))) => format!(
            "it has to run on {needed}, but its volume {claim} is on {node}: run `skiff volume move {}/{claim} --to {needed}`",
            key.namespace
        ),
        None if has_obstacle(Obstacle::Resources) => "lower its reservations or replicas, or add a node".into(),
        None if has_obstacle(Obstacle::Cordoned) => format!("run `kubectl uncordon {}`", needed.unwrap_or("NODE")),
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

    match update::compare(object, live) {
        Comparison::Same => Ok(false),
        Comparison::Different => Ok(true),
        Comparison::NeedsDryRun => match objects.apply(&update::trial(object, live), true).await {
            Err(error) if update::needs_replacement(object, &error) => Ok(true),
            stored => Ok(update::differs_after_dry_run(object, live, &stored?)),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_view::Resource;

    #[test]
    fn the_advice_follows_the_schedulers_reason() {
        for (node_spec, cpu, expected) in [
            (json!({}), "2", "lower its reservations"),
            (json!({"unschedulable": true}), "1", "run `kubectl uncordon NODE`"),
            (json!({"taints": [{"key": "k", "effect": "NoSchedule"}]}), "1", "check its placement"),
        ] {
            let status = json!({"allocatable": {"cpu": "1", "memory": "1Gi", "pods": "10"}});
            let node = json!({"metadata": {"name": "a", "uid": "a"}, "spec": node_spec, "status": status});
            let mut cluster = WhatIf::of(vec![(Resource::new("", "v1", "nodes"), node)]).unwrap();

            let key = Key::new("shop", "web");
            let pod = json!({"spec": {"containers": [{"name": "web", "resources": {"requests": {"cpu": cpu}}}]}});
            cluster.add_pod(&key, pod.clone()).unwrap();

            let advice = advice(&cluster, &key, &pod, &cluster.outlooks(&key).unwrap());
            assert!(advice.starts_with(expected), "{advice}");
        }
    }
}
