//! Runs the commands that a pod names for before and after the moment at which its volume is backed up.
//!
//! Source of the annotations and their defaults: Velero's documentation, "Backup Hooks".

use anyhow::{Context as _, bail, ensure};
use k8s_openapi::api::core::v1::Pod;
use skiff_pods::{ExecRequest, PodDirectory};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The volumes of other tenants wait for their turn meanwhile.
pub const DURATION_MAX: Duration = Duration::from_secs(300);

#[derive(Debug, PartialEq)]
struct Hook {
    container: String,
    command: Vec<String>,
    timeout: Duration,
    may_fail: bool,
}

pub fn annotation<'p>(pod: &'p Pod, name: &str) -> Option<&'p str> {
    pod.metadata.annotations.as_ref()?.get(name).map(|value| value.trim()).filter(|value| !value.is_empty())
}

/// Reads an annotation that holds a duration of up to [`DURATION_MAX`].
pub fn duration(pod: &Pod, name: &str) -> anyhow::Result<Option<Duration>> {
    let parse = |text| {
        skiff_types::duration::parse_or_seconds(text).ok().context(format!("{name} is not a duration such as 30s"))
    };
    Ok(annotation(pod, name).map(parse).transpose()?.map(|duration| duration.min(DURATION_MAX)))
}

/// `stage` is `pre` or `post`.
fn read(pod: &Pod, stage: &str) -> anyhow::Result<Option<Hook>> {
    let name = |field| format!("{stage}.hook.backup.velero.io/{field}");
    let Some(command) = annotation(pod, &name("command")) else { return Ok(None) };
    let command = if command.starts_with('[') {
        skiff_json::from_str(command).ok().context("its command is not a JSON list of strings")?
    } else {
        vec![command.to_owned()]
    };

    let first = pod.spec.as_ref().and_then(|spec| spec.containers.first()).map(|container| container.name.as_str());
    Ok(Some(Hook {
        container: annotation(pod, &name("container")).or(first).unwrap_or_default().into(),
        command,
        timeout: duration(pod, &name("timeout"))?.filter(|timeout| !timeout.is_zero()).unwrap_or(TIMEOUT),
        may_fail: annotation(pod, &name("on-error")) == Some("Continue"),
    }))
}

/// Runs the pod's hook of a stage, if it has one. Neither the command nor its output is logged.
pub async fn run(pods: &PodDirectory, pod: &Pod, stage: &str) -> anyhow::Result<()> {
    let Some(hook) = read(pod, stage)? else { return Ok(()) };
    let namespace = pod.metadata.namespace.clone().unwrap_or_default();
    let name = pod.metadata.name.clone().unwrap_or_default();
    let key = format!("{namespace}/{name}");

    if hook.command.iter().any(|word| word.contains("fsfreeze")) {
        tracing::info!(pod = %key, "skipping a backup hook with fsfreeze, which would freeze the node's whole disk");
        return Ok(());
    }

    let request = ExecRequest {
        namespace,
        name,
        container: hook.container,
        command: hook.command,
        stdin: false,
        tty: false,
        window: None,
    };
    let result = tokio::time::timeout(hook.timeout, execute(pods, &request)).await;
    match result.with_context(|| format!("it did not finish within {:?}", hook.timeout)).flatten() {
        Err(error) if hook.may_fail => tracing::info!(pod = %key, "continuing after a failed {stage} hook: {error:#}"),
        result => result?,
    }
    Ok(())
}

async fn execute(pods: &PodDirectory, request: &ExecRequest) -> anyhow::Result<()> {
    let mut stream = pods.exec(request).await?;

    // A process in the background, such as one that holds a lock until the post hook, keeps the output open.
    let exit = loop {
        tokio::select! {
            exit = &mut stream.exit => break exit?,
            Some(_) = stream.output.recv() => {}
        }
    };

    match exit {
        Ok(code) => ensure!(code == 0, "it exited with {code}"),
        Err(error) => bail!("{error}"),
    }
    Ok(())
}
