//! Applies the services of a deployment in the order of `depends_on`.

use super::{Deployment, Rollout};
use crate::commands::compose::objects::{REQUESTS_MAX, is_stopped, is_workload, service, template};
use crate::commands::compose::update::{self, Preparation};
use crate::commands::compose::writers::Writer;
use crate::commands::compose::{earlier, joins, lifecycle, ports, previous_nodes, state};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use skiff_compose::{Condition, Service};
use skiff_json::{Value, json};
use skiff_operations::deploy::{Journal, SETTLE_TIME};
use skiff_types::compose::IMAGE_IDS;
use skiff_types::meta;
use std::time::Duration;

fn image_ids(workload: &Value) -> Option<&str> {
    meta::annotation(template(workload), IMAGE_IDS)
}

impl Deployment<'_> {
    /// All waiting for services happens here.
    async fn wait(&self, mut goals: Vec<(&Value, Condition)>, settle_time: Duration) -> anyhow::Result<()> {
        if self.changes.no_start {
            return Ok(());
        }

        goals.sort_by_key(|(workload, _)| service(workload));
        goals.dedup();
        let goals: Vec<_> =
            goals.into_iter().map(|(workload, until)| state::goal(self.objects, workload, until)).collect();
        self.waiting.waiter(self.objects, settle_time).until(&goals).await
    }

    pub(super) async fn wait_for_all(&self, until: Condition, settle_time: Duration) -> anyhow::Result<()> {
        self.wait(self.workloads().map(|workload| (workload, until)).collect(), settle_time).await
    }

    /// The project's record is not restored, because the volumes that it describes stay.
    pub(super) async fn apply_atomically(&self) -> anyhow::Result<Vec<String>> {
        let objects = self.objects;
        let mut journal = Journal::default();
        let is_written =
            |object: &&Value| self.plan.changes(object) || self.survey.find(object).is_some_and(is_stopped);
        for object in self.conversion.objects().filter(is_written).chain(&self.plan.stale) {
            let mut before = objects.get(object).await?;
            // Its tag may have moved, so a workload that has run without pins returns with them.
            if let Some(before) = before.as_mut().filter(|before| image_ids(before) != image_ids(object)) {
                self.releases.pin(before);
            }
            journal.record(state::target(objects, object), before, true);
        }

        let mut sites = Vec::new();
        let deploy = async {
            let applied = self.apply(Rollout::Atomic).await?;
            sites = self.wait_until_served(&applied, SETTLE_TIME).await?;
            Ok(())
        };
        let result =
            journal.guard(&self.waiting.waiter(objects, Duration::ZERO), deploy, self.halt_new_writers()).await;

        // Loopback ports are in the status of Services, which a rollback does not write.
        if result.is_err()
            && let Err(error) = self.republish().await
        {
            eprintln!("warning: the previous ports on localhost are not restored: {error:#}");
        }
        result.map(|()| sites)
    }

    /// Stops the services that have taken over the data of another one, which is about to return.
    async fn halt_new_writers(&self) -> anyhow::Result<()> {
        self.objects.confirm_lock().await?;

        let mut stopping = Vec::new();
        for workload in self.workloads() {
            let gained = Writer::read(workload).except(self.survey.find(workload));
            let mut former = self.plan.yielding.iter().chain(&self.plan.stale);
            if former.any(|other| gained.shared(&Writer::read(other)).is_some()) {
                stopping.extend(self.objects.get(workload).await?);
            }
        }
        lifecycle::halt(self.objects, &stopping, None, self.waiting).await
    }

    async fn republish(&self) -> anyhow::Result<()> {
        for live in self.objects.list(&["Service"]).await? {
            ports::publish_on_loopback(self.objects, &self.survey, &live, &live).await?;
        }
        Ok(())
    }

    /// Returns the workloads as the server has stored them.
    pub(super) async fn apply(&self, rollout: Rollout) -> anyhow::Result<Vec<Value>> {
        let objects = self.objects;
        for service in &self.conversion.services {
            // It stops at once, so that it accepts no write that the copy lacks.
            if let Some(copied) = earlier::copy_to_volumes(objects, &self.survey, service).await? {
                lifecycle::halt(objects, std::slice::from_ref(copied), None, self.waiting).await?;
            }
        }

        // The NetworkPolicies protect the pods until they are gone.
        let (workloads, parts): (Vec<_>, Vec<_>) = self.plan.stale.iter().cloned().partition(is_workload);
        let mut stopping = self.plan.yielding.clone();
        if self.changes.timeout.is_some() {
            let changed = self.workloads().filter(|workload| self.plan.changes(workload));
            stopping = changed.filter_map(|workload| self.survey.find(workload)).chain(&workloads).cloned().collect();
        }
        lifecycle::halt(objects, &stopping, self.changes.timeout, self.waiting).await?;
        self.waiting.remove(objects, &workloads).await?;
        self.waiting.remove(objects, &parts).await?;

        // Anyone who may edit the namespace can change a stored release, so only a file joins other projects.
        if let Some(networks) = &self.conversion.named_networks {
            joins::sync(objects, networks).await?;
        }

        for object in self.parked.iter().flat_map(|service| &service.objects) {
            self.replace(object, self.survey.find(object)).await?;
        }

        let pods = &objects.list(&["Pod"]).await?;
        let mut applied = Vec::new();
        for stage in lifecycle::in_stages(&self.workloads().cloned().collect::<Vec<_>>()) {
            let goal =
                |(name, until): (String, _)| Some((self.workloads().find(|other| service(other) == name)?, until));
            self.wait(stage.iter().flat_map(lifecycle::dependencies).filter_map(goal).collect(), Duration::ZERO)
                .await?;

            let services = self
                .conversion
                .services
                .iter()
                .filter(|converted| stage.iter().any(|other| service(other) == converted.name));
            let starts = stream::iter(services).map(|service| self.start(service, pods, rollout));
            let started: Vec<_> = starts.buffer_unordered(REQUESTS_MAX).try_collect().await?;
            applied.extend(started.into_iter().flatten());
        }
        Ok(applied)
    }

    /// Returns the stored workload, unless it is not meant to run.
    async fn start(&self, service: &Service, pods: &[Value], rollout: Rollout) -> anyhow::Result<Option<Value>> {
        let objects = self.objects;
        let mut started = None;
        for object in &service.objects {
            let before = self.survey.find(object);
            let live = match before {
                Some(live) if !self.plan.changes(object) => live.clone(),
                Some(live) if update::inherits_files(object, live, rollout.avoids_downtime()) => {
                    previous_nodes::record(objects, live, pods).await?;
                    lifecycle::halt(objects, std::slice::from_ref(live), None, self.waiting).await?;
                    self.replace(object, before).await?
                }
                _ => self.replace(object, before).await?,
            };

            ports::publish_on_loopback(objects, &self.survey, object, &live).await?;
            if is_workload(object) && !self.changes.no_start {
                lifecycle::resume_as(objects, &live, object).await?;
                if before.is_some_and(|before| template(before) == template(&live)) {
                    self.restart_unchanged(object, &live, pods).await?;
                }
                started = (object["spec"]["replicas"] != 0).then_some(live);
            }
        }
        Ok(started)
    }

    /// Restarts the containers of a workload that keeps its pods, if they have exited or follow an updated dependency.
    async fn restart_unchanged(&self, workload: &Value, live: &Value, pods: &[Value]) -> anyhow::Result<()> {
        lifecycle::replace_exited(self.objects, live, pods).await?;

        let is_updated = |name| self.workloads().any(|other| service(other) == name && self.plan.changes(other));
        if !self.plan.changes(workload) && lifecycle::restarts_with(workload).any(is_updated) {
            lifecycle::restart_containers(self.objects, live, pods, |found| found.is_running(), None, self.waiting)
                .await?;
        }
        Ok(())
    }

    async fn replace(&self, object: &Value, before: Option<&Value>) -> anyhow::Result<Value> {
        if let Some(live) = before {
            match update::preparation(object, live) {
                Preparation::Nothing => {}
                Preparation::Delete => self.waiting.remove(self.objects, std::slice::from_ref(live)).await?,
                Preparation::SwitchToRecreate => {
                    let patch = json!({"spec": {"strategy": {"type": "Recreate", "rollingUpdate": null}}});
                    self.objects.merge(live, &patch).await?;
                }
            }
        }
        self.objects.apply(object, false).await
    }
}
