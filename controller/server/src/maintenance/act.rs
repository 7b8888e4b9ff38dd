//! Carries out the effects of one operation. RBAC, admission and the audit log see its requester.

use super::{machines, upgrade};
use crate::membership::members;
use crate::messaging::events;
use crate::operations::rehearsal;
use crate::state::Leader;
use crate::state::features::Maintenance;
use crate::{ServerState, volumes};
use anyhow::Context as _;
use futures_util::{StreamExt as _, stream};
use skiff_api::kinds;
use skiff_api::status::Status;
use skiff_apiserver::{Client, DeleteOptions, PatchType, UserInfo};
use skiff_failover::pod_moves::{MOVE, Move, Stage};
use skiff_json::{Value, json};
use skiff_maintenance::{Effect, Failure, Operation, Requester, Response, Results};
use skiff_reconcile::moves::{Departure, departure};
use skiff_routes::volumes::MoveRequest;
use skiff_view::Pod;

const EFFECTS_AT_ONCE: usize = 32;

struct Actor<'s> {
    server: &'s ServerState,
    requester: Client,
    own: Client,
}

/// Only administrators and the maintenance window start reboots, which run as the server.
pub async fn carry_out(leader: &Leader<Maintenance>, operation: Option<&Operation>, effects: Vec<Effect>) -> Results {
    let requester =
        operation.filter(|operation| operation.request.is_some()).map_or_else(UserInfo::apiserver, |operation| {
            let Requester { name, uid, groups, extra } = operation.requester.clone();
            UserInfo { name, uid, groups, extra }
        });
    let [requester, own] = [requester, UserInfo::apiserver()]
        .map(|user| leader.leading.api.client(user).with_manager("skiff-server").fenced(leader.leading.term));

    let actor = Actor { server: &leader.server, requester, own };
    let actions: Vec<_> = effects.into_iter().map(|effect| Box::pin(actor.act(effect))).collect();
    stream::iter(actions).buffered(EFFECTS_AT_ONCE).collect::<Vec<_>>().await.into_iter().collect()
}

impl Actor<'_> {
    async fn act(&self, effect: Effect) -> Result<Option<Response>, Failure> {
        let server = self.server;

        match effect {
            Effect::Cordon(node) => self.set_cordon(&node, Some(true)).await?,
            Effect::Uncordon(node) => self.set_cordon(&node, None).await?,
            Effect::AskToMove(pod, patch) => about_pod(&pod, self.ask_to_move(&pod, &patch).await)?,
            Effect::Evict(pod) => about_pod(&pod, self.evict(&pod, false).await)?,
            Effect::Delete(pod, grace_seconds) => about_pod(&pod, self.delete(&pod, grace_seconds).await)?,
            Effect::MoveVolumes(planned) => {
                let request = MoveRequest { volumes: planned.volumes, to: planned.to, class: None, dry_run: false };
                volumes::start_for_drain(server, &self.own, &request).await.map_err(transient)?;
            }
            Effect::Call(target, action) => {
                let result = upgrade::call(server, &target, action.clone()).await;
                return Ok(Some(Response { target, action, result }));
            }
            Effect::HandOver => {
                tracing::info!("handing over the leadership, because this machine reboots next");
                server.store.give_up_leadership().await.context("handing over the leadership").map_err(transient)?;
            }
            Effect::Reboot { node, boot_id } => {
                tracing::info!(node, "requesting a reboot");
                machines::request_reboot(server, &node, &boot_id)
                    .await
                    .context("requesting the reboot")
                    .map_err(transient)?;
            }
            Effect::RemoveServer(name) => {
                members::remove(server, &name).await.map_err(|error| Failure::Transient(error.to_string()))?;
            }
            Effect::DeleteNode(name) => {
                self.delete_node(&name).await.map_err(|status| failure(&format!("deleting node {name}"), &status))?;
            }
            Effect::ReportSkipped { node, message } => {
                events::warn_about(server, &node, "RebootSkipped", &message).await
            }
        }
        Ok(None)
    }

    async fn set_cordon(&self, node: &str, unschedulable: Option<bool>) -> Result<(), Failure> {
        let patched =
            patch(&self.requester, "nodes", "", node, &json!({"spec": {"unschedulable": unschedulable}})).await;
        patched.map_err(|status| failure(&format!("changing the cordon of node {node}"), &status))
    }

    async fn evict(&self, pod: &Pod, dry_run: bool) -> Result<(), Status> {
        let key = &pod.identity.key;
        let options = DeleteOptions { uid: Some(pod.identity.uid.clone()), dry_run, ..DeleteOptions::default() };
        self.requester.evict(&key.namespace, &key.name, &options).await
    }

    async fn delete(&self, pod: &Pod, grace_seconds: i64) -> Result<(), Status> {
        let pods = kinds::by_resource("", "v1", "pods").ok_or_else(Status::no_such_resource)?;
        let key = &pod.identity.key;
        let uid = Some(pod.identity.uid.clone());

        let options = DeleteOptions { uid, grace_seconds: Some(grace_seconds), ..DeleteOptions::default() };
        self.requester.delete(&pods, &key.namespace, &key.name, &options).await.map(drop)
    }

    /// The Eviction API writes the same annotation for anyone who may evict the pod.
    async fn ask_to_move(&self, pod: &Pod, request: &Value) -> Result<(), Status> {
        self.evict(pod, true).await?;

        let view = self.server.view.read();
        let mut request = request.clone();
        let annotation = &mut request["metadata"]["annotations"][MOVE];
        if departure(&view, pod) == Departure::Restart
            && let Some(asked) = annotation.as_str().and_then(Move::parse)
            && let Some(obstacle) = rehearsal::rejection(&self.own, &view, pod).await
        {
            *annotation = Move { stage: Stage::Failing, message: obstacle.cause(), ..asked }.annotation().into();
        }

        patch(&self.own, "pods", &pod.identity.key.namespace, &pod.identity.key.name, &request).await
    }

    async fn delete_node(&self, name: &str) -> Result<(), Status> {
        let nodes = kinds::by_resource("", "v1", "nodes").ok_or_else(Status::no_such_resource)?;
        self.requester.delete(&nodes, "", name, &DeleteOptions::default()).await.map(drop)
    }
}

async fn patch(client: &Client, plural: &str, namespace: &str, name: &str, patch: &Value) -> Result<(), Status> {
    let kind = kinds::by_resource("", "v1", plural).ok_or_else(Status::no_such_resource)?;
    client.patch(&kind, namespace, name, "", PatchType::Merge, patch).await.map(drop)
}

/// A pod that is gone or has changed is a matter for the next round.
fn about_pod(pod: &Pod, result: Result<(), Status>) -> Result<(), Failure> {
    match result {
        Err(status) if !matches!(status.code, 404 | 409) => {
            Err(failure(&format!("evicting the pod {}", pod.identity.key), &status))
        }
        _ => Ok(()),
    }
}

fn failure(attempt: &str, status: &Status) -> Failure {
    Failure::of_response(status.code, format!("{attempt}: {}", status.message))
}

/// Agents may still be connecting to a new leader.
fn transient(error: anyhow::Error) -> Failure {
    Failure::Transient(format!("{error:#}"))
}
