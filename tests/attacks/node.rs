//! Tests a compromised node: the attacker has its disk, certificate and key. They control what runs on it and must get
//! nothing more.

use crate::credentials::{ensure_rejected, secret, stolen, with_node};
use crate::json::is_ready;
use crate::local::{Local, block_on, text_of, until};
use crate::pods;
use anyhow::{Context as _, ensure};
use skiff_client::{Api, grpc};
use skiff_json::{Value, json};
use skiff_proto::fleet as pb;
use skiff_proto::fleet::from_agent::Message as Up;
use skiff_proto::fleet::to_agent::Message as Down;
use skiff_storage::local_volumes::FINALIZER;

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const VOLUMES: &str = "/api/v1/persistentvolumes";

fn token_request(pod: &Value) -> Value {
    json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"boundObjectRef": {"kind": "Pod", "apiVersion": "v1",
        "name": text_of(pod, "/metadata/name"), "uid": text_of(pod, "/metadata/uid")}}})
}

/// HTTPS requests made as `a1`.
pub fn requests(local: &Local) -> anyhow::Result<()> {
    let admin = local.cluster()?.api;
    let thief = with_node(local, "a1")?;
    block_on(async {
        secret(&admin, "used-here", "one").await?;
        secret(&admin, "used-there", "two").await?;
        for (name, node, secret) in [("here", "a1", "used-here"), ("there", "a2", "used-there")] {
            let mut pod = pods::web(name, node);
            pod["spec"]["volumes"] = json!([{"name": "s", "secret": {"secretName": secret}}]);
            pods::start(&admin, &pod).await?;
        }
        let pod = async |name: &str| admin.get(&format!("{}/{name}", pods::PODS)).await;
        let here = pod("here").await?;
        let there = pod("there").await?;

        // Its own objects.
        thief.get("/api/v1/nodes/a1").await?;
        thief.get(&format!("{SECRETS}/used-here")).await?;
        thief.get(&format!("{}/here", pods::PODS)).await?;
        let tokens = "/api/v1/namespaces/default/serviceaccounts/default/token";
        thief.post(tokens, &token_request(&here)).await?;

        // Other nodes' objects.
        ensure_rejected("a Secret of another node's pod", thief.get(&format!("{SECRETS}/used-there")).await, 403)?;
        ensure_rejected("all Secrets", thief.get("/api/v1/secrets").await, 403)?;
        ensure_rejected("all Secrets of a namespace", thief.get(SECRETS).await, 403)?;
        ensure_rejected("every pod", thief.get("/api/v1/pods").await, 403)?;
        ensure_rejected("a token of another node's pod", thief.post(tokens, &token_request(&there)).await, 403)?;
        let unbound = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}});
        ensure_rejected("a token that is bound to nothing", thief.post(tokens, &unbound).await, 403)?;

        let end = json!({"gracePeriodSeconds": 0});
        ensure_rejected(
            "deleting another node's pod",
            thief.delete(&format!("{}/there", pods::PODS), &end).await,
            403,
        )?;
        let merge = "application/merge-patch+json";
        let failed = json!({"status": {"phase": "Failed"}});
        ensure_rejected(
            "another's status",
            thief.patch(&format!("{}/there/status", pods::PODS), merge, &failed).await,
            403,
        )?;
        let labels = json!({"metadata": {"labels": {"app": "stolen"}}});
        let relabelled = thief.patch(&format!("{}/here/status", pods::PODS), merge, &labels).await;
        ensure!(
            relabelled.is_err() || text_of(&pod("here").await?, "/metadata/labels/app") == "here",
            "a pod's labels through its status"
        );

        for (what, change) in [
            ("its taints", json!({"spec": {"taints": [{"key": "a", "effect": "NoSchedule"}]}})),
            (
                "a label that others trust",
                json!({"metadata": {"labels": {"node-restriction.kubernetes.io/zone": "safe"}}}),
            ),
            ("its identity", json!({"metadata": {"annotations": {"skiff.dev/node-key-hash": "0".repeat(64)}}})),
            ("no identity", json!({"metadata": {"annotations": {"skiff.dev/node-key-hash": null}}})),
            ("a role", json!({"metadata": {"labels": {"node-role.kubernetes.io/control-plane": ""}}})),
        ] {
            ensure_rejected(what, thief.patch("/api/v1/nodes/a1", merge, &change).await, 403)?;
        }

        ensure_rejected(
            "another node",
            thief.patch("/api/v1/nodes/a2", merge, &json!({"metadata": {"labels": {"a": "b"}}})).await,
            403,
        )?;
        ensure_rejected("deleting a node", thief.delete("/api/v1/nodes/a2", &json!({})).await, 403)?;
        let lease =
            json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "a2"}, "spec": {}});
        ensure_rejected(
            "another's lease",
            thief.post("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases", &lease).await,
            403,
        )?;
        let leader = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/skiff-leader";
        ensure_rejected(
            "the leader's lease",
            thief.patch(leader, merge, &json!({"spec": {"holderIdentity": "a1"}})).await,
            403,
        )?;

        // A mirror pod must be owned by its Node. Without that it is rejected before any other check.
        let own_node = thief.get("/api/v1/nodes/a1").await?;
        let owner = json!([{"apiVersion": "v1", "kind": "Node", "name": "a1", "uid": text_of(&own_node, "/metadata/uid"), "controller": true}]);
        let mirror = |more: Value| {
            let mut spec = json!({"nodeName": "a1", "containers": [{"name": "c", "image": "x"}]});
            more.as_object().into_iter().flatten().for_each(|(field, value)| spec[field] = value.clone());
            json!({"apiVersion": "v1", "kind": "Pod", "spec": spec, "metadata": {"name": "mirror-a1", "ownerReferences": owner,
                "annotations": {"kubernetes.io/config.mirror": "x"}}})
        };

        let volume = |source: Value| {
            let mut volume = json!({"name": "v"});
            source.as_object().into_iter().flatten().for_each(|(kind, value)| volume[kind] = value.clone());
            json!({"volumes": [volume]})
        };

        for (what, more) in [
            ("a Secret", volume(json!({"secret": {"secretName": "used-there"}}))),
            ("a ConfigMap", volume(json!({"configMap": {"name": "kube-root-ca.crt"}}))),
            ("a claim", volume(json!({"persistentVolumeClaim": {"claimName": "c"}}))),
            ("an account", json!({"serviceAccountName": "default"})),
            ("another node", json!({"nodeName": "a2"})),
        ] {
            ensure_rejected(
                &format!("a mirror pod that references {what}"),
                thief.post(pods::PODS, &mirror(more)).await,
                403,
            )?;
        }

        let mut orphan = mirror(json!({}));
        orphan["metadata"]["ownerReferences"] = json!([]);
        ensure_rejected("a mirror pod without its Node as owner", thief.post(pods::PODS, &orphan).await, 403)?;
        let mut plain = mirror(json!({}));
        plain["metadata"]["annotations"] = json!({});
        ensure_rejected("a pod that is no mirror", thief.post(pods::PODS, &plain).await, 403)?;

        let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": {"name": "mine"},
            "subjects": [{"kind": "User", "name": "system:node:a1", "apiGroup": "rbac.authorization.k8s.io"}],
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"}});
        ensure_rejected(
            "rights",
            thief.post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", &role).await,
            403,
        )?;

        for name in ["here", "there"] {
            let secret = format!("{SECRETS}/used-{name}");
            pods::remove(&admin, name, &[&format!("{}/{name}", pods::PODS), &secret]).await?;
        }
        Ok(())
    })
}

/// Forged reports about a pod of `a2`, sent on `a1`'s session stream.
pub fn session(local: &Local) -> anyhow::Result<()> {
    let cluster = local.cluster()?;
    let admin = &cluster.api;
    let identity = skiff_identity::ReloadableCert::new(stolen(local, "a1")?)?;

    block_on(async {
        pods::start(admin, &pods::web("target", "a2")).await?;
        let target = admin.get(&format!("{}/target", pods::PODS)).await?;
        let uid = text_of(&target, "/metadata/uid").to_owned();
        let channel = grpc::channel(&format!("127.0.0.1:{}", cluster.host.port()), &admin.ca, Some(&identity))?;
        let mut client = grpc::client(channel);
        let upstream = |message: Up| pb::FromAgent { message: Some(message) };

        // Admin-only calls, and a response to a call that was never made.
        let denied = |what: &str, code: Option<tonic::Code>| {
            ensure!(code == Some(tonic::Code::PermissionDenied), "{what}: {code:?}");
            Ok(())
        };
        denied(
            "put_image",
            client.put_image(tokio_stream::iter([pb::ImageChunk::default()])).await.err().map(|s| s.code()),
        )?;
        let pull = pb::PullRequest { reference: "example.com/x:1".into(), ..Default::default() };
        denied("pull_image", client.pull_image(pull).await.err().map(|s| s.code()))?;
        let remove = pb::ImageRequest { reference: skiff_machine::demo_image::NAME.into(), ..Default::default() };
        denied("remove_image", client.remove_image(remove).await.err().map(|s| s.code()))?;

        for id in ["a2/0/0", "a1/0/0", ""] {
            let response = client.attach(tokio_stream::iter([pb::Frame { id: id.into(), ..Default::default() }])).await;
            let code = response.err().map(|s| s.code());
            ensure!(code == Some(tonic::Code::NotFound), "a response to call {id:?}: {code:?}");
        }

        // As upstream, a node may write an event in another's name. It must have no further effect.
        let event = json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": "forged"}, "reason": "Forged",
            "involvedObject": {"kind": "Pod", "namespace": "default", "name": "target"}, "source": {"component": "scheduler", "host": "a2"}});
        with_node(local, "a1")?.post("/api/v1/namespaces/default/events", &event).await?;
        admin.delete("/api/v1/namespaces/default/events/forged", &json!({})).await?;

        // As another node.
        let register = |node: &str| {
            // Without labels, so the existing ones stay.
            let node_json = json!({"metadata": {"name": node}, "status": {}}).to_string().into();
            upstream(Up::Register(pb::Register { node: node.into(), node_json, ..Default::default() }))
        };
        let other = client.session(tokio_stream::iter([register("a2")])).await;
        let first_message = match other {
            Err(status) => Err(status),
            Ok(response) => response.into_inner().message().await,
        };
        ensure!(
            first_message.as_ref().is_err_and(|s| s.code() == tonic::Code::PermissionDenied),
            "as another node: {first_message:?}"
        );

        // As itself, about another node's pod. The token request comes last, so its response proves that the others
        // were processed.
        let volumes = [volume(admin, "theirs", "a2").await?, volume(admin, "kept", "a1").await?];
        let namespace = "default".to_owned();
        let name = "target".to_owned();
        let status_json = json!({"phase": "Failed", "podIP": "10.42.9.9"}).to_string().into();
        let reports = vec![
            register("a1"),
            upstream(Up::PodStatus(pb::PodStatus {
                namespace: namespace.clone(),
                name: name.clone(),
                uid: uid.clone(),
                status_json,
            })),
            upstream(Up::PodGone(pb::PodGone { namespace: namespace.clone(), name: name.clone(), uid: uid.clone() })),
            upstream(Up::VolumeGone(volumes[0].clone())),
            upstream(Up::VolumeGone(volumes[1].clone())),
            upstream(Up::Token(pb::TokenRequest {
                id: 7,
                namespace,
                service_account: "default".into(),
                expiration_seconds: 600,
                pod: name,
                pod_uid: uid.clone(),
                ..Default::default()
            })),
        ];

        let (send, receive) = tokio::sync::mpsc::channel(8);
        for report in reports {
            send.send(report).await?;
        }

        let mut responses = client.session(tokio_stream::wrappers::ReceiverStream::new(receive)).await?.into_inner();
        let response = loop {
            let message = tokio::time::timeout(skiff_test_support::TIMEOUT, responses.message()).await??;
            match message.context("the session closed before the token response")?.message {
                Some(Down::Token(response)) if response.id == 7 => break response,
                _ => {}
            }
        };
        ensure!(response.token.is_empty() && !response.error.is_empty(), "a token of another node's pod: {response:?}");

        let now = admin.get(&format!("{}/target", pods::PODS)).await?;
        ensure!(
            text_of(&now, "/metadata/uid") == uid && now.pointer("/metadata/deletionTimestamp").is_none(),
            "it is gone: {now}"
        );
        ensure!(
            text_of(&now, "/status/phase") == "Running" && text_of(&now, "/status/podIP") != "10.42.9.9",
            "its status is forged: {now}"
        );

        for pb::VolumeGone { name, .. } in &volumes {
            let path = format!("{VOLUMES}/{name}");
            let held = admin.get(&path).await?;
            ensure!(held["metadata"]["finalizers"].to_string().contains(FINALIZER), "the finalizer is missing: {held}");
            admin.delete(&path, &json!({})).await?;
            until("its node lets it go", || async { Ok(admin.get(&path).await.is_err()) }).await?;
        }
        pods::remove(admin, "target", &[&format!("{}/target", pods::PODS)]).await
    })
}

/// Creates an undeleted volume on a node, and returns a report that its data was removed.
async fn volume(admin: &Api, name: &str, node: &str) -> anyhow::Result<pb::VolumeGone> {
    let mut spec = skiff_storage::local_volumes::location_spec(name, node, node);
    spec["capacity"] = json!({"storage": "1Gi"});
    spec["accessModes"] = json!(["ReadWriteOnce"]);
    spec["persistentVolumeReclaimPolicy"] = "Delete".into();
    let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name, "finalizers": [FINALIZER]}, "spec": spec});
    let created = admin.post(VOLUMES, &volume).await?;
    Ok(pb::VolumeGone { name: name.to_owned(), uid: text_of(&created, "/metadata/uid").to_owned() })
}

/// After `a1`'s Node is deleted, its certificate is unexpired but is rejected at once. Its agent reports that, and
/// rejoins only when it is started with a token.
pub fn removed(local: &Local) -> anyhow::Result<()> {
    let cluster = local.cluster()?;
    let admin = &cluster.api;
    let thief = with_node(local, "a1")?;
    let identity = skiff_identity::ReloadableCert::new(stolen(local, "a1")?)?;
    let log = local.dir.join("a1.log");
    let expected_log = "its Node was deleted. To rejoin, start its agent with a token";

    block_on(async {
        thief.get("/api/v1/nodes/a1").await?;
        // A watch that was opened while the certificate was valid, and has been idle since.
        let watch = "/api/v1/nodes?watch=true&fieldSelector=metadata.name%3Da1&timeoutSeconds=3600";
        let open = thief.stream(watch, "application/json").await?;
        let ended = tokio::spawn(http_body_util::BodyExt::collect(open));
        admin.delete("/api/v1/nodes/a1", &json!({})).await?;
        until("its certificate is rejected", || async { Ok(thief.get("/api/v1/nodes/a1").await.is_err()) }).await?;
        let ended = tokio::time::timeout(crate::local::TIMEOUT, ended).await;
        ensure!(ended.is_ok(), "an open watch was not closed");

        ensure_rejected("a request", thief.get("/api/v1/nodes/a1").await, 401)?;
        let channel = grpc::channel(&format!("127.0.0.1:{}", cluster.host.port()), &admin.ca, Some(&identity))?;
        let calls = grpc::client(channel).calls(pb::Hello::default()).await;
        ensure!(calls.as_ref().is_err_and(|s| s.code() == tonic::Code::Unauthenticated), "a call: {:?}", calls.err());
        until("its agent logs the next step", || async { Ok(std::fs::read_to_string(&log)?.contains(expected_log)) })
            .await?;
        ensure_rejected("it stays removed", admin.get("/api/v1/nodes/a1").await, 404)?;

        cluster.host.kill("a1", nix::sys::signal::Signal::SIGKILL)?;
        until("it has ended", || async {
            Ok(cluster.host.status()?.nodes.iter().any(|n| n.name == "a1" && n.pid.is_none()))
        })
        .await?;
        cluster.host.restart("a1")?;
        until("it is Ready again", || async { Ok(is_ready(&admin.get("/api/v1/nodes/a1").await?)) }).await?;
        Ok(thief.get("/api/v1/nodes/a1").await.map(drop)?)
    })
}
