//! Applies the services of a deployment in the order of `depends_on`.

use super::{Deployment, Rollout};
use crate::cluster::object::{Object as _, as_kind};
use crate::cluster::objects::REQUESTS_MAX;
use crate::cluster::waiting;
use crate::cluster::workload::{Workload, template};
use crate::network::{joins, ports};
use crate::plan::update::{self, Preparation};
use crate::services::{lifecycle, order, previous_nodes, schedules};
use crate::volumes::earlier;
use crate::volumes::writers::Writer;
use futures_util::future::OptionFuture;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use skiff_client::kinds::{Pod, decode};
use skiff_compose::inert::Occasion;
use skiff_compose::{Condition, Service};
use skiff_compose_proto::annotations::IMAGE_IDS;
use skiff_failover::listening::AWAIT_PORTS;
use skiff_json::{Value, json};
use skiff_operations::deploy::{DeployError, Journal, SETTLE_TIME};
use skiff_types::meta;
use std::time::Duration;

impl Deployment<'_> {
    /// All waiting for services happens here.
    async fn wait(&self, mut goals: Vec<(&Workload, Condition)>, settle_time: Duration) -> anyhow::Result<()> {
        if self.changes.no_start {
            return Ok(());
        }

        goals.retain(|(workload, _)| !workload.is_scheduled());
        goals.sort_by_key(|(workload, _)| workload.service());
        goals.dedup();
        let goals: Vec<_> =
            goals.into_iter().map(|(workload, until)| waiting::goal(self.objects, workload, until)).collect();
        self.waiting.waiter(self.objects, settle_time).until(&goals).await
    }

    pub(super) async fn wait_for_all(&self, until: Condition, settle_time: Duration) -> anyhow::Result<()> {
        self.wait(self.workloads.iter().map(|workload| (workload, until)).collect(), settle_time).await
    }

    /// The project's record is not restored, because the volumes that it describes stay.
    pub(super) async fn apply_atomically(&self) -> Result<Vec<String>, DeployError> {
        let objects = self.objects;
        let mut journal = Journal::default();
        let is_written = |object: &&Value| {
            self.plan.changes(*object)
                || self.stops_for_step(object)
                || self.survey.find_workload(*object).is_some_and(Workload::is_stopped)
        };
        for object in self.conversion.objects().filter(is_written).chain(&self.plan.stale) {
            let mut before = objects.get(object).await.map_err(anyhow::Error::from)?;
            // Its tag may have moved, so a workload that has run without pins returns with them.
            if let Some(before) = before.as_mut().filter(|before| image_ids(before) != image_ids(object)) {
                self.releases.pin(before);
            }
            journal.record(waiting::target(objects, object), before, true);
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

        let stale = Workload::all(&self.plan.stale);
        let mut stopping = Vec::new();
        for workload in &self.workloads {
            let gained = Writer::read(workload).except(self.survey.find_workload(workload));
            let mut former = self.plan.yielding.iter().chain(&stale);
            if former.any(|other| gained.shared(&Writer::read(other)).is_some()) {
                stopping.extend(self.objects.reload(workload).await?);
            }
        }
        lifecycle::halt(self.objects, &stopping, None, self.waiting).await
    }

    async fn republish(&self) -> anyhow::Result<()> {
        for live in self.objects.services().await? {
            ports::publish_on_loopback(self.objects, &self.survey, &live, &live).await?;
        }
        Ok(())
    }

    /// Returns the workloads as the server has stored them.
    pub(super) async fn apply(&self, rollout: Rollout) -> anyhow::Result<Vec<Workload>> {
        let objects = self.objects;
        for service in &self.conversion.services {
            // It stops at once, so that it accepts no write that the copy lacks.
            if let Some(copied) = earlier::copy_to_volumes(objects, &self.survey, service).await? {
                lifecycle::halt(objects, std::slice::from_ref(copied), None, self.waiting).await?;
            }
        }

        // The NetworkPolicies protect the pods until they are gone.
        let workloads = Workload::all(&self.plan.stale);
        let parts: Vec<_> = self.plan.stale.iter().filter(|object| !object.is_workload()).cloned().collect();
        let mut stopping = self.plan.yielding.clone();
        if self.changes.timeout.is_some() {
            let changed = self.workloads.iter().filter(|workload| self.ends_all_pods(workload));
            stopping =
                changed.filter_map(|workload| self.survey.find_workload(workload)).chain(&workloads).cloned().collect();
        }
        lifecycle::halt(objects, &stopping, self.changes.timeout, self.waiting).await?;
        self.waiting.remove(objects, &workloads).await?;
        self.waiting.remove(objects, &parts).await?;

        // Anyone who may edit the namespace can change a stored release, so only a file joins other projects.
        let joining = self.conversion.named_networks.as_ref().map(|networks| joins::sync(objects, networks));
        let (joined, pods) = tokio::join!(OptionFuture::from(joining), objects.pods());
        joined.transpose()?;
        let pods = &pods?;

        for object in self.parked.iter().flat_map(|service| &service.objects) {
            self.replace(object).await?;
        }

        let mut applied = Vec::new();
        // Jobs are last, so that they keep their version if a migration fails.
        let (jobs, others): (Vec<_>, Vec<_>) = self.workloads.iter().cloned().partition(Workload::is_scheduled);
        for stage in [order::in_stages(&others), order::in_stages(&jobs)].concat() {
            let goal = |(name, until): (String, _)| {
                Some((self.workloads.iter().find(|other| other.service() == name)?, until))
            };
            self.wait(stage.iter().flat_map(Workload::dependencies).filter_map(goal).collect(), Duration::ZERO).await?;

            let services = self
                .conversion
                .services
                .iter()
                .filter(|converted| stage.iter().any(|other| other.service() == converted.name));
            let starts = stream::iter(services).map(|service| self.start(service, pods, rollout));
            let started: Vec<_> = starts.buffer_unordered(REQUESTS_MAX).try_collect().await?;
            applied.extend(started.into_iter().flatten());
        }
        Ok(applied)
    }

    /// Returns the stored workload, unless it is not meant to run.
    async fn start(&self, service: &Service, pods: &[Pod], rollout: Rollout) -> anyhow::Result<Option<Workload>> {
        let objects = self.objects;
        self.make_way_for(service).await?;

        let mut started = None;
        for object in &service.objects {
            let wanted = Workload::read(object);
            let before = self.survey.find_workload(object);
            if wanted.as_ref().is_some_and(|wanted| self.stays_unarmed(wanted)) {
                let mut stopped = object.clone();
                lifecycle::mark_stopped(&mut stopped);
                self.replace(&stopped).await?;
                eprintln!(
                    "warning: this project is a copy, so the job {0} is stopped; `skiff compose -p {1} start {0}` \
                     schedules it",
                    service.name, objects.project
                );
                continue;
            }

            let live = match (self.survey.find(object), wanted.as_ref().zip(before)) {
                (Some(live), _) if !self.plan.changes(object) && !self.stops_for_step(object) => live.clone(),
                (_, Some((wanted, before))) if update::inherits_files(wanted, before, rollout.avoids_downtime()) => {
                    previous_nodes::record(objects, before, pods).await?;
                    lifecycle::halt(objects, std::slice::from_ref(before), None, self.waiting).await?;
                    self.replace(object).await?
                }
                _ => self.replace(object).await?,
            };

            if let Some(published) = as_kind(object) {
                ports::publish_on_loopback(objects, &self.survey, &published, &decode(&live)).await?;
            }
            if let Some((wanted, live)) = wanted.zip(Workload::read(&live))
                && !self.changes.no_start
            {
                lifecycle::resume_as(objects, &live, &wanted).await?;
                if before.is_some_and(|before| template(before.json()) == template(live.json())) {
                    self.restart_unchanged(&wanted, &live, pods).await?;
                }
                started = (!wanted.is_scaled_to_zero()).then_some(live);
            }
        }
        Ok(started)
    }

    /// A restored copy would repeat its original's mails and backups, so only `start` schedules its jobs.
    fn stays_unarmed(&self, wanted: &Workload) -> bool {
        let has_original = self.survey.restraint.as_ref().is_some_and(|copy| copy.occasion != Occasion::DeployAlone);
        has_original && wanted.is_scheduled() && self.survey.find_workload(wanted).is_none_or(|live| live.is_suspended)
    }

    /// Whether the deployment gives a workload its first containers, or new ones.
    fn renews(&self, wanted: &Workload) -> bool {
        self.plan.changes(wanted)
            && self.survey.find_workload(wanted).is_none_or(|live| update::replaces_pods(wanted, live))
    }

    /// A run of a job keeps its version, and scaling or a new strategy keeps the pods.
    fn ends_all_pods(&self, wanted: &Workload) -> bool {
        !wanted.is_scheduled() && (self.renews(wanted) || (self.plan.changes(wanted) && wanted.is_scaled_to_zero()))
    }

    /// The running version of a service that gets a new one.
    fn outgoing(&self, service: &Service) -> Option<&Workload> {
        let wanted = Workload::of(service).filter(|wanted| self.renews(wanted) && !wanted.is_scaled_to_zero())?;
        self.survey.find_workload(&wanted).filter(|live| !live.is_scaled_to_zero())
    }

    /// Whether the object is a workload that must leave its data to a step. After a rollback, a step runs although its
    /// service does not change.
    fn stops_for_step(&self, object: &Value) -> bool {
        let name = object.service();
        let will_run = |step: &Workload| step.part_of() == Some(name) && self.plan.changes(step);

        object.is_workload()
            && self.conversion.services.iter().any(|service| service.name == name && service.stops_for_steps)
            && self.workloads.iter().any(|step| will_run(step) && !step.is_stopped())
    }

    /// Announces that a service stops for its update, or stops the one whose data a step is about to use.
    async fn make_way_for(&self, service: &Service) -> anyhow::Result<()> {
        if service.could_start_first && self.outgoing(service).is_some() && !self.waiting.progress.quiet {
            eprintln!(
                "note: {} stops before its new version starts, because it has data. If two containers may use that \
                 data at once, as with uploads but never with a database's files, give it `deploy: {{update_config: \
                 {{order: start-first}}}}`",
                service.name
            );
        }

        let owner = self.conversion.services.iter().find(|other| service.part_of.as_ref() == Some(&other.name));
        if let Some(wanted) = owner.and_then(|owner| owner.objects.last())
            && self.stops_for_step(wanted)
            && let Some(live) = self.survey.find_workload(wanted).filter(|live| !live.is_scaled_to_zero())
        {
            lifecycle::halt(self.objects, std::slice::from_ref(live), None, self.waiting).await?;
        }
        Ok(())
    }

    /// Restarts the containers of a workload that keeps its pods, if they have exited or follow an updated dependency.
    async fn restart_unchanged(&self, workload: &Workload, live: &Workload, pods: &[Pod]) -> anyhow::Result<()> {
        lifecycle::replace_exited(self.objects, live, pods).await?;

        let is_updated = |name| self.workloads.iter().any(|other| other.service() == name && self.renews(other));
        if !self.plan.changes(workload) && workload.restarts_with().any(is_updated) {
            lifecycle::restart_containers(self.objects, live, pods, |found| found.is_running(), None, self.waiting)
                .await?;
        }
        Ok(())
    }

    async fn replace(&self, object: &Value) -> anyhow::Result<Value> {
        if let Some((wanted, live)) = Workload::read(object).zip(self.survey.find_workload(object)) {
            match update::preparation(&wanted, live) {
                Preparation::Nothing => {}
                Preparation::Reschedule => schedules::count_from_now(self.objects, live).await?,
                Preparation::Delete => self.waiting.remove(self.objects, std::slice::from_ref(live)).await?,
                Preparation::SwitchToRecreate => {
                    let patch = json!({"spec": {"strategy": {"type": "Recreate", "rollingUpdate": null}}});
                    self.objects.merge(live, &patch).await?;
                }
            }
        }

        let mut object = object.clone();
        if update::withdraws_all_ports(&object, &self.survey.live, self.conversion.objects()) {
            meta::set_annotation(&mut object, AWAIT_PORTS, "false");
        }
        Ok(self.objects.apply(&object, false).await?)
    }
}

fn image_ids(object: &Value) -> Option<&str> {
    meta::annotation(template(object), IMAGE_IDS)
}
