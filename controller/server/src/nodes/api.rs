//! Converts agent reports into API writes, each performed as the reporting node.
//!
//! Requests from a node's stream run as `system:node:NAME`, through the same authorization and admission as its HTTPS
//! requests. Only joining runs as the server, which checks a token before the node exists.

use crate::credentials::{ca, kubelet_certificate};
use crate::membership::{embedded_agent, join_check, members};
use crate::messaging::events;
use crate::nodes::instances::{Instance, NodeInstances};
use crate::nodes::reports;
use crate::state::features::Nodes;
use crate::{health, images};
use futures_util::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use skiff_api::kinds;
use skiff_api::registry::Kind;
use skiff_api::status::Status;
use skiff_apiserver::{ApiServer, Client, DeleteOptions, PatchType, UserInfo};
use skiff_fleet::{NodeApi, NodeApiError};
use skiff_identity::{Role, Subject, Token};
use skiff_json::{Map, Value, json};
use skiff_manager::write_event;
use skiff_proto::fleet as pb;
use skiff_storage::local_volumes::{FINALIZER, LocalVolume, should_reclaim};
use skiff_types::keys::{JOIN_TAINTS, NODE_KEY_HASH};
use skiff_types::read::Decode as _;
use skiff_view::{Key, Resource};
use std::future::Future;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::Semaphore;

/// Maximum attempts of a write that conflicts.
const ATTEMPTS: usize = 10;
/// Maximum concurrent writes of pod reports, and of events, from all nodes. Each holds several decoded objects, so more
/// would only take memory and evict each other from the CPU's caches.
const WRITES_MAX: usize = 64;

#[derive(Clone)]
pub struct NodeClients {
    server: Arc<Nodes>,
    api: ApiServer,
    rotation: ca::RotationHandler,
    pod_writes: Arc<Semaphore>,
    event_writes: Arc<Semaphore>,
    instances: Arc<NodeInstances>,
}

type ApiFuture<T> = BoxFuture<'static, Result<T, NodeApiError>>;

fn to_api_error(status: Status) -> NodeApiError {
    match status.code() {
        400..=499 if status.code() != 409 && status.code() != 429 => NodeApiError::Rejected(status.message),
        _ => NodeApiError::Unavailable(status.message),
    }
}

fn kind(plural: &str) -> Result<Arc<Kind>, NodeApiError> {
    kinds::by_resource("", "v1", plural).ok_or_else(|| NodeApiError::Rejected(format!("{plural} are not served")))
}

fn parse(json: &[u8]) -> Result<Value, NodeApiError> {
    let object: Map =
        skiff_json::from_slice(json).map_err(|error| NodeApiError::Rejected(format!("not a JSON object: {error}")))?;
    Ok(Value::Object(object))
}

impl NodeClients {
    pub fn new(server: Arc<Nodes>, api: ApiServer, rotation: ca::RotationHandler) -> Self {
        let [pod_writes, event_writes] = [WRITES_MAX; 2].map(|permits| Arc::new(Semaphore::new(permits)));
        let instances = Arc::new(NodeInstances::new(Instant::now()));
        NodeClients { server, api, rotation, pod_writes, event_writes, instances }
    }

    /// Returns an API client that acts as the node.
    fn node(&self, name: &str) -> Client {
        let user = UserInfo::new(format!("system:node:{name}"), ["system:nodes", "system:authenticated"]);
        self.api.client(user).with_manager("skiff-agent")
    }

    /// Returns an API client that acts as this server, for handling joins.
    fn registrar(&self) -> Client {
        self.api.client(UserInfo::apiserver()).with_manager("skiff-server")
    }

    fn run<T: Send + 'static, F: Future<Output = Result<T, NodeApiError>> + Send + 'static>(
        &self,
        work: impl FnOnce(NodeClients) -> F,
    ) -> ApiFuture<T> {
        Box::pin(work(self.clone()))
    }

    /// Updates an object's status with `change`, retrying on conflict. Does nothing if the status is unchanged or the
    /// object is gone.
    async fn change_status(
        client: &Client,
        kind: &Kind,
        key: &Key,
        change: impl Fn(&Value) -> Option<Value>,
    ) -> Result<(), NodeApiError> {
        for _ in 0..ATTEMPTS {
            let Some(mut object) = client.find(kind, &key.namespace, &key.name).await.map_err(to_api_error)? else {
                return Ok(());
            };
            let Some(status) = change(&object) else { return Ok(()) };
            if object["status"] == status {
                return Ok(());
            }

            object["status"] = status;
            match client.update_status(kind, &key.namespace, object).await {
                Err(status) if status.code() == 409 => continue,
                other => return other.map(drop).map_err(to_api_error),
            }
        }
        Err(NodeApiError::Unavailable(format!("the status of {key} keeps changing")))
    }

    async fn do_join(self, request: pb::JoinRequest) -> Result<pb::JoinAnswer, NodeApiError> {
        let rejected = |reason: &dyn std::fmt::Display| NodeApiError::Rejected(reason.to_string());
        if request.token.is_empty() {
            return self.renew(request).await;
        }

        let token: Token = request.token.parse().map_err(|error| rejected(&error))?;
        if !*self.server.is_ready.borrow() {
            return Err(NodeApiError::Unavailable("this server is starting".into()));
        }
        self.check_token(&token).await?;

        let server = &self.server;
        let mut response = pb::JoinAnswer {
            ca: server.cluster_ca.bundle(),
            servers: server.servers(),
            cluster_cidr: server.options.cluster_cidr.clone(),
            service_cidr: server.options.service_cidr.clone(),
            ..Default::default()
        };
        match token.role {
            Role::Agent => {
                self.claim_name(&request).await?;
                let subject = Subject::Node { name: request.name };
                response.certificate = server
                    .cluster_ca
                    .ca()
                    .sign_request(&subject, &request.signing_request)
                    .map_err(|error| rejected(&error))?;
            }
            Role::Server => {
                response.ca_key = server.cluster_ca.ca().pair().key.clone();
                response.token_key = server.files.token_key().map_err(|error| rejected(&error))?;
                response.sealing_keys = server.key_manager.ring.keys().text();
                response.peers = server.store.members().into_iter().map(|member| member.peer_addr).collect();
                let described = join_check::describe_cluster(server, &request.name, &mut response).await;
                described.map_err(|error| NodeApiError::Unavailable(format!("{error:#}")))?;
            }
        }
        Ok(response)
    }

    /// Renews a joined node's certificate, even an expired one. The CSR must be signed with the key recorded on the
    /// Node, so the certificate is useless to anyone else.
    async fn renew(&self, request: pb::JoinRequest) -> Result<pb::JoinAnswer, NodeApiError> {
        let rejected = |reason: &dyn std::fmt::Display| NodeApiError::Rejected(reason.to_string());
        let hash = skiff_identity::request_key_hash(&request.signing_request).map_err(|error| rejected(&error))?;
        let node = self.registrar().find(&*kind("nodes")?, "", &request.name).await.map_err(to_api_error)?;
        let known_hash = node.as_ref().and_then(|node| node["metadata"]["annotations"][NODE_KEY_HASH].as_str());
        if known_hash != Some(hash.as_str()) {
            return Err(NodeApiError::Rejected(format!(
                "the cluster has no node {:?} with this key; join it with a token (skiff token create)",
                request.name
            )));
        }

        let ca = self.server.cluster_ca.ca();
        let sign =
            |subject: Subject| ca.sign_request(&subject, &request.signing_request).map_err(|error| rejected(&error));
        let mut serving_certificate = String::new();
        if !request.serving_addresses.is_empty() {
            let is_own = node.is_some_and(|node| embedded_agent::is_own(&self.server.options, &node).unwrap_or(false));
            serving_certificate =
                sign(kubelet_certificate::subject(&self.server, &request.name, is_own, &request.serving_addresses))?;
        }

        Ok(pb::JoinAnswer {
            ca: self.server.cluster_ca.bundle(),
            certificate: sign(Subject::Node { name: request.name.clone() })?,
            serving_certificate,
            servers: self.server.servers(),
            ..Default::default()
        })
    }

    async fn check_token(&self, token: &Token) -> Result<(), NodeApiError> {
        let name = format!("bootstrap-token-{}", token.id);
        let stored_secret =
            self.registrar().find(&*kind("secrets")?, "kube-system", &name).await.map_err(to_api_error)?;
        let decode = |secret: &Value, field: &str| {
            let text = secret["data"][field].as_str().unwrap_or_default();
            let bytes = skiff_types::base64::decode(text).unwrap_or_default();
            String::from_utf8_lossy(&bytes).into_owned()
        };

        let unknown_token =
            || NodeApiError::Rejected("the token is not known here; `skiff token create` creates one".into());
        let secret = stored_secret.ok_or_else(unknown_token)?;
        let group = format!("system:bootstrappers:skiff:{}", token.role.as_str());
        if !token.has_secret(&decode(&secret, "token-secret")) || decode(&secret, "auth-extra-groups") != group {
            return Err(unknown_token());
        }

        match token_validity(&decode(&secret, "expiration"), Timestamp::now()) {
            TokenValidity::Valid => Ok(()),
            TokenValidity::Expired => {
                Err(NodeApiError::Rejected("the token has expired; `skiff token create` creates a new one".into()))
            }
            TokenValidity::Unreadable => Err(NodeApiError::Rejected(format!(
                "the token's expiration in the Secret {name} of kube-system is not a valid time, so it counts as expired; `skiff token create` creates a new one"
            ))),
        }
    }

    /// A node name belongs to the first key that claims it, until the Node is deleted. The claim also applies the
    /// node's taints, because a node may not change them afterwards.
    async fn claim_name(&self, request: &pb::JoinRequest) -> Result<(), NodeApiError> {
        let rejected = |error: &dyn std::fmt::Display| NodeApiError::Rejected(error.to_string());
        let hash = skiff_identity::request_key_hash(&request.signing_request).map_err(|error| rejected(&error))?;
        let nodes = kind("nodes")?;
        let taints = skiff_objects::taints::parse_all(&request.taints).map_err(|error| rejected(&error))?;

        let mut annotations = json!({NODE_KEY_HASH: hash});
        if !taints.is_empty() {
            annotations[JOIN_TAINTS] = request.taints.join(",").into();
        }
        let node = json!({"apiVersion": "v1", "kind": "Node", "spec": {"taints": taints}, "metadata": {
            "name": request.name, "annotations": annotations, "labels": {"kubernetes.io/hostname": request.name}}});

        match self.registrar().create(&nodes, "", node).await {
            Ok(_) => return Ok(()),
            Err(status) if status.reason == "AlreadyExists" => {}
            Err(status) => return Err(to_api_error(status)),
        }

        let existing = self.registrar().get(&nodes, "", &request.name).await.map_err(to_api_error)?;
        match existing["metadata"]["annotations"][NODE_KEY_HASH].as_str() {
            Some(owner) if owner != hash => Err(NodeApiError::Rejected(format!(
                "the name {:?} belongs to another machine; choose another --node-name, or delete that node first (kubectl delete node {})",
                request.name, request.name
            ))),
            Some(_) => Ok(()),
            None => {
                // An administrator created this Node, and its taints take precedence.
                let mut all_taints = skiff_types::meta::list_at(&existing, &["spec", "taints"]).to_vec();
                for taint in taints {
                    if !all_taints.iter().any(|other| other["key"] == taint.key && other["effect"] == taint.effect) {
                        all_taints.push(json!(taint));
                    }
                }

                let version = &existing["metadata"]["resourceVersion"];
                let patch = json!({"metadata": {"annotations": annotations, "resourceVersion": version}, "spec": {"taints": all_taints}});
                self.registrar()
                    .patch(&nodes, "", &request.name, "", PatchType::Merge, &patch)
                    .await
                    .map(drop)
                    .map_err(to_api_error)
            }
        }
    }

    /// Rejects the status of a machine while another one runs as the same node.
    async fn check_instance(&self, node: &str, status: &Value) -> Result<(), NodeApiError> {
        let Some(claimant) = Instance::of(status) else { return Ok(()) };
        let object = self.registrar().find(&*kind("nodes")?, "", node).await.map_err(to_api_error)?;
        let Some(holder) = object.and_then(|object| Instance::of(&object["status"])) else { return Ok(()) };
        if holder == claimant || !self.instances.is_running(node, &holder, &claimant).await {
            return Ok(());
        }

        let message = format!(
            "the machine at {} is rejected, because another machine, at {}, runs with the identity of node {node}: one \
             is a clone of the other",
            claimant.address, holder.address
        );
        events::warn_about(&self.server, node, "DuplicateNode", &message).await;
        Err(NodeApiError::Duplicate(message))
    }

    async fn do_register(self, node: String, object: Vec<u8>) -> Result<(), NodeApiError> {
        let nodes = kind("nodes")?;
        let mut reported = parse(&object)?;
        let client = self.node(&node);
        let status = reported["status"].take();

        // Joining creates the Node, so a missing Node was removed.
        if client.find(&nodes, "", &node).await.map_err(to_api_error)?.is_none() {
            return Err(NodeApiError::Rejected(skiff_fleet::removed(&node)));
        }
        self.check_instance(&node, &status).await?;

        // Null in a merge patch would delete all labels or annotations.
        let mut take_map = |field: &str| Some(reported["metadata"][field].take()).filter(Value::is_object);
        let metadata: skiff_json::Map = ["labels", "annotations"]
            .into_iter()
            .filter_map(|field| Some((field.to_owned(), take_map(field)?)))
            .collect();
        if !metadata.is_empty() {
            client
                .patch(&nodes, "", &node, "", PatchType::Merge, &json!({"metadata": metadata}))
                .await
                .map_err(to_api_error)?;
        }

        self.do_node_status(node, status).await
    }

    async fn do_node_status(self, node: String, status: Value) -> Result<(), NodeApiError> {
        let merge = |object: &Value| Some(reports::node_status(&status, &object["status"]));
        let client = self.node(&node);
        Self::change_status(&client, &*kind("nodes")?, &Key::new("", &node), merge).await?;
        // Nothing in Skiff needs the Lease, so it must not delay the node's other reports.
        tokio::spawn(async move {
            if let Err(status) = ensure_lease(&client, &node).await {
                tracing::debug!(node, %status, "cannot create the node's Lease; its next status report retries");
            }
        });
        Ok(())
    }

    async fn do_pod_status(self, node: String, report: pb::PodStatus) -> Result<(), NodeApiError> {
        let _permit = self.pod_writes.acquire().await;
        let status = parse(&report.status_json)?;
        let key = Key::new(&report.namespace, &report.name);
        let uid = report.uid.clone();
        let merge = |object: &Value| {
            let is_same_pod = object["metadata"]["uid"] == uid.as_str() && object["spec"]["nodeName"] == node.as_str();
            is_same_pod.then(|| reports::pod_status(&status, &object["status"]))
        };
        let pods = kind("pods")?;
        let written = Self::change_status(&self.node(&node), &pods, &key, merge).await;

        // A node may not read a pod that was deleted or replaced, so a report that was in flight is rejected.
        if matches!(written, Err(NodeApiError::Rejected(_))) {
            let stored = self.registrar().find(&pods, &key.namespace, &key.name).await.map_err(to_api_error)?;
            if stored.is_none_or(|pod| pod["metadata"]["uid"] != uid.as_str()) {
                tracing::debug!(pod = %key, node, "ignoring the status of a deleted pod");
                return Ok(());
            }
        }

        let phase = status["phase"].as_str();
        tracing::debug!(pod = %key, node, phase, stored = written.is_ok(), "the node reported the pod's status");
        written
    }

    async fn do_pod_gone(self, node: String, pod: pb::PodGone) -> Result<(), NodeApiError> {
        let _permit = self.pod_writes.acquire().await;
        tracing::debug!(pod = %Key::new(&pod.namespace, &pod.name), node, "the node has removed the pod");
        let options = DeleteOptions { grace_seconds: Some(0), uid: Some(pod.uid.clone()), ..Default::default() };
        match self.node(&node).delete(&*kind("pods")?, &pod.namespace, &pod.name, &options).await {
            Err(status) if matches!(status.code(), 404 | 409) => Ok(()),
            other => other.map(drop).map_err(to_api_error),
        }
    }

    /// Removes a volume's finalizer after its node has deleted the data. Nodes may not write volumes, so the report is
    /// validated here.
    async fn do_volume_gone(self, node: String, report: pb::VolumeGone) -> Result<(), NodeApiError> {
        let volumes = kind("persistentvolumes")?;
        let client = self.registrar();
        for _ in 0..ATTEMPTS {
            let Some(mut object) = client.find(&volumes, "", &report.name).await.map_err(to_api_error)? else {
                return Ok(());
            };
            let volume: PersistentVolume = PersistentVolume::decode_exact(object.to_string().as_bytes())
                .map_err(|error| NodeApiError::Rejected(format!("reading the volume {:?}: {error}", report.name)))?;
            let is_reclaimable =
                LocalVolume::of(&volume).is_some_and(|local| local.node == node) && should_reclaim(&volume);
            if !is_reclaimable || volume.metadata.uid.as_ref() != Some(&report.uid) {
                return Ok(());
            }

            let others = volume.metadata.finalizers.into_iter().flatten().filter(|finalizer| finalizer != FINALIZER);
            object["metadata"]["finalizers"] = others.collect();
            match client.update(&volumes, "", object).await {
                Err(status) if status.code() == 409 => continue,
                other => return other.map(drop).map_err(to_api_error),
            }
        }
        Err(NodeApiError::Unavailable(format!("the volume {:?} keeps changing", report.name)))
    }

    async fn do_event(self, node: String, event: pb::Event) -> Result<(), NodeApiError> {
        let _permit = self.event_writes.acquire().await;
        write_event(&self.node(&node), reports::event(&node, &event, Timestamp::now())).await;
        Ok(())
    }

    async fn do_token(self, node: String, request: pb::TokenRequest) -> Result<(String, i64), NodeApiError> {
        let audiences: Vec<_> = Some(request.audience).filter(|audience| !audience.is_empty()).into_iter().collect();
        let body = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {
            "audiences": audiences,
            "expirationSeconds": request.expiration_seconds.max(600),
            "boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": request.pod, "uid": request.pod_uid},
        }});

        let response =
            self.node(&node).token(&request.namespace, &request.service_account, body).await.map_err(to_api_error)?;

        let token = response["status"]["token"].as_str().unwrap_or_default().to_owned();
        let expires =
            response["status"]["expirationTimestamp"].as_str().and_then(|text| text.parse::<Timestamp>().ok());
        Ok((token, expires.map_or(0, |time| time.as_second())))
    }
}

/// Creates a node's Lease if it is missing. The API server fills in `renewTime` from heartbeats.
async fn ensure_lease(client: &Client, node: &str) -> Result<(), Status> {
    let kind = |group, plural| kinds::by_resource(group, "v1", plural).ok_or_else(Status::no_such_resource);
    let leases = kind("coordination.k8s.io", "leases")?;
    if client.find(&leases, "kube-node-lease", node).await?.is_some() {
        return Ok(());
    }

    let uid = client.get(&*kind("", "nodes")?, "", node).await?["metadata"]["uid"].take();
    let lease = json!({
        "metadata": {"name": node, "ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": node, "uid": uid}]},
        "spec": {"holderIdentity": node, "leaseDurationSeconds": 40, "renewTime": format!("{:.6}", Timestamp::now())},
    });
    client.create(&leases, "kube-node-lease", lease).await.map(drop)
}

/// The validity of a token.
#[derive(Debug, PartialEq)]
enum TokenValidity {
    Valid,
    Expired,
    Unreadable,
}

/// Evaluates a token Secret's `expiration`. An empty value never expires.
fn token_validity(expiration: &str, now: Timestamp) -> TokenValidity {
    match expiration.parse::<Timestamp>() {
        _ if expiration.is_empty() => TokenValidity::Valid,
        Ok(expires_at) if expires_at > now => TokenValidity::Valid,
        Ok(_) => TokenValidity::Expired,
        Err(_) => TokenValidity::Unreadable,
    }
}

impl NodeApi for NodeClients {
    fn record_instance(&self, node: &str, instance: &str) {
        self.instances.record(node, instance, Instant::now());
    }
    fn join(&self, request: pb::JoinRequest) -> ApiFuture<pb::JoinAnswer> {
        self.run(|clients| clients.do_join(request))
    }
    fn register(&self, node: String, object: Vec<u8>) -> ApiFuture<()> {
        self.run(|clients| clients.do_register(node, object))
    }
    fn loaded_resources(&self) -> ApiFuture<Vec<Resource>> {
        self.run(|clients| async move { clients.api.loaded_resources().await.map_err(to_api_error) })
    }
    fn node_status(&self, node: String, status: Vec<u8>) -> ApiFuture<()> {
        self.run(|clients| async move {
            let status = parse(&status)?;
            clients.check_instance(&node, &status).await?;
            clients.do_node_status(node, status).await
        })
    }
    fn pod_status(&self, node: String, status: pb::PodStatus) -> ApiFuture<()> {
        self.run(|clients| clients.do_pod_status(node, status))
    }
    fn pod_gone(&self, node: String, pod: pb::PodGone) -> ApiFuture<()> {
        self.run(|clients| clients.do_pod_gone(node, pod))
    }
    fn volume_gone(&self, node: String, volume: pb::VolumeGone) -> ApiFuture<()> {
        self.run(|clients| clients.do_volume_gone(node, volume))
    }
    fn event(&self, node: String, event: pb::Event) -> ApiFuture<()> {
        self.run(|clients| clients.do_event(node, event))
    }
    fn token(&self, node: String, request: pb::TokenRequest) -> ApiFuture<(String, i64)> {
        self.run(|clients| clients.do_token(node, request))
    }
    fn image(&self, request: pb::ImageRequest) -> ApiFuture<tokio::sync::mpsc::Receiver<pb::ImageChunk>> {
        self.run(|clients| async move { images::send(&clients.server.images, request).await })
    }
    fn put_image(&self, chunks: tokio::sync::mpsc::Receiver<pb::ImageChunk>) -> ApiFuture<Vec<pb::ImageRecord>> {
        self.run(|clients| async move { images::import(&clients.server.images, chunks).await })
    }
    fn images(&self, request: pb::ImageRequest) -> ApiFuture<Vec<pb::ImageRecord>> {
        self.run(|clients| async move { images::list(&clients.server.images, request).await })
    }
    fn pull_image(
        &self,
        request: pb::PullRequest,
        progress: tokio::sync::watch::Sender<pb::PullProgress>,
    ) -> ApiFuture<pb::ImageRecord> {
        self.run(|clients| async move { images::pull(&clients.server.images, request, progress).await })
    }
    fn remove_image(&self, reference: String) -> ApiFuture<pb::ImageRecord> {
        self.run(|clients| async move { images::remove(&clients.server.images, &reference).await })
    }
    fn members(&self) -> ApiFuture<pb::MemberList> {
        self.run(|clients| async move { Ok(members::list(&clients.server).await) })
    }
    fn progress(&self) -> pb::Progress {
        members::progress(&self.server)
    }
    fn health(&self) -> skiff_health::observed::ServerHealth {
        health::own::health(&self.server.health)
    }
    fn rotate_authority(&self, step: String) -> ApiFuture<pb::Rotation> {
        self.run(|clients| async move { clients.rotation.handle(&step, &clients.server.cluster_ca).await })
    }
    fn remove_member(&self, name: String) -> ApiFuture<pb::MemberList> {
        self.run(|clients| async move { members::remove(&clients.server, &name).await })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unparsable_expiration_counts_as_expired() {
        let now: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        for (text, expected) in [
            ("", TokenValidity::Valid),
            ("2026-01-01T00:00:01Z", TokenValidity::Valid),
            ("2026-01-01T00:00:00Z", TokenValidity::Expired),
            ("2025-01-01T00:00:00Z", TokenValidity::Expired),
            ("never", TokenValidity::Unreadable),
            ("2027-13-45", TokenValidity::Unreadable),
            (" ", TokenValidity::Unreadable),
        ] {
            assert_eq!(token_validity(text, now), expected, "{text:?}");
        }
    }
}
