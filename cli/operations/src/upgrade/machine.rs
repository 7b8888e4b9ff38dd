//! The client side of one server or node during an upgrade: status, transfer, and a restart with another binary.

use crate::binary::Binary;
use crate::polling::Poller;
use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use http_body_util::{Empty, StreamBody};
use skiff_client::{Api, Error};
use skiff_console::progress::Step;
use skiff_routes::upgrade::{ACT, Action, MachineAction, MachineStatus};
use skiff_routes::{MachineKind, Route, Stream};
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
    pub kind: MachineKind,
}

impl std::fmt::Display for Machine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.kind.noun(), self.name)
    }
}

/// The limits of a trial.
#[derive(Clone, Copy)]
pub struct Trial {
    pub timeout: Duration,
    pub min_ready: Duration,
}

#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// An error response of the machine itself, which a retry does not change.
    #[error("{0}")]
    Rejected(String),
    #[error(transparent)]
    Failed(anyhow::Error),
}

pub const UNSUPPORTED: &str = "it runs a release without `skiff upgrade`; upgrade it by hand this once";

impl From<Error> for CallError {
    fn from(error: Error) -> CallError {
        match error {
            Error::NotFound(_) | Error::MethodNotAllowed(_) => CallError::Rejected(UNSUPPORTED.into()),
            Error::Conflict(status) => CallError::Rejected(status.message),
            Error::Server(status) if matches!(status.code, 502 | 503) => CallError::Failed(anyhow!(status.message)),
            error => CallError::Failed(error.into()),
        }
    }
}

impl Machine {
    pub fn is_server(&self) -> bool {
        self.kind == MachineKind::Server
    }

    fn route(&self, action: Action) -> Route<Stream, MachineStatus> {
        ACT.at(MachineAction { kind: self.kind, name: self.name.clone(), action })
    }

    async fn send(&self, action: Action) -> Result<MachineStatus, Error> {
        self.api.request_upload(&self.route(action), Empty::<Bytes>::new()).await
    }

    pub async fn call(&self, action: Action) -> Result<MachineStatus, CallError> {
        let response = timeout(REQUEST_TIMEOUT, self.send(action)).await;
        Ok(response.context("it does not respond").map_err(CallError::Failed)??)
    }

    /// Returns the status once the machine is healthy and no rollback is in progress.
    pub async fn wait_healthy(&self, max_wait: Duration) -> anyhow::Result<MachineStatus> {
        let poller = Poller::new(POLL_INTERVAL, max_wait);
        loop {
            let problem = match self.call(Action::Status).await {
                Ok(MachineStatus { problem: Some(problem), .. }) => anyhow!(problem),
                Ok(status) if status.is_watched && !status.is_on_trial => anyhow!("an earlier upgrade is still active"),
                Ok(status) => return Ok(status),
                Err(CallError::Rejected(reason)) => bail!("{self} is not ready for an upgrade: {reason}"),
                Err(CallError::Failed(error)) => error,
            };
            if poller.has_expired() {
                return Err(problem.context(format!("{self} is not ready for an upgrade")));
            }
            poller.pause().await;
        }
    }

    /// Transfers a binary, from the API server if that has it. The machine verifies and runs it.
    pub async fn stage(&self, binary: &Binary, step: &Step) -> Result<(), CallError> {
        match self.send(Action::Copy { sha256: binary.sha256.clone() }).await {
            Err(Error::Gone(_)) => {}
            copied => return Ok(copied.map(drop)?),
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
        self.api.request_upload(&self.route(Action::Stage { sha256: binary.sha256.clone() }), body).await?;
        Ok(())
    }

    /// Restarts the machine with a staged binary, or continues that trial, and confirms it once it has stayed healthy.
    /// After a failure, this waits for the machine to roll itself back.
    pub async fn switch(&self, sha256: &str, trial: Trial, step: &Step) -> anyhow::Result<()> {
        if self.call(Action::Status).await?.sha256 != sha256 {
            // The restart can cut off the response, so the status decides.
            let action = Action::Try { sha256: sha256.into(), timeout_seconds: trial.timeout.as_secs() };
            if let Err(CallError::Rejected(reason)) = self.call(action).await {
                bail!(reason);
            }
        }

        let poller = Poller::new(POLL_INTERVAL, trial.timeout + ROLLBACK_TIMEOUT);
        let mut healthy_since = None;
        let mut problem = "it is restarting".to_owned();
        while !poller.has_expired() {
            poller.pause().await;
            let since = healthy_since.take();
            match self.call(Action::Status).await {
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
                        match self.call(Action::Confirm { sha256: sha256.into() }).await {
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
