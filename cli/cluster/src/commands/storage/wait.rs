//! Follows a change of replicated storage until it is complete.

use anyhow::ensure;
use skiff_base::escape::Escape as _;
use skiff_client::Api;
use skiff_console::progress::ProgressArgs;
use skiff_json::Value;
use skiff_operations::connection::{KubeconfigArgs, encode};
use skiff_operations::polling::Poller;
use skiff_operations::storage;
use skiff_storage::status::{Health, Status};
use skiff_types::meta;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A change that has a problem and makes no progress for this long needs the operator.
const STUCK_AFTER: Duration = Duration::from_secs(90);

#[derive(clap::Args, Debug)]
pub struct WaitArgs {
    /// How long to wait; the cluster continues afterwards [default: as long as it makes progress]
    #[arg(long, value_name = "DURATION", value_parser = skiff_types::duration::parse_or_seconds)]
    timeout: Option<Duration>,
    #[command(flatten)]
    pub progress: ProgressArgs,
    #[command(flatten)]
    pub cluster: KubeconfigArgs,
}

impl WaitArgs {
    pub fn api(&self) -> anyhow::Result<Api> {
        Api::load(&self.cluster.source())
    }

    pub async fn until_settled(&self, api: &Api) -> anyhow::Result<Status> {
        let step = self.progress.step("waiting for Ceph");
        let poller = Poller::new(POLL_INTERVAL, self.timeout.unwrap_or(Duration::MAX));
        let mut progressed = Instant::now();
        let mut last = String::new();

        loop {
            let (message, problems) = match poll(api).await {
                Ok(status) if is_settled(&status) => return Ok(status),
                Ok(status) => (progress_line(&status), status.problems),
                Err(error) => ("waiting for a server".into(), vec![format!("{error:#}")]),
            };
            if message != last || problems.is_empty() {
                progressed = Instant::now();
            }

            ensure!(
                progressed.elapsed() < STUCK_AFTER && !poller.has_expired(),
                "{}\nThe cluster keeps trying; repeat the command to go on waiting.",
                [vec![format!("not finished: {message}")], problems].concat().join("\n  ")
            );
            step.set_message(&message);
            last = message;
            poller.pause().await;
        }
    }
}

fn is_settled(status: &Status) -> bool {
    status.activity.is_none() && matches!(status.health, Health::Healthy | Health::Degraded | Health::Disabled)
}

fn progress_line(status: &Status) -> String {
    match (&status.activity, status.rebuilt_percent.filter(|_| status.health == Health::Rebuilding)) {
        (Some(activity), Some(percent)) => format!("{activity}: {percent} %"),
        (Some(activity), None) => activity.clone(),
        (None, _) => status.summary.clone(),
    }
}

/// The status. While a change is under way, its problems include those of Ceph's pods.
async fn poll(api: &Api) -> anyhow::Result<Status> {
    let mut status = storage::status(api).await?;

    if !is_settled(&status) {
        let selector = encode("app in (ceph-mon,ceph-mgr,ceph-osd,ceph-client,ceph-image-check)");
        let pods = api.get(&format!("/api/v1/namespaces/kube-system/pods?labelSelector={selector}")).await?;
        status.problems.extend(meta::list_at(&pods, &["items"]).iter().filter_map(pod_problem));
    }
    Ok(status)
}

fn pod_problem(pod: &Value) -> Option<String> {
    let container = meta::list_at(pod, &["status", "containerStatuses"]).first()?;
    let exited = [&container["state"], &container["lastState"]].map(|state| state["terminated"]["message"].as_str());
    let cause = exited.into_iter().flatten().next().or(container["state"]["waiting"]["message"].as_str())?;

    let line = cause.trim_end().lines().last().filter(|_| container["ready"] != true)?;
    Some(format!("pod kube-system/{}: {}", meta::name(pod), line.one_line()))
}
