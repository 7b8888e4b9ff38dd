//! Remembers the objects that a deploy changes, and restores them if it fails or is interrupted.

use super::restore::{self, Outcome};
use super::target::Target;
use super::undo::Entry;
use super::wait::Waiter;
use crate::failure::{self, Failure};
use crate::polling::Poller;
use anyhow::{anyhow, ensure};
use skiff_client::Error;
use skiff_console::signals::{hung_up, interrupted};
use skiff_json::Value;
use skiff_reconcile::deploy::{Goal, revision_resource};
use std::time::Duration;

/// How long one object is retried, which covers a leader change.
const RETRY_TIME: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub enum DeployError {
    /// All objects are restored.
    RolledBack(anyhow::Error),
    Failed(anyhow::Error),
}

impl From<DeployError> for anyhow::Error {
    fn from((DeployError::RolledBack(error) | DeployError::Failed(error)): DeployError) -> anyhow::Error {
        error
    }
}

impl From<anyhow::Error> for DeployError {
    fn from(error: anyhow::Error) -> DeployError {
        DeployError::Failed(error)
    }
}

#[derive(Default)]
pub struct Journal {
    entries: Vec<Entry>,
}

impl Journal {
    /// Records an object before the first write. Unless the deploy `sets_replicas`, an HPA's changes to them stay.
    pub fn record(&mut self, target: Target, before: Option<Value>, sets_replicas: bool) {
        if !self.entries.iter().any(|entry| entry.target.path == target.path) {
            self.entries.push(Entry { target, before, sets_replicas });
        }
    }

    /// Runs `deploy`. After an error or a signal to end, it runs `before_rollback`, restores the objects and fails.
    pub async fn guard(
        &self,
        waiter: &Waiter<'_>,
        deploy: impl Future<Output = anyhow::Result<()>>,
        before_rollback: impl Future<Output = anyhow::Result<()>>,
    ) -> Result<(), DeployError> {
        let interrupt = interrupted()?;
        let hangup = hung_up()?;
        let result = tokio::select! {
            result = deploy => result,
            () = hangup => Err(anyhow!("interrupted")),
            () = interrupt => Err(anyhow!("interrupted")),
        };
        let Err(failure) = result else { return Ok(()) };

        let interrupt = interrupted()?;
        waiter.show(&format!("rolling back: {}", failure.to_string().lines().next().unwrap_or_default()));
        let rollback = async {
            before_rollback.await?;
            self.roll_back(waiter).await
        };
        let result = tokio::select! {
            result = rollback => result,
            () = interrupt => Err(anyhow!("interrupted")),
        };
        match result {
            Ok(report) => Err(DeployError::RolledBack(anyhow!("{failure:#}\n{report}"))),
            Err(error) => Err(DeployError::Failed(anyhow!(
                "{failure:#}\nthe rollback is incomplete: {error:#}\ndeploy the previous files to finish it"
            ))),
        }
    }

    async fn roll_back(&self, waiter: &Waiter<'_>) -> anyhow::Result<String> {
        let mut entries: Vec<_> = self.entries.iter().rev().collect();
        entries.sort_by_key(|entry| stage(entry));

        let mut errors = Vec::new();
        let mut goals = Vec::new();
        let mut keeps_data = false;
        let mut has_changes = false;
        for entry in entries {
            let target = &entry.target;
            let outcome = undo(waiter, entry, keeps_data).await;
            has_changes |= !matches!(outcome, Ok(Outcome::Unchanged));

            match outcome {
                Ok(Outcome::Unchanged) => {}
                Ok(Outcome::Deleted) => waiter.show(&format!("{} deleted", target.label)),
                Ok(Outcome::Kept) => {
                    keeps_data = true;
                    waiter.show(&format!("{} kept, so that no volume is lost", target.label));
                }
                Ok(Outcome::Restored) => {
                    waiter.show(&format!("{} restored", target.label));
                    let rolls_out = target.kind.built_in().and_then(revision_resource).is_some();
                    goals.extend(rolls_out.then(|| (target.clone(), Goal::Ready)));
                }
                Err(error) => errors.push(format!("{}: {error:#}", target.label)),
            }
        }
        ensure!(errors.is_empty(), "{}", errors.join("\n"));
        if !has_changes {
            return Ok("nothing was rolled back, because this command has changed no object".into());
        }

        Ok(match (Waiter { settle_time: Duration::ZERO, ..waiter.clone() }).until(&goals).await {
            Ok(()) => "rolled back: the previous objects are restored".into(),
            Err(error) => format!("rolled back, but the previous version is not ready either: {error:#}"),
        })
    }
}

/// The order of a rollback.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// They may hold a port or the quota that a previous object needs.
    NewObstacles,
    /// Configuration and routes return before the pods that need them.
    PreviousParts,
    /// They end before the previous ones return, because they may write to the same data.
    NewWorkloads,
    PreviousWorkloads,
    NewParts,
    NewNamespaces,
    NewDefinitions,
}

fn stage(entry: &Entry) -> Stage {
    let is_workload = entry.target.is_workload();
    if entry.before.is_some() {
        return if is_workload { Stage::PreviousWorkloads } else { Stage::PreviousParts };
    }

    match entry.target.kind.built_in() {
        Some("Service" | "Ingress" | "ResourceQuota" | "LimitRange" | "HorizontalPodAutoscaler") => Stage::NewObstacles,
        Some("Namespace") => Stage::NewNamespaces,
        Some("CustomResourceDefinition" | "StorageClass") => Stage::NewDefinitions,
        _ if is_workload => Stage::NewWorkloads,
        _ => Stage::NewParts,
    }
}

async fn undo(waiter: &Waiter<'_>, entry: &Entry, keeps_data: bool) -> failure::Result<Outcome> {
    let is_transient = |failure: &Failure| match failure.request() {
        None | Some(Error::AlreadyExists(_)) => true,
        Some(error) => error.is_transient(),
    };
    Poller::new(RETRY_INTERVAL, RETRY_TIME).retry(|| restore::undo(waiter, entry, keeps_data), is_transient).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deploy::target::TargetKind;

    #[test]
    fn new_workloads_end_before_the_previous_ones_return() {
        let in_order = [
            ("Service", "new"),
            ("Service", "changed"),
            ("Deployment", "new"),
            ("Deployment", "changed"),
            ("ConfigMap", "new"),
            ("Namespace", "new"),
            ("CustomResourceDefinition", "new"),
        ];

        let stages = in_order.map(|(kind, state)| {
            let target = Target {
                label: String::new(),
                path: String::new(),
                kind: TargetKind::BuiltIn(kind.into()),
                namespace: String::new(),
                name: String::new(),
            };
            stage(&Entry { target, before: (state == "changed").then_some(Value::Null), sets_replicas: false })
        });
        assert!(stages.is_sorted_by(|earlier, later| earlier < later), "{stages:?}");
    }
}
