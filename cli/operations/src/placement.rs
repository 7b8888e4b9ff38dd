//! Evaluates each node for a pod with the real scheduler.

use crate::whatif::WhatIf;
use anyhow::Context as _;
use skiff_client::Api;
use skiff_client::kinds::Pod;
use skiff_scheduler::NodeEvaluation;
use skiff_view::Key;

/// Evaluates each node for `pod` as if it were pending, best node first.
pub async fn evaluate(api: &Api, key: &Key, pod: &Pod) -> anyhow::Result<Vec<NodeEvaluation>> {
    let mut cluster = WhatIf::load(api).await?;
    cluster.unplace(key)?;
    let scheduler = pod.spec.as_ref().and_then(|spec| spec.scheduler_name.as_deref()).unwrap_or_default();
    cluster.outlooks(key).with_context(|| {
        format!("pod {key} is not placed by Skiff's scheduler: it has finished, or another one ({scheduler}) places it")
    })
}
