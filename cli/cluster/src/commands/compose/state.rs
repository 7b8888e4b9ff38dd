//! Waits until services have reached a state, or objects are gone.

use super::author;
use super::objects::{Objects, describe, kind, service};
use anyhow::ensure;
use skiff_compose::{Condition, PROJECT_LABEL, SERVICE_LABEL};
use skiff_console::progress::ProgressArgs;
use skiff_json::Value;
use skiff_operations::deploy::{Target, TargetKind, Waiter};
use skiff_operations::polling::Poller;
use skiff_reconcile::deploy::Goal;
use skiff_types::meta;
use std::time::Duration;

pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(clap::Args, Clone, Copy, Debug)]
pub struct WaitArgs {
    /// How long to wait for each service, and for another command that is changing the project
    #[arg(long, default_value_t = 600, value_name = "SECONDS", value_parser = skiff_types::duration::parse_whole_seconds::<u64>)]
    wait_timeout: u64,
    #[command(flatten)]
    pub progress: ProgressArgs,
}

fn condition<'o>(object: &'o Value, name: &str) -> Option<&'o Value> {
    object["status"]["conditions"].as_array()?.iter().find(|condition| condition["type"] == name)
}

fn is_true(object: &Value, name: &str) -> bool {
    condition(object, name).is_some_and(|condition| condition["status"] == "True")
}

pub fn has_completed(job: &Value) -> bool {
    is_true(job, "Complete")
}

pub fn is_finished(job: &Value) -> bool {
    has_completed(job) || is_true(job, "Failed")
}

pub fn target(objects: &Objects, object: &Value) -> Target {
    Target {
        label: describe(object),
        path: objects.path(object),
        kind: TargetKind::BuiltIn(kind(object).into()),
        namespace: objects.api.namespace.clone(),
        name: meta::name(object).into(),
    }
}

pub fn goal(objects: &Objects, workload: &Value, wanted: Condition) -> (Target, Goal) {
    let goal = match wanted {
        Condition::Started => Goal::Started,
        Condition::Healthy => Goal::Ready,
        Condition::Completed => Goal::Complete,
    };
    (Target { label: service(workload).into(), ..target(objects, workload) }, goal)
}

impl WaitArgs {
    pub fn poller(self) -> Poller {
        Poller::new(POLL_INTERVAL, self.timeout())
    }

    pub fn timeout(self) -> Duration {
        Duration::from_secs(self.wait_timeout)
    }

    /// Takes the project's lock for a command. Returns false if its namespace does not exist.
    pub async fn lock(self, objects: &Objects, command: &str) -> anyhow::Result<bool> {
        let holder = format!("`skiff compose {command}` of {} (process {})", author::login(), std::process::id());
        objects.lock(holder, self.timeout()).await
    }

    pub fn waiter(self, objects: &Objects, settle_time: Duration) -> Waiter<'_> {
        Waiter {
            api: &objects.api,
            selector: format!("{PROJECT_LABEL}={}", objects.project),
            name_label: Some(SERVICE_LABEL),
            timeout: self.timeout(),
            settle_time,
            is_quiet: self.progress.quiet,
        }
    }

    pub async fn until(self, objects: &Objects, workload: &Value, wanted: Condition) -> anyhow::Result<()> {
        self.waiter(objects, Duration::ZERO).until(&[goal(objects, workload, wanted)]).await
    }

    /// Deletes objects, and waits until they are gone.
    pub async fn remove(self, objects: &Objects, old: &[Value]) -> anyhow::Result<()> {
        self.delete_all(objects, old).await?;
        for object in old {
            outln!("{} deleted", describe(object));
        }
        Ok(())
    }

    pub async fn remove_quietly(mut self, objects: &Objects, old: &[Value]) -> anyhow::Result<()> {
        self.progress.quiet = true;
        self.delete_all(objects, old).await
    }

    async fn delete_all(self, objects: &Objects, old: &[Value]) -> anyhow::Result<()> {
        for object in old {
            objects.delete(object).await?;
        }

        for object in old {
            let poller = self.poller();
            let name = describe(object);
            let mut step = None;
            while objects.get(object).await?.is_some() {
                ensure!(
                    !poller.has_expired(),
                    "{name} is still terminating, perhaps on an unreachable node; run the command again later"
                );
                step.get_or_insert_with(|| self.progress.step(format!("waiting until {name} is deleted")));
                poller.pause().await;
            }
        }
        Ok(())
    }
}
