//! Handles administrators' CA rotation requests. Any server can serve them: the step and the servers' reports are in
//! the store, and the nodes' states come from heartbeats.

use super::{ClusterCa, REPORTS, STEP};
use crate::ServerState;
use crate::state::ca_rotation::{Rotation, Step, waiting};
use skiff_apiserver::ObjectStore;
use skiff_fleet::{Heartbeats, NodeApiError};
use skiff_identity::Ca;
use skiff_proto::fleet as pb;
use skiff_store::{Compare, Op, RangeRequest, Txn};
use skiff_view::{Key, SharedView};
use std::sync::Arc;

/// The ConfigMap that publishes the trust bundle to pods.
const CA_MAP: &str = "kube-root-ca.crt";

#[derive(Clone)]
pub struct RotationHandler {
    store: ObjectStore,
    view: SharedView,
    heartbeats: Arc<Heartbeats>,
}

fn rejected(reason: impl std::fmt::Display) -> NodeApiError {
    NodeApiError::Rejected(reason.to_string())
}

fn store_error(error: impl std::fmt::Display) -> NodeApiError {
    NodeApiError::Unavailable(format!("querying the store: {error}"))
}

impl RotationHandler {
    pub(crate) fn of(server: &ServerState) -> RotationHandler {
        RotationHandler {
            store: server.objects.clone(),
            view: server.view.clone(),
            heartbeats: server.heartbeats.clone(),
        }
    }

    /// Advances to the `requested` step, if any, and returns the rotation status. Repeating the current step is a
    /// no-op, so interrupted commands can be retried. `current` is this server's CA.
    pub async fn handle(&self, requested: &str, current: &ClusterCa) -> Result<pb::Rotation, NodeApiError> {
        let (stored, revision) = self.step().await?;
        let rotation = match (Step::parse(requested), stored) {
            (None, stored) if requested.is_empty() => stored,
            (None, _) => return Err(rejected(format!("{requested:?} is not a step: use trust, issue or finish"))),
            (Some(step), Some(stored)) if stored.step == step && step != Step::Finish => Some(stored),
            (Some(Step::Finish), Some(stored)) if stored.step == Step::Finish => Some(stored),
            (Some(Step::Trust), None) => Some(self.write(begin(current.ca().certificate())?, revision).await?),
            (Some(Step::Trust), Some(stored)) if stored.step == Step::Finish => {
                self.check_applied(&stored).await?;
                Some(self.write(begin(&stored.new)?, revision).await?)
            }
            (Some(_), None) => {
                return Err(rejected("no CA rotation was started; `skiff ca rotate` starts one"));
            }
            (Some(step), Some(stored)) => {
                let next = stored.next(step).ok_or_else(|| {
                    rejected(format!(
                        "the rotation is at the step {:?}, which {:?} does not follow",
                        stored.step.as_str(),
                        step.as_str()
                    ))
                })?;
                self.check_applied(&stored).await?;
                Some(self.write(next, revision).await?)
            }
        };

        let Some(rotation) = rotation else {
            return Ok(pb::Rotation { bundle: current.bundle(), ..Default::default() });
        };
        let (old, new) = rotation.names();
        let waiting = self.waiting(&rotation).await?;
        Ok(pb::Rotation { step: rotation.step.as_str().into(), old, new, waiting, bundle: rotation.bundle() })
    }

    /// Reads the rotation state and its revision.
    async fn step(&self) -> Result<(Option<Rotation>, u64), NodeApiError> {
        let request = RangeRequest { range: skiff_store::KeyRange::key(STEP), ..Default::default() };
        let record = self.store.range(request).await.map_err(store_error)?.kvs.into_iter().next();
        let Some(record) = record else { return Ok((None, 0)) };
        let rotation =
            skiff_json::from_slice(&record.value).map_err(|error| rejected(format!("{STEP} in the store: {error}")))?;
        Ok((Some(rotation), record.mod_revision))
    }

    /// Writes the next step, unless another command has changed it.
    async fn write(&self, next: Rotation, revision: u64) -> Result<Rotation, NodeApiError> {
        let json = skiff_json::to_vec(&next).map_err(rejected)?;
        let txn = Txn { compare: vec![Compare::mod_revision(STEP, revision)], ..Txn::of(Op::put(STEP, json)) };
        let response = self.store.txn(txn).await.map_err(store_error)?;
        if !response.succeeded {
            return Err(rejected("another command has just advanced the rotation; check `skiff ca status`"));
        }

        tracing::info!(step = next.step.as_str(), "CA rotation advanced to the next step");
        Ok(next)
    }

    async fn check_applied(&self, stored: &Rotation) -> Result<(), NodeApiError> {
        let waiting = self.waiting(stored).await?;
        if !waiting.is_empty() {
            return Err(rejected(format!(
                "the step {:?} has not been applied everywhere yet; waiting for {}",
                stored.step.as_str(),
                waiting.join(", ")
            )));
        }

        Ok(())
    }

    async fn waiting(&self, stored: &Rotation) -> Result<Vec<String>, NodeApiError> {
        let request = RangeRequest { range: skiff_store::KeyRange::prefix(REPORTS), ..Default::default() };
        let reports = self.store.range(request).await.map_err(store_error)?.kvs;
        let report = |id| {
            let key = format!("{REPORTS}{id:x}");
            let record = reports.iter().find(|kv| kv.key == key.as_bytes());
            record.map(|kv| String::from_utf8_lossy(&kv.value).into_owned())
        };
        let servers: Vec<_> =
            self.store.store().members().into_iter().map(|member| (member.name, report(member.id))).collect();

        let view = self.view.read();
        let trust_states = self.heartbeats.trust_states();
        let nodes: Vec<_> =
            view.nodes.iter().map(|(key, _)| (key.name.clone(), trust_states.get(&key.name).cloned())).collect();

        let namespaces =
            view.namespaces.iter().filter(|(_, namespace)| namespace.metadata.deletion_timestamp.is_none());
        let config_maps: Vec<_> = namespaces
            .map(|(namespace, _)| {
                let config_map = view.config_maps.get(&Key::new(&namespace.name, CA_MAP));
                let ca = config_map.and_then(|config_map| config_map.ca.as_deref()).map(str::to_owned);
                (namespace.name.clone(), ca)
            })
            .collect();

        Ok(waiting(&stored.stance(), &servers, &nodes, &stored.bundle(), &config_maps))
    }
}

/// Starts a rotation by generating a new CA. `old` must be only the current issuer's certificate.
pub(super) fn begin(old: &str) -> Result<Rotation, NodeApiError> {
    let new = Ca::generate().map_err(rejected)?;
    let pair = new.pair().clone();
    Ok(Rotation { step: Step::Trust, old: old.to_owned(), new: pair.certificate, new_key: Some(pair.key) })
}
