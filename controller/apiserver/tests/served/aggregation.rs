//! Tests of the aggregation layer: discovery, proxying, watches and user identity for an extension server.

use crate::client::{RawRequest, RawResponse};
use crate::extension::{Extension, trust};
use crate::support::Cluster;
use crate::support::nodes::LoopbackNodes;
use crate::support::request::TestRequest;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use futures_util::future::join_all;
use futures_util::{SinkExt as _, StreamExt as _};
use http::Method;
use http_body_util::BodyExt as _;
use skiff_apiserver::{ApiLimits, FRONT_PROXY_KEY};
use skiff_identity::{Ca, CertPair, Subject};
use skiff_json::{Value, json};
use skiff_objects::hpa_queries::{HpaQuery as Asked, MetricSeries, MetricValue, QueryResponse as Told, QueryTarget};
use skiff_store::{KeyRange, RangeRequest};
use std::sync::Arc;
use tokio_tungstenite::tungstenite::Message;

const SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const GROUP: &str = "/apis/sea.example.com/v1";
const BOATS: &str = "/apis/sea.example.com/v1/namespaces/default/boats";

/// Polls until the response satisfies the predicate.
async fn until(cluster: &Cluster, path: &str, wanted: impl Fn(&RawResponse) -> bool) -> anyhow::Result<RawResponse> {
    skiff_test_support::until(path, || async {
        let response = RawRequest::get(path).send(cluster).await?;
        anyhow::ensure!(wanted(&response), "{response:?}");
        Ok(Some(response))
    })
    .await
}

/// The condition of an APIService: its status, its reason and its message.
fn condition(service: &Value) -> [String; 3] {
    let conditions = service["status"]["conditions"].as_array().cloned().unwrap_or_default();
    let found = conditions.into_iter().find(|condition| condition["type"] == "Available").unwrap_or_default();
    ["status", "reason", "message"].map(|key| found[key].as_str().unwrap_or_default().to_owned())
}

async fn until_reason(cluster: &Cluster, reason: &str) -> anyhow::Result<RawResponse> {
    until(cluster, &format!("{SERVICES}/v1.sea.example.com"), |response| condition(&response.json())[1] == reason).await
}

/// A Service whose port 443 is this one of the pod `boats`.
async fn endpoints(cluster: &Cluster, service: &str, port: u16) -> anyhow::Result<()> {
    let slice = json!({
        "metadata": {"name": service, "labels": {"kubernetes.io/service-name": service}}, "addressType": "IPv4",
        "endpoints": [{"addresses": ["10.42.0.7"], "conditions": {"ready": true}, "targetRef": {"kind": "Pod", "namespace": "default", "name": "boats"}}],
        "ports": [{"port": port, "protocol": "TCP"}],
    });
    cluster.create("discovery.k8s.io", "endpointslices", "default", slice).await.map(drop)
}

/// Registers an APIService for a group behind a Service.
async fn register(cluster: &Cluster, group: &str, service: &str, ca: &str) -> anyhow::Result<()> {
    let service = json!({
        "metadata": {"name": format!("v1.{group}")},
        "spec": {
            "group": group, "version": "v1", "groupPriorityMinimum": 2000, "versionPriority": 10,
            "service": {"namespace": "default", "name": service}, "caBundle": BASE64_STANDARD.encode(ca),
        },
    });
    let created =
        RawRequest { body: service.to_string(), ..RawRequest::new(Method::POST, SERVICES) }.send(cluster).await?;
    assert_eq!((created.code, created.header("warning")), (201, String::new()), "{}", created.text());
    Ok(())
}

/// A cluster with an extension server for boats.
async fn start_with_extension() -> anyhow::Result<(Cluster, Extension)> {
    start_with_limits(ApiLimits::default()).await
}

async fn start_with_limits(limits: ApiLimits) -> anyhow::Result<(Cluster, Extension)> {
    let cluster = Cluster::with(limits, Arc::new(LoopbackNodes)).await?;
    let extension = Extension::start(&cluster).await?;
    cluster.running_pod("n1", "boats").await?;

    register(&cluster, "sea.example.com", "boats", &extension.ca).await?;
    let api_service = until_reason(&cluster, "ServiceNotFound").await?;
    assert_eq!(condition(&api_service.json())[2], "service/boats in \"default\" is not present");
    assert_eq!(RawRequest::get(BOATS).send(&cluster).await?.text(), "service unavailable\n");

    let ports = json!({"metadata": {"name": "boats"}, "spec": {"ports": [{"port": 443}]}});
    cluster.create("", "services", "default", ports).await?;
    until_reason(&cluster, "EndpointsNotFound").await?;

    endpoints(&cluster, "boats", extension.port).await?;
    let api_service = until_reason(&cluster, "Passed").await?;
    assert_eq!(condition(&api_service.json()), ["True", "Passed", "all checks passed"]);
    Ok((cluster, extension))
}

/// Touches the APIService to trigger an early probe after its server has stopped.
async fn until_unavailable(cluster: &Cluster) -> anyhow::Result<RawResponse> {
    let path = format!("{SERVICES}/v1.sea.example.com");
    let service = json!({"spec": {"versionPriority": 11}}).to_string();
    assert_eq!(RawRequest { body: service, ..RawRequest::new(Method::PATCH, &path) }.send(cluster).await?.code, 200);
    until_reason(cluster, "FailedDiscoveryCheck").await
}

#[tokio::test]
async fn extension_server_receives_user_identity() -> anyhow::Result<()> {
    let (cluster, _extension) = start_with_extension().await?;
    let list = RawRequest { headers: vec![("x-remote-user", "somebody-else")], ..RawRequest::get(BOATS) }
        .send(&cluster)
        .await?;
    let expect = json!({"user": ["root"], "groups": ["system:masters", "system:authenticated"], "authorization": []});
    assert_eq!((list.code, &list.json()["items"][0]["caller"]), (200, &expect));

    let created =
        RawRequest { body: json!({"metadata": {"name": "bark"}}).to_string(), ..RawRequest::new(Method::POST, BOATS) };
    let created = created.send(&cluster).await?;
    assert_eq!((created.code, &created.json()["metadata"]["name"]), (201, &json!("bark")));

    // This server authorizes the request first.
    let stranger = RawRequest { user: ("ann", None), ..RawRequest::get(BOATS) }.send(&cluster).await?;
    assert_eq!(stranger.code, 403, "{}", stranger.text());
    Ok(())
}

#[tokio::test]
async fn proxies_watches_and_websockets() -> anyhow::Result<()> {
    let (cluster, _extension) = start_with_extension().await?;
    let mut body = RawRequest::get(&format!("{BOATS}?watch=true")).open(&cluster).await?.into_body();
    let first = body.frame().await.ok_or_else(|| anyhow::anyhow!("no data received"))??;
    let event: Value = skiff_json::from_slice(first.data_ref().map(AsRef::as_ref).unwrap_or_default())?;
    assert_eq!((&event["type"], &event["object"]["metadata"]["name"]), (&json!("ADDED"), &json!("brig")));

    // No local kind has such a path.
    let mut socket = RawRequest::get(&format!("{BOATS}/brig/deck/below")).websocket(&cluster).await?;
    socket.send(Message::text("ahoy")).await?;
    let echo = socket.next().await.ok_or_else(|| anyhow::anyhow!("the socket ended"))??;
    assert_eq!(echo, Message::text("ahoy"));
    Ok(())
}

#[tokio::test]
async fn aggregated_group_appears_in_discovery() -> anyhow::Result<()> {
    let (cluster, _extension) = start_with_extension().await?;

    let groups = RawRequest::get("/apis").send(&cluster).await?.json();
    let names: Vec<&str> =
        groups["groups"].as_array().into_iter().flatten().filter_map(|g| g["name"].as_str()).collect();
    assert!(names.ends_with(&["sea.example.com", "metrics.k8s.io"]), "by its priority: {names:?}");
    assert_eq!(
        RawRequest::get("/apis/sea.example.com").send(&cluster).await?.json()["preferredVersion"]["version"],
        "v1"
    );
    assert_eq!(RawRequest::get(GROUP).send(&cluster).await?.json()["resources"][0]["name"], "boats");

    let discovery = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
    let discovery =
        RawRequest { headers: vec![("accept", discovery)], ..RawRequest::get("/apis") }.send(&cluster).await?.json();
    let sea =
        discovery["items"].as_array().into_iter().flatten().find(|item| item["metadata"]["name"] == "sea.example.com");
    let version = &sea.ok_or_else(|| anyhow::anyhow!("no such group: {discovery}"))?["versions"][0];
    assert_eq!((&version["freshness"], &version["resources"][0]["resource"]), (&json!("Current"), &json!("boats")));

    let url = &RawRequest::get("/openapi/v3").send(&cluster).await?.json()["paths"]["apis/sea.example.com/v1"];
    let url = url["serverRelativeURL"].as_str().unwrap_or_default().to_owned();
    assert_eq!(RawRequest::get(&url).send(&cluster).await?.json(), json!({"openapi": "3.0.0"}), "{url}");

    let v2 = RawRequest::get("/openapi/v2").send(&cluster).await?.json();
    assert!(v2["definitions"]["com.example.sea.Boat"].is_object() && v2["paths"][BOATS].is_object());
    assert!(v2["paths"].get("/version").is_none(), "only the group's paths are included");
    Ok(())
}

/// Namespace deletion waits for aggregated objects, and for servers that do not respond.
#[tokio::test]
async fn namespace_deletion_removes_aggregated_objects() -> anyhow::Result<()> {
    let (cluster, extension) = start_with_extension().await?;
    let buoys = async || RawRequest::get("/apis/sea.example.com/v1/namespaces/bay/buoys").send(&cluster).await;
    assert_eq!(buoys().await?.json()["items"][0]["metadata"]["name"], "buoy");

    cluster.admin().delete_aggregated("bay").await.map_err(|status| anyhow::anyhow!(status.message))?;
    assert_eq!(buoys().await?.json()["items"], json!([]));

    drop(extension);
    until_unavailable(&cluster).await?;
    let result = cluster.admin().delete_aggregated("bay").await.map_err(|status| status.message);
    let message = result.err().unwrap_or_default();
    assert!(message.starts_with("cannot delete namespace bay yet: "), "{message}");
    Ok(())
}

#[tokio::test]
async fn group_is_unavailable_when_server_stops() -> anyhow::Result<()> {
    let (cluster, extension) = start_with_extension().await?;

    drop(extension);
    let api_service = until_unavailable(&cluster).await?;
    let [status, _, message] = condition(&api_service.json());
    let expect = "https://boats.default.svc/apis/sea.example.com/v1 did not respond successfully: ";
    assert!(status == "False" && message.starts_with(expect), "{message}");

    let unavailable = RawRequest::get(BOATS).send(&cluster).await?;
    assert_eq!((unavailable.code, unavailable.text()), (503, "service unavailable\n".into()));

    // The group stays in discovery, so that clients can report it as unavailable.
    assert_eq!(RawRequest::get("/apis/sea.example.com").send(&cluster).await?.code, 200);

    let path = format!("{SERVICES}/v1.sea.example.com");
    assert_eq!(RawRequest::new(Method::DELETE, &path).send(&cluster).await?.code, 200);
    until(&cluster, "/apis/sea.example.com", |response| response.code == 404).await.map(drop)
}

/// More requests than there are seats hang on the extension server, and other requests still succeed.
#[tokio::test]
async fn proxied_requests_hold_no_seat() -> anyhow::Result<()> {
    let (cluster, _extension) = start_with_limits(ApiLimits { requests: 10, ..ApiLimits::default() }).await?;
    let binding = json!({"metadata": {"name": "ann"}, "subjects": [{"kind": "User", "apiGroup": "rbac.authorization.k8s.io", "name": "ann"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"}});
    cluster.create("rbac.authorization.k8s.io", "clusterrolebindings", "", binding).await?;

    let request_as_ann = |path: &str| RawRequest { user: ("ann", None), ..RawRequest::get(path) };
    let ghost = request_as_ann(&format!("{BOATS}/ghost"));
    let pods = request_as_ann("/api/v1/pods");
    let silent = join_all((0..25).map(|_| ghost.open(&cluster)));
    let others = async {
        for _ in 0..15 {
            let response = pods.send(&cluster).await?;
            anyhow::ensure!(response.code == 200, "{}", response.text());
        }
        Ok(())
    };

    tokio::select! {
        responses = silent => anyhow::bail!("these requests should hang: {responses:?}"),
        done = others => done,
    }
}

/// A server that accepts connections but never responds delays only the first client.
#[tokio::test]
async fn unresponsive_server_does_not_delay_discovery() -> anyhow::Result<()> {
    let (cluster, extension) = start_with_extension().await?;
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let ports = json!({"metadata": {"name": "silent"}, "spec": {"ports": [{"port": 443}]}});
    cluster.create("", "services", "default", ports).await?;
    endpoints(&cluster, "silent", silent.local_addr()?.port()).await?;
    register(&cluster, "deep.example.com", "silent", &extension.ca).await?;
    let good = json!({"status": {"conditions": [{"type": "Available", "status": "True"}]}}).to_string();
    let path = format!("{SERVICES}/v1.deep.example.com/status");
    assert_eq!(RawRequest { body: good, ..RawRequest::new(Method::PATCH, &path) }.send(&cluster).await?.code, 200);

    let discover = async || {
        for path in ["/apis", "/openapi/v3", BOATS] {
            assert_eq!(RawRequest::get(path).send(&cluster).await?.code, 200, "{path}");
        }
        anyhow::Ok(())
    };
    discover().await?;
    skiff_test_support::with_stopped_clock(discover()).await?;

    until(&cluster, &format!("{SERVICES}/v1.deep.example.com"), |response| condition(&response.json())[0] == "False")
        .await
        .map(drop)
}

/// The APIService group itself cannot be delegated, because that could never be undone.
#[tokio::test]
async fn apiregistration_group_cannot_be_delegated() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    register(&cluster, "apiregistration.k8s.io", "nobody", "").await?;
    let delete = RawRequest::new(Method::DELETE, &format!("{SERVICES}/v1.apiregistration.k8s.io"));
    assert_eq!(delete.send(&cluster).await?.code, 200);
    Ok(())
}

#[tokio::test]
async fn built_in_groups_have_local_apiservices() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let api_services = RawRequest::get(SERVICES).send(&cluster).await?.json();
    let api_services = api_services["items"].as_array().cloned().unwrap_or_default();
    let apps =
        api_services.iter().find(|service| service["metadata"]["name"] == "v1.apps").cloned().unwrap_or_default();
    assert_eq!(apps["metadata"]["labels"]["kube-aggregator.kubernetes.io/automanaged"], "onstart");
    assert_eq!(condition(&apps), ["True", "Local", "The API server itself serves this version"]);

    // APIServices of CRD groups follow their CRDs.
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    let ships = json!({"metadata": {"name": "ships.port.example.com"}, "spec": {"group": "port.example.com", "scope": "Namespaced",
        "names": {"plural": "ships", "kind": "Ship"}, "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]}});
    let created =
        RawRequest { body: ships.to_string(), ..RawRequest::new(Method::POST, definitions) }.send(&cluster).await?;
    assert_eq!(created.code, 201, "{}", created.text());

    let path = format!("{SERVICES}/v1.port.example.com");
    let service = until(&cluster, &path, |response| response.code == 200).await?.json();
    assert_eq!(condition(&service)[1], "Local");

    RawRequest::new(Method::DELETE, &format!("{definitions}/ships.port.example.com")).send(&cluster).await?;
    until(&cluster, &path, |response| response.code == 404).await.map(drop)
}

/// Identity headers are trusted with a front proxy certificate, but not with a user certificate.
#[tokio::test]
async fn trusts_headers_only_from_front_proxy() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let settings = trust(&cluster).await?;
    assert_eq!(settings["client-ca-file"], json!(cluster.ca.certificate()));
    assert_eq!(
        (&settings["requestheader-allowed-names"], &settings["requestheader-username-headers"]),
        (&json!("[\"front-proxy-client\"]"), &json!("[\"X-Remote-User\"]"))
    );

    let request = RangeRequest { range: KeyRange::key(FRONT_PROXY_KEY), ..Default::default() };
    let found = cluster.server.objects().range(request).await?;
    let record: Value = skiff_json::from_slice(&found.kvs[0].value)?;
    let text = |key: &str| record[key].as_str().unwrap_or_default().to_owned();
    let proxies = Ca::load(CertPair { certificate: text("certificate"), key: text("key") })?;

    let check = async |ca: &Ca, name: &str, expect: (u16, &str)| -> anyhow::Result<()> {
        let pair = ca.issue(&Subject::User { name: name.into(), group: None })?;
        let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
        let review = TestRequest {
            pair: Some(&pair),
            method: "POST",
            path,
            body: "{}".into(),
            remote_user: "ann",
            ..Default::default()
        };
        let reply = review.execute(&cluster).await?;
        let user = reply.json()["status"]["userInfo"]["username"].as_str().unwrap_or_default().to_owned();
        assert_eq!((reply.code, user.as_str()), expect, "{name}: {}", reply.text);
        Ok(())
    };

    check(&proxies, "front-proxy-client", (201, "ann")).await?;
    check(&proxies, "another-name", (403, "")).await?;
    check(&cluster.ca, "front-proxy-client", (201, "front-proxy-client")).await?;
    check(&cluster.ca, "bob", (201, "bob")).await
}

/// HPAs use metrics from extension servers.
#[tokio::test]
async fn fetches_custom_metrics_from_extension_server() -> anyhow::Result<()> {
    let (cluster, extension) = start_with_extension().await?;

    let query_for = |name: &str| {
        let series = MetricSeries { name: name.into(), selector: "a=b".into() };
        Asked {
            namespace: "default".into(),
            target: QueryTarget::Pods { selector: "app=web,tier in (x)".into(), series },
        }
    };
    let query = query_for("hits");
    let fetch = async || {
        cluster.server.fetch_custom_metrics([query.clone()].into()).await;
        cluster.server.usage().query_result(&query).map(|result| result.cloned().map_err(str::to_owned))
    };

    let nobody = "unable to get metric hits: no metrics API (custom.metrics.k8s.io) registered";
    assert_eq!(fetch().await, Some(Err(nobody.into())));

    register(&cluster, "custom.metrics.k8s.io", "boats", &extension.ca).await?;
    until(&cluster, &format!("{SERVICES}/v1.custom.metrics.k8s.io"), |response| {
        condition(&response.json())[1] == "Passed"
    })
    .await?;

    let name = "/apis/custom.metrics.k8s.io/v1/namespaces/default/pods/*/hits?labelSelector=app%3Dweb%2Ctier%20in%20%28x%29&metricLabelSelector=a%3Db";
    let expect = Told::Metrics(vec![MetricValue { name: name.into(), milli: 1500 }]);
    assert_eq!(fetch().await, Some(Ok(expect)));
    assert_eq!(cluster.server.usage().query_result(&query_for("other")), None);
    Ok(())
}
