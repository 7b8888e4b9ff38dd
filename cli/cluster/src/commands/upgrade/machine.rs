//! The client side of one server or node during an upgrade: status, transfer, and a restart with another binary.

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use http_body_util::StreamBody;
use skiff_client::{Api, ApiError, response_value};
use skiff_console::progress::Step;
use skiff_daemon::upgrade::MachineStatus;
use skiff_operations::binary::Binary;
use skiff_operations::polling::Poller;
use skiff_server::upgrade::PATH;
use std::time::{Duration, Instant};
use tokio::time::timeout;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Time beyond a trial's timeout for the machine to start its old binary again.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(45);
const CHUNK_BYTES: usize = 256 << 10;

#[derive(Clone)]
pub struct Machine {
    pub api: Api,
    pub name: String,
    pub is_server: bool,
}

impl std::fmt::Display for Machine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", if self.is_server { "server" } else { "node" }, self.name)
    }
}

/// The limits of a trial.
#[derive(Clone, Copy)]
pub struct Trial {
    pub timeout: Duration,
    pub min_ready: Duration,
}

/// An error response of the machine itself, which a retry does not change.
#[derive(Debug)]
pub struct Rejected(String);

impl std::fmt::Display for Rejected {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Rejected {}

pub const UNSUPPORTED: &str = "it runs a release without `skiff upgrade`; upgrade it by hand this once";

fn parse(response: anyhow::Result<skiff_json::Value>) -> anyhow::Result<MachineStatus> {
    let response = response.map_err(|error| match error.downcast_ref::<ApiError>() {
        Some(ApiError { code: 404 | 405, .. }) => Rejected(UNSUPPORTED.into()).into(),
        Some(ApiError { code: 409, status }) => Rejected(status["message"].as_str().unwrap_or_default().into()).into(),
        Some(ApiError { code: 502 | 503, status }) => {
            anyhow!("{}", status["message"].as_str().unwrap_or("unavailable"))
        }
        _ => error,
    });
    Ok(skiff_json::from_value(response?)?)
}

impl Machine {
    fn path(&self, action: &str) -> String {
        format!("{PATH}/{}/{}/{action}", if self.is_server { "servers" } else { "nodes" }, self.name)
    }

    pub async fn call(&self, action: &str) -> anyhow::Result<MachineStatus> {
        let response = timeout(REQUEST_TIMEOUT, self.api.call("POST", &self.path(action), "", Bytes::new())).await;
        parse(response.context("it does not respond")?)
    }

    /// Returns the status once the machine is healthy and no rollback is in progress.
    pub async fn wait_healthy(&self, max_wait: Duration) -> anyhow::Result<MachineStatus> {
        let poller = Poller::new(POLL_INTERVAL, max_wait);
        loop {
            let problem = match self.call("status").await {
                Ok(MachineStatus { problem: Some(problem), .. }) => anyhow!(problem),
                Ok(status) if status.is_watched && !status.is_on_trial => anyhow!("an earlier upgrade is still active"),
                Ok(status) => return Ok(status),
                Err(error) => error,
            };
            if poller.has_expired() || problem.is::<Rejected>() {
                return Err(problem.context(format!("{self} is not ready for an upgrade")));
            }
            poller.pause().await;
        }
    }

    /// Transfers a binary, from the API server if that has it. The machine verifies and runs it.
    pub async fn stage(&self, binary: &Binary, step: &Step) -> anyhow::Result<()> {
        let copy_response =
            self.api.call("POST", &self.path(&format!("copy/{}", binary.sha256)), "", Bytes::new()).await;
        if !matches!(
            copy_response.as_ref().map_err(|error| error.downcast_ref()),
            Err(Some(ApiError { code: 410, .. }))
        ) {
            return parse(copy_response).map(drop);
        }

        let content = binary.content.clone();
        let bytes = step.bytes().clone();
        bytes.set_length(content.len() as u64);
        let frames = (0..content.len()).step_by(CHUNK_BYTES).map(move |offset| {
            let chunk = content.slice(offset..content.len().min(offset + CHUNK_BYTES));
            bytes.inc(chunk.len() as u64);
            Ok::<_, std::io::Error>(hyper::body::Frame::data(chunk))
        });

        let body = StreamBody::new(futures_util::stream::iter(frames));
        let response = self.api.upload(&self.path(&format!("stage/{}", binary.sha256)), body).await?;
        parse(response_value(response).await).map(drop)
    }

    /// Restarts the machine with a staged binary, or continues that trial, and confirms it once it has stayed healthy.
    /// After a failure, this waits for the machine to roll itself back.
    pub async fn switch(&self, sha256: &str, trial: Trial, step: &Step) -> anyhow::Result<()> {
        if self.call("status").await?.sha256 != sha256 {
            // The restart can cut off the response, so the status decides.
            let response = self.call(&format!("try/{sha256}/{}", trial.timeout.as_secs())).await;
            if let Err(error) = response
                && error.is::<Rejected>()
            {
                return Err(error);
            }
        }

        let poller = Poller::new(POLL_INTERVAL, trial.timeout + ROLLBACK_TIMEOUT);
        let mut healthy_since = None;
        let mut problem = "it is restarting".to_owned();
        while !poller.has_expired() {
            poller.pause().await;
            let since = healthy_since.take();
            match self.call("status").await {
                Ok(status) if status.sha256 != sha256 && !status.is_watched => {
                    let reason = status.trial_failure.unwrap_or("it restarted before the confirmation".into());
                    bail!("{reason} (last state: {problem}); the machine has returned to its installed binary");
                }
                Ok(status) if status.sha256 != sha256 => {}
                Ok(MachineStatus { problem: Some(current), .. }) => problem = current,
                Ok(_) => {
                    let since = since.unwrap_or_else(Instant::now);
                    healthy_since = Some(since);
                    if since.elapsed() >= trial.min_ready {
                        match self.call(&format!("confirm/{sha256}")).await {
                            Ok(_) => return Ok(()),
                            Err(error) => {
                                problem = format!("{error:#}");
                                healthy_since = None;
                            }
                        }
                    }
                }
                Err(_) => problem = "it does not respond".into(),
            }

            step.set_message(match healthy_since {
                Some(_) => format!("{self}: checking that it stays healthy for {} s", trial.min_ready.as_secs()),
                None => format!("{self}: waiting, because {problem}"),
            });
        }
        bail!("it has not returned (last state: {problem}); a restart of its service starts its installed binary")
    }
}
