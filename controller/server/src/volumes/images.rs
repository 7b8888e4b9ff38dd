//! Pulls the images of a volume's pods on its next node, while those pods still run.

use anyhow::{Context as _, Result, bail, ensure};
use jiff::Timestamp;
use skiff_apiserver::{Client, DeleteOptions};
use skiff_failover::pod_moves::Stage;
use skiff_reconcile::moves::pull;
use skiff_view::{Key, Pod, SharedView};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PULL_TIMEOUT: Duration = Duration::from_secs(600);

/// Fails if the node cannot get an image, because the pod would then stay down there.
pub async fn pull_for(client: &Client, shared: &SharedView, pod: &Pod, node: &str) -> Result<()> {
    let key = &pod.identity.key;
    let view = shared.read();
    let node = view.nodes.get(&Key::new("", node));
    let Some(manifest) = node.and_then(|node| pull::pod_on(&view, pod, node)) else { return Ok(()) };

    // An interrupted move may have left one.
    delete_pullers(client, shared, pod).await?;

    let pods = skiff_api::kinds::by_resource("", "v1", "pods").context("pods are not served")?;
    if let Err(status) = client.create(&pods, &key.namespace, manifest).await {
        tracing::warn!(pod = %key, "the pod's images are not pulled before its volume moves: {}", status.message);
        return Ok(());
    }

    let outcome = wait(shared, pod, client.revision()).await;
    delete_pullers(client, shared, pod).await?;
    outcome.with_context(|| format!("the pod {key} keeps running"))
}

/// A view from `revision` on shows the pod that pulls.
async fn wait(shared: &SharedView, pod: &Pod, revision: u64) -> Result<()> {
    let begun = Instant::now();

    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        ensure!(begun.elapsed() < PULL_TIMEOUT, "its images were not pulled within {} s", PULL_TIMEOUT.as_secs());

        let view = shared.read();
        match pull::hold(&view, pod, Timestamp::now()) {
            _ if view.revision < revision => {}
            None => return Ok(()),
            Some((Stage::Failing, message)) => bail!("{message}"),
            Some(_) => {}
        }
    }
}

async fn delete_pullers(client: &Client, shared: &SharedView, pod: &Pod) -> Result<()> {
    let pods = skiff_api::kinds::by_resource("", "v1", "pods").context("pods are not served")?;
    let keys: Vec<_> = pull::pods_for(&shared.read(), pod).map(|puller| puller.identity.key.clone()).collect();

    for key in keys {
        match client.delete(&pods, &key.namespace, &key.name, &DeleteOptions::default()).await {
            Err(status) if status.code != 404 => bail!("deleting the pod {key}: {}", status.message),
            _ => {}
        }
    }
    Ok(())
}
