//! Carries out one phase of a move, and stores the next. A phase can be repeated from its start at any time.

use super::node::{self, Side};
use super::{images, stored};
use crate::operations::rehearsal;
use crate::state::Leader;
use anyhow::{Context as _, anyhow, bail, ensure};
use k8s_openapi::api::core::v1::PersistentVolume;
use skiff_api::status::Status;
use skiff_apiserver::{Client, DeleteOptions, UserInfo};
use skiff_daemon::tasks::TaskResult;
use skiff_disruption::{Disruption, Fate, Obstacle, Question, cost};
use skiff_json::{Value, json};
use skiff_reconcile::EventNote;
use skiff_storage::local_volumes::{USED, hostname_of, location_spec};
use skiff_storage::volume_classes::{Class, image_spec};
use skiff_storage::volume_moves::{LAST_MOVE, Move, MovedVolume, Phase, Step, is_restoring};
use skiff_types::keys::REPLACEMENT_PENDING;
use skiff_view::{Key, Pod, Resource, View};
use std::time::{Duration, Instant};

const COPY_ATTEMPTS: u32 = 3;
const EVICTION_RETRY_DELAY: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Passes are repeated while the pods run, until one is this quick or no longer much quicker than the one before.
const QUICK_PASS: Duration = Duration::from_secs(1);
/// The time that pods have to exit, beyond their grace period.
const EXIT_MARGIN: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone)]
pub struct Mover {
    leader: Leader,
    client: Client,
    pub moving: Move,
}

impl Mover {
    pub fn new(leader: Leader, moving: Move) -> Mover {
        let client = leader.leading.api.client(UserInfo::apiserver()).with_manager("skiff-server");
        Mover { client: client.fenced(leader.leading.term), leader, moving }
    }

    /// Before the switch, an error rolls the move back. Afterwards, and during a rollback, the phase is retried.
    pub async fn run_phase(self) -> TaskResult {
        let Move { phase, error, .. } = &self.moving;

        let attempted = match phase {
            Phase::Copying => self.copy_while_running().await,
            Phase::Stopping => self.stop_and_switch().await,
            Phase::Switched => return self.finish().await,
            Phase::RollingBack => {
                self.end_on(Side::Source, Step::Abort).await?;
                let message = format!("The volume stays on {}: {error}", self.moving.origin());
                self.record_event(true, "VolumeMoveFailed", message).await;
                return self.enter(Phase::RolledBack).await;
            }
            Phase::RolledBack => {
                self.end_on(Side::Target, Step::Abort).await?;
                return self.enter(Phase::Failed).await;
            }
            Phase::Failed => return Ok(()),
        };

        // If the switch was written although it returned an error, this conditional write fails.
        let Err(error) = attempted else { return Ok(()) };
        let next = Move { phase: Phase::RollingBack, error: format!("{error:#}"), ..self.moving.clone() };
        self.store(Some(&next), |_| Ok(json!({}))).await
    }

    async fn copy_while_running(&self) -> TaskResult {
        self.check_volumes()?;
        self.record_event(false, "VolumeMoveStarted", format!("Copying the volume to {}", self.moving.destination()))
            .await;

        self.pull_images().await?;

        let mut attempt = 1;
        while let Err(error) = self.copy_from_start().await {
            if attempt == COPY_ATTEMPTS {
                return Err(error);
            }
            tracing::info!("starting the copy again: {error:#}");
            tokio::time::sleep(RETRY_DELAY).await;
            attempt += 1;
        }
        self.enter(Phase::Stopping).await
    }

    /// The pods of a replicated volume do not follow it to a particular node.
    async fn pull_images(&self) -> TaskResult {
        if Side::Target.is_replicated(&self.moving) {
            return Ok(());
        }

        let shared = &self.leader.leading.view;
        let pods = stored::pods(&shared.read(), &self.moving);
        for pod in pods.values() {
            if pod.is_ready() {
                images::pull_for(&self.client, shared, pod, &self.moving.to).await?;
            }
        }
        Ok(())
    }

    async fn copy_from_start(&self) -> TaskResult {
        self.step(Side::Source, Step::BeginSending).await?;
        self.step(Side::Target, Step::BeginReceiving).await?;

        let mut previous = Duration::MAX;
        loop {
            let started = Instant::now();
            node::copy(&self.leader.server, &self.moving, false).await?;

            let took = started.elapsed();
            tracing::debug!(?took, "copied a pass while the pods run");
            if took < QUICK_PASS || took > previous / 2 {
                return Ok(());
            }
            previous = took;
        }
    }

    async fn stop_and_switch(&self) -> TaskResult {
        let from = &self.moving.from;
        self.check_volumes()?;
        self.step(Side::Source, Step::Hold).await?;

        let view = self.leader.leading.view.read();
        evict_pods(&self.client, &view, &self.moving, true).await?;
        evict_pods(&self.client, &view, &self.moving, false).await?;

        let started = Instant::now();
        while !self.step(Side::Source, Step::Hold).await? || self.is_attached() {
            let pods = stored::pods(&self.leader.leading.view.read(), &self.moving);
            let grace_seconds = pods.values().filter_map(|pod| pod.deletion_grace_seconds).max().unwrap_or(0);
            let limit = Duration::from_secs(grace_seconds.unsigned_abs()).saturating_add(EXIT_MARGIN);
            ensure!(started.elapsed() < limit, "a pod on node {from} is still using the volume");
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        node::copy(&self.leader.server, &self.moving, true).await?;
        self.check_volumes()?;
        let next = Move { phase: Phase::Switched, ..self.moving.clone() };
        self.store(Some(&next), |volume| self.switch_patch(&self.moving.volumes[0], volume)).await
    }

    /// Whether any node may still have a replicated volume mounted for a pod.
    fn is_attached(&self) -> bool {
        let view = self.leader.leading.view.read();
        Side::Source.is_replicated(&self.moving) && view.attachments_of(&self.moving.volumes[0].name).next().is_some()
    }

    async fn finish(&self) -> TaskResult {
        let Move { from, to, volumes, .. } = &self.moving;
        let view = self.leader.leading.view.read();

        let is_left = |moved: &&MovedVolume| {
            let volume = view.persistent_volumes.get(&Key::new("", &moved.name));
            volume.is_some_and(|volume| self.moving.is_at_source(moved, volume))
        };
        for other in volumes.iter().filter(is_left) {
            stored::update(&self.client, &other.name, |volume| self.switch_patch(other, volume)).await?;
        }
        self.delete_misplaced_pods().await?;

        // Without the target, the source's copy is the last one.
        let has_target = Side::Target.is_replicated(&self.moving) || view.nodes.get(&Key::new("", to)).is_some();
        self.end_on(Side::Target, Step::Commit).await?;
        self.end_on(Side::Source, if has_target { Step::Commit } else { Step::Abort }).await?;

        let message = format!("Moved the volume from {} to {}", self.moving.origin(), self.moving.destination());
        self.record_event(false, "VolumeMoved", message).await;
        tracing::info!(from, to, "moved the volume");
        self.store(None, |_| Ok(json!({}))).await
    }

    /// Deletes the pods that were bound to the source after its hold began. They never started.
    async fn delete_misplaced_pods(&self) -> TaskResult {
        let kind = skiff_api::kinds::by_resource("", "v1", "pods").context("pods are not served")?;
        let pods = stored::pods(&self.leader.leading.view.read(), &self.moving);

        for (key, pod) in pods {
            let is_misplaced = match self.moving.class {
                None => pod.node.as_deref() == Some(&self.moving.from),
                Some(Class::LocalPath) => pod.node.as_deref() != Some(&self.moving.to),
                Some(Class::Replicated) => false,
            };
            if is_misplaced && !pod.is_deleting() && pod.identity.controller().is_some() {
                let options = DeleteOptions { uid: Some(pod.identity.uid.clone()), ..Default::default() };
                match self.client.delete(&kind, &key.namespace, &key.name, &options).await {
                    Err(status) if !matches!(status.code, 404 | 409) => return Err(status.into()),
                    _ => tracing::debug!(pod = %key, "deleted a pod whose volume has moved away"),
                }
            }
        }
        Ok(())
    }

    fn check_volumes(&self) -> TaskResult {
        let view = self.leader.leading.view.read();
        let Move { to, volumes, .. } = &self.moving;
        ensure!(view.nodes.get(&Key::new("", to)).is_some(), "node {to} was deleted");

        for moved in volumes {
            let volume = view.persistent_volumes.get(&Key::new("", &moved.name));
            let volume = volume.filter(|volume| volume.metadata.deletion_timestamp.is_none());
            ensure!(
                volume.is_some_and(|volume| self.moving.is_at_source(moved, volume)),
                "{moved} was deleted or moved"
            );
        }
        Ok(())
    }

    fn switch_patch(&self, moved: &MovedVolume, volume: &PersistentVolume) -> anyhow::Result<Value> {
        let to = &self.moving.to;
        let directory = self.moving.copy_of(moved).directory;
        let view = self.leader.leading.view.read();
        let hostname = view.nodes.get(&Key::new("", to)).and_then(|node| hostname_of(node)).unwrap_or(to);

        ensure!(!is_restoring(volume), "{moved} is being restored");
        let spec = if Side::Target.is_replicated(&self.moving) {
            let has_same_size = MovedVolume::of(volume).is_some_and(|current| current.size == moved.size);
            ensure!(has_same_size, "{moved} was resized meanwhile; repeat the move");
            image_spec(&directory)
        } else {
            location_spec(&directory, to, hostname)
        };

        let annotations = json!({LAST_MOVE: self.moving.id.to_string(), USED: "true"});
        let mut patch = json!({"metadata": {"annotations": annotations}, "spec": spec});
        if let Some(class) = self.moving.class {
            class.add_to_patch(&mut patch, volume);
        }
        Ok(patch)
    }

    async fn step(&self, side: Side, step: Step) -> anyhow::Result<bool> {
        node::step(&self.leader.server, side, &self.moving, step).await
    }

    /// Ends the move on a node, unless that has left the cluster.
    async fn end_on(&self, side: Side, step: Step) -> TaskResult {
        let node = side.node(&self.moving);
        let discards_copy = matches!((side, step), (Side::Source, Step::Commit) | (Side::Target, Step::Abort));

        if self.leader.leading.view.read().nodes.get(&Key::new("", node)).is_some() {
            let ended = self.step(side, step).await;
            ended.with_context(|| format!("the move ends when node {node} responds, or is deleted"))?;
        } else if discards_copy && side.is_replicated(&self.moving) {
            let image = side.volume(&self.moving, &self.moving.volumes[0]).directory;
            let message = format!(
                "Node {node} was deleted during the move, so the unused image {image} may remain. To free its space, \
                 run `kubectl exec -n kube-system ceph-client-NODE -- rbd rm volumes/{image}`"
            );
            tracing::warn!("{message}");
            self.record_event(true, "VolumeCopyLeft", message).await;
        }
        Ok(())
    }

    async fn enter(&self, phase: Phase) -> TaskResult {
        self.store(Some(&Move { phase, ..self.moving.clone() }), |_| Ok(json!({}))).await
    }

    /// Stores the next state with a patch, unless the stored state is no longer that of this phase.
    async fn store(
        &self,
        next: Option<&Move>,
        patch: impl Fn(&PersistentVolume) -> anyhow::Result<Value>,
    ) -> TaskResult {
        tracing::debug!(finished = ?self.moving.phase, next = ?next.map(|next| next.phase), "storing the move's state");
        stored::update(&self.client, &self.moving.volumes[0].name, |volume| {
            ensure!(Move::of(volume).as_ref() == Some(&self.moving), "the move has changed meanwhile");
            stored::with_state(volume, patch(volume)?, next)
        })
        .await
    }

    async fn record_event(&self, is_warning: bool, reason: &'static str, message: String) {
        let resource = Resource::new("", "v1", "persistentvolumeclaims");
        let view = self.leader.leading.view.read();

        for volume in &self.moving.volumes {
            let key = Key::new(&volume.namespace, &volume.claim);
            let Some(claim) = view.identity_at(&resource, &key) else { continue };
            let kind = "PersistentVolumeClaim".into();
            let note = EventNote {
                resource: resource.clone(),
                kind,
                key,
                uid: claim.uid.clone(),
                warning: is_warning,
                reason,
                message: message.clone(),
            };
            self.leader.leading.events.record(&self.client, &note, "skiff-volumes").await;
        }
    }
}

/// On a cordoned node, an eviction is held back for a bounded time.
fn is_postponed(status: &Status) -> bool {
    status.details.iter().flat_map(|details| &details.causes).any(|cause| cause["reason"] == REPLACEMENT_PENDING)
}

/// Fails if the pod would not start again. A `nodeName` matters only if its node changes, which the client checks.
async fn check_restart(client: &Client, view: &View, pod: &Pod) -> TaskResult {
    for cost in cost(view, &Question::about(Disruption::VolumeMove, pod, jiff::Timestamp::now())).pods {
        let is_blocked = matches!(&cost.fate, Fate::Blocks(obstacle) if *obstacle != Obstacle::NamesNode);
        ensure!(!is_blocked, "{}", cost.summary());
    }

    if pod.is_ready()
        && let Some(obstacle) = rehearsal::rejection(client, view, pod).await
    {
        bail!("the pod {} keeps running, because {}", pod.identity.key, obstacle.cause());
    }
    Ok(())
}

/// Evicts the pods of a move's volumes, within their disruption budgets.
pub async fn evict_pods(client: &Client, view: &View, moving: &Move, is_dry_run: bool) -> TaskResult {
    for (key, pod) in stored::pods(view, moving).into_iter().filter(|(_, pod)| !pod.is_deleting()) {
        ensure!(
            pod.identity.controller().is_some(),
            "the pod {key} has no controller that would start it again; delete it first, and create it after the move"
        );

        if is_dry_run {
            check_restart(client, view, &pod).await?;
        }

        let options = DeleteOptions { uid: Some(pod.identity.uid.clone()), dry_run: is_dry_run, ..Default::default() };
        let mut result = client.evict(&key.namespace, &key.name, &options).await;
        while result.as_ref().is_err_and(is_postponed) {
            tokio::time::sleep(EVICTION_RETRY_DELAY).await;
            result = client.evict(&key.namespace, &key.name, &options).await;
        }

        match result {
            Ok(()) if !is_dry_run => tracing::info!(pod = %key, "evicted the pod to move its volume"),
            Err(status) if !matches!(status.code, 404 | 409) => {
                return Err(anyhow!("the pod {key} cannot be stopped: {}", status.message));
            }
            _ => {}
        }
    }
    Ok(())
}
