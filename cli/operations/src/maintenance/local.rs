//! Runs the steps of a drain or a rebalance in the client, for a cluster with a server of an earlier release.

use crate::reporter::Reporter;
use crate::whatif::WhatIf;
use anyhow::bail;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use jiff::{SignedDuration, Timestamp};
use skiff_client::{Api, Error, Eviction, Patch, kinds};
use skiff_console::print::print_text;
use skiff_console::progress::ProgressArgs;
use skiff_failover::pod_moves::Stage;
use skiff_json::json;
use skiff_procedures::{Effect, Failure, Proposal, Results, Round};
use skiff_routes::operations::{Request, State};
use skiff_routes::volumes::{MOVE, MoveRequest};
use skiff_view::{Pod, View};
use std::collections::BTreeSet;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const EFFECTS_AT_ONCE: usize = 16;
/// A leader from before replacements started first never responds to a request to move.
const RESPONSE_MAX: SignedDuration = SignedDuration::from_secs(5);

pub(super) async fn move_pods(
    api: &Api,
    request: &Request,
    dry_run: bool,
    preface: &str,
    progress: ProgressArgs,
) -> anyhow::Result<()> {
    let mut reporter = Reporter::new(progress);
    let Proposal { procedure, lines } = Proposal::new(request, dry_run, &load(api, request).await?, Timestamp::now())?;
    print_text(preface)?;
    reporter.print(&lines)?;
    let (Some(mut procedure), false) = (procedure, dry_run) else { return Ok(()) };

    let mut results = Results::default();
    let mut asked = BTreeSet::new();
    loop {
        let view = load(api, request).await?;
        let mut round = Round::new(&view, &results, Timestamp::now());
        let state = procedure.step(&mut round);

        reporter.print(&round.lines)?;
        match state {
            State::Done => return Ok(()),
            State::Failed(reason) => bail!(reason),
            State::Waiting(waiting) => reporter.wait(&waiting),
        }

        let Round { mut effects, now, .. } = round;
        for effect in &effects {
            if let Effect::AskToMove(pod, _) = effect {
                asked.insert(pod.identity.uid.clone());
            }
        }
        let ignored = view.pods.values().filter(|pod| asked.contains(&pod.identity.uid) && is_ignored(pod, now));
        effects.extend(ignored.cloned().map(Effect::Evict));

        let actions = stream::iter(effects).map(|effect| act(api, effect)).buffered(EFFECTS_AT_ONCE);
        results.failures = match actions.try_collect::<Vec<_>>().await {
            Ok(holds) => holds.into_iter().flatten().map(Failure::Transient).collect(),
            Err(error) if matches!(request, Request::Removal { .. }) => vec![Failure::Final(format!("{error:#}"))],
            Err(error) => return Err(error),
        };
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn load(api: &Api, request: &Request) -> anyhow::Result<View> {
    let mut cluster = WhatIf::load_with_workloads(api).await?;
    let may_move = |pod: &Pod| match request {
        Request::Drain(drain) | Request::Removal { drain, .. } => pod.node.as_deref() == Some(&drain.node),
        _ => true,
    };

    cluster.load_needs(api, may_move).await?;
    Ok(cluster.view)
}

fn is_ignored(pod: &Pod, now: Timestamp) -> bool {
    !pod.is_deleting()
        && pod.moving.as_ref().is_some_and(|moving| moving.stage == Stage::Requested && moving.age(now) >= RESPONSE_MAX)
}

/// Returns what holds up an eviction.
async fn act(api: &Api, effect: Effect) -> anyhow::Result<Option<String>> {
    match effect {
        Effect::Cordon(node) => {
            api.all::<kinds::Node>().patch(&node, Patch::Merge(&json!({"spec": {"unschedulable": true}}))).await?;
        }
        Effect::Evict(pod) => return evict(api, &pod, false).await,
        Effect::AskToMove(pod, patch) => {
            if let Some(hold) = evict(api, &pod, true).await? {
                return Ok(Some(hold));
            }

            let key = &pod.identity.key;
            match api.namespaced::<kinds::Pod>(&key.namespace).patch(&key.name, Patch::Merge(&patch)).await {
                Ok(_) | Err(Error::NotFound(_) | Error::Conflict(_)) => {}
                Err(Error::Forbidden(_)) => {
                    eprintln!("warning: {key} may stop before its replacement starts, because you may not patch it");
                    return evict(api, &pod, false).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
        Effect::MoveVolumes(planned) => {
            let request = MoveRequest { volumes: planned.volumes, to: planned.to, class: None, dry_run: false };
            crate::admin::request(api, &MOVE, &request).await?;
        }
        _ => bail!("only the leader can carry out this step; run `skiff upgrade`"),
    }
    Ok(None)
}

async fn evict(api: &Api, pod: &Pod, dry_run: bool) -> anyhow::Result<Option<String>> {
    let key = &pod.identity.key;

    match api.evict(&key.namespace, &key.name, &pod.identity.uid, dry_run).await {
        Ok(Eviction::Accepted | Eviction::Gone | Eviction::AwaitsReplacement { .. }) => Ok(None),
        Ok(Eviction::Blocked(status)) => Ok(Some(format!("evicting the pod {key}: {}", status.message))),
        Err(error) => Err(anyhow::Error::new(error).context(format!("evicting the pod {key}"))),
    }
}
