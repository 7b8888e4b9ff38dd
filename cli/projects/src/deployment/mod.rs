//! A deployment: one change of a project's services, from its checks to its entry in the history.

mod apply;
mod interference;
mod options;
mod prepare;
mod quota;
mod rehearsal;

use crate::cluster::object::Object as _;
use crate::cluster::objects::Objects;
use crate::cluster::waiting::Waiting;
use crate::cluster::workload::Workload;
use crate::containers;
use crate::network::sites;
use crate::plan::Plan;
use crate::plan::stale::Scope;
use crate::project::record::StoredRecord;
use crate::project::survey::Survey;
use crate::releases::{Cause, Fallback, Outcome, Releases, snapshot};
use anyhow::{Context as _, bail};
use skiff_compose::{Condition, Conversion, Service, copies};
use skiff_compose_proto::annotations::IMAGE_IDS;
use skiff_json::Value;
use skiff_operations::deploy::{DeployError, SETTLE_TIME};
use std::time::Duration;

pub use options::{Changes, DeployOptions};

/// Long enough to see a container exit at its start.
const BRIEF_SETTLE_TIME: Duration = Duration::from_millis(200);

/// A change that has passed its checks, and whose images and volumes exist.
pub struct Deployment<'a> {
    pub objects: &'a Objects,
    pub waiting: Waiting,
    pub changes: &'a Changes,
    pub survey: Survey,
    pub conversion: Conversion,
    /// The workloads of the conversion.
    pub workloads: Vec<Workload>,
    /// The services that are created stopped, and that no other service waits for.
    pub parked: Vec<Service>,
    pub plan: Plan,
    pub releases: Releases,
    pub cause: Cause,
    pub scope: Scope,
}

/// How far a command follows its change.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Rollout {
    NoWait,
    UntilStarted,
    UntilReady,
    /// Until ready, and a failure restores the previous objects.
    Atomic,
    /// Until ready, for an earlier release.
    Restore,
}

impl Rollout {
    /// Whether an old pod has to serve until its successor is ready, even if its files outside volumes end with it.
    fn avoids_downtime(self) -> bool {
        matches!(self, Rollout::Atomic | Rollout::Restore)
    }
}

impl Deployment<'_> {
    /// The project's objects after the change.
    pub fn content(&self) -> Vec<Value> {
        snapshot::collect(&Vec::from_iter(self.conversion.objects()), &self.survey.live, &self.plan.stale)
    }

    /// The name of a running service that changes, and has `failure_action: rollback`.
    pub fn update_that_rolls_back(&self) -> Option<&str> {
        let services = self.conversion.services.iter().filter(|service| service.rolls_back);
        let mut workloads = services.filter_map(|service| service.objects.last());

        workloads
            .find(|workload| self.plan.changes(*workload) && self.survey.find(*workload).is_some())
            .map(|workload| workload.service())
    }

    /// COMPAT(0.2): a service whose files those versions left in its container, from where they move to a volume.
    pub fn service_that_moves_data(&self) -> Option<&Service> {
        self.conversion.services.iter().filter(|service| !service.image_volumes.is_empty()).find(|service| {
            let live = service.objects.last().and_then(|workload| self.survey.find_workload(workload));
            live.is_some_and(|live| live.pod_annotation(IMAGE_IDS).is_none())
        })
    }

    /// The earlier release that still serves, because the current one has failed to replace its pods.
    pub fn serving_fallback(&self) -> Option<Fallback> {
        let has_earlier_pods = |live: &Workload| {
            let status = &live.json()["status"];
            status["replicas"].as_u64() > status["updatedReplicas"].as_u64()
        };
        self.releases
            .fallback()
            .filter(|_| self.scope.is_whole_project && self.survey.workloads.iter().any(has_earlier_pods))
    }

    /// A step of an earlier command that this one would end halfway.
    fn interrupted_step(&self) -> Option<&str> {
        let mut containers = self.plan.pods.iter().flat_map(containers::of_pod).filter(|found| found.is_running());
        let is_replaced = |live: &&Workload| {
            self.plan.stale.contains(live.json())
                || self.workloads.iter().any(|wanted| wanted.service() == live.service() && self.plan.changes(wanted))
        };
        let steps =
            self.survey.workloads.iter().filter(|live| live.is_step() && !live.is_finished() && !live.is_stopped());
        let names: Vec<_> = steps.filter(is_replaced).map(|live| live.service()).collect();

        containers.find_map(|found| names.iter().copied().find(|name| *name == found.pod.service()))
    }

    /// Records `content` as a release, applies the change, and records how that has ended. Returns a line for each
    /// site that has served a request.
    pub async fn roll_out(mut self, content: Vec<Value>, rollout: Rollout) -> anyhow::Result<Vec<String>> {
        if let Some(service) = self.service_that_moves_data().filter(|_| rollout == Rollout::Atomic) {
            bail!(
                "the data of {} must move from its container to a volume, which cannot be rolled back; run `skiff compose \
                 up` once without --atomic\nno service was changed",
                service.name
            );
        }
        if let Some(name) = self.interrupted_step() {
            bail!(
                "{name} is still running; wait for it, or end it with `skiff compose stop {name}`\nno service was changed"
            );
        }

        self.rehearse(rollout).await.context("no service was changed")?;

        let begun = self.releases.begin(self.objects, content, self.cause.clone(), &self.plan.pods).await;
        let attempt = begun.context("no service was changed")?;
        if let Some(attempt) = attempt.filter(|attempt| !attempt.is_repeated && !self.waiting.progress.quiet) {
            eprintln!("deploying release {}", attempt.number);
        }

        let result = self.apply_and_wait(rollout).await;
        if let Err(error) = self.record_folders().await {
            eprintln!("warning: {error:#}");
        }

        if let Some(attempt) = attempt {
            let outcome = self.outcome(rollout, &result);
            let names: Vec<_> = self.conversion.services.iter().map(|service| service.name.as_str()).collect();
            let selected = (!self.scope.is_whole_project).then_some(&names[..]);

            // Another command may have taken over, and then this one has not succeeded.
            let recorded = self.releases.finish(self.objects, attempt, outcome, selected).await;
            match recorded.with_context(|| format!("recording the result of release {}", attempt.number)) {
                Err(error) if result.is_ok() => return Err(error),
                Err(error) => eprintln!("warning: {error:#}"),
                Ok(()) => {}
            }
        }

        let sites = result.map_err(|error| self.releases.add_advice(error.into()))?;
        self.delete_old_copies().await?;
        Ok(sites)
    }

    async fn apply_and_wait(&self, rollout: Rollout) -> Result<Vec<String>, DeployError> {
        if rollout == Rollout::Atomic {
            return self.apply_atomically().await;
        }

        let applied = self.apply(rollout).await?;
        let sites = match rollout {
            Rollout::NoWait => Ok(Vec::new()),
            Rollout::UntilStarted => self.wait_for_all(Condition::Started, Duration::ZERO).await.map(|()| Vec::new()),
            Rollout::UntilReady => self.wait_until_served(&applied, BRIEF_SETTLE_TIME).await,
            Rollout::Atomic | Rollout::Restore => self.wait_until_served(&applied, SETTLE_TIME).await,
        };
        Ok(sites?)
    }

    /// Waits until the services are ready, and then for their sites.
    async fn wait_until_served(&self, applied: &[Workload], settle_time: Duration) -> anyhow::Result<Vec<String>> {
        // Until the nodes have a changed route, its previous version would serve the request.
        let is_changed = |route: &Value| self.plan.changes(route) && self.survey.find(route).is_some();
        let settle_time = if sites::routes(&self.conversion).any(is_changed) { SETTLE_TIME } else { settle_time };

        self.wait_for_all(Condition::Healthy, settle_time).await?;
        if self.changes.no_start {
            return Ok(Vec::new());
        }

        interference::ensure_none(self.objects, applied).await?;
        let is_unchanged = |site: &Value| !self.plan.changes(site) && self.survey.find(site).is_some();
        sites::until_served(self.objects, &self.conversion, self.waiting, is_unchanged).await
    }

    fn outcome(&self, rollout: Rollout, result: &Result<Vec<String>, DeployError>) -> Outcome {
        match result {
            Err(DeployError::RolledBack(_)) => Outcome::RolledBack,
            Err(DeployError::Failed(_)) => Outcome::Failed,
            Ok(_) if self.changes.no_start || matches!(rollout, Rollout::NoWait | Rollout::UntilStarted) => {
                Outcome::Applied
            }
            Ok(_) => Outcome::Ready,
        }
    }

    /// A rollback may have returned to earlier folders of code, which the record must name even after `down`.
    async fn record_folders(&self) -> anyhow::Result<()> {
        if self.survey.stored.record.code_folders.is_empty() {
            return Ok(());
        }

        let workloads = self.objects.workloads().await?;
        StoredRecord::load(self.objects, &workloads).await?.save(self.objects).await
    }

    async fn delete_old_copies(&self) -> anyhow::Result<()> {
        if self.plan.old_copies.is_empty() {
            return Ok(());
        }

        let pods = self.objects.select("Pod", &self.objects.selector()).await?;
        let candidates = Vec::from_iter(&self.plan.old_copies);
        let obsolete = copies::obsolete(&candidates, &Vec::from_iter(self.conversion.objects()), &pods);
        self.waiting.remove(self.objects, &Vec::from_iter(obsolete.into_iter().cloned())).await
    }
}
