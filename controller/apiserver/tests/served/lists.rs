//! Paginated lists across writes and compaction, with upstream's error messages.

use crate::support::Cluster;
use crate::support::request::TestRequest;
use crate::support::wire::h2;
use axum::body::Body;
use http::Request;
use http_body_util::BodyExt as _;
use skiff_apiserver::ApiLimits;
use skiff_json::{Value, json};

const TOO_OLD: &str = "The list's revision is no longer kept. Start the list again, or continue with the token in \
                       this response, whose pages also show the changes made since the first one.";

fn names(list: &Value) -> Vec<&str> {
    list["items"].as_array().into_iter().flatten().filter_map(|item| item["metadata"]["name"].as_str()).collect()
}

/// Compacts the store up to the current revision.
async fn compact(cluster: &Cluster) -> anyhow::Result<()> {
    let store = cluster.server.store();
    Ok(store.compact(store.revision(), true).await?)
}

#[tokio::test]
async fn list_continues_after_compaction() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.user("root", Some("system:masters"))?;

    let get = async |path: String| {
        let reply = TestRequest { pair: Some(&admin), method: "GET", path: &path, ..Default::default() }
            .execute(&cluster)
            .await?;
        anyhow::Ok((reply.code, reply.json()))
    };

    let map = |name: &str, tier: &str| json!({"metadata": {"name": name, "labels": {"tier": tier}}});
    for name in ["a", "b", "c", "d", "e"] {
        cluster.create("", "configmaps", "default", map(name, "web")).await?;
    }

    for selector in ["", "&labelSelector=tier%3Dweb"] {
        let path = |query: &str| format!("/api/v1/namespaces/default/configmaps?limit=2{selector}{query}");
        let (code, first) = get(path("")).await?;
        assert_eq!((code, names(&first)), (200, vec!["a", "b"]));
        let token = first["metadata"]["continue"].as_str().unwrap_or_default().to_owned();

        // Until compaction, all pages come from one snapshot.
        cluster.create("", "configmaps", "default", map("bb", "web")).await?;
        let (code, second) = get(path(&format!("&continue={token}"))).await?;
        assert_eq!((code, names(&second)), (200, vec!["c", "d"]));
        assert_eq!(second["metadata"]["resourceVersion"], first["metadata"]["resourceVersion"]);

        compact(&cluster).await?;
        let (code, late) = get(path(&format!("&continue={token}"))).await?;
        assert_eq!((code, &late["reason"], &late["message"]), (410, &json!("Expired"), &json!(TOO_OLD)));
        let fresh = late["metadata"]["continue"].as_str().unwrap_or_default().to_owned();
        assert!(!fresh.is_empty() && fresh != token, "{late}");

        let (code, rest) = get(path(&format!("&continue={fresh}"))).await?;
        assert_eq!((code, names(&rest)), (200, vec!["bb", "c"]), "the rest as it is now");

        // The remaining pages are consistent again.
        let token = rest["metadata"]["continue"].as_str().unwrap_or_default();
        assert_ne!(rest["metadata"]["resourceVersion"], first["metadata"]["resourceVersion"]);
        let (code, last) = get(path(&format!("&continue={token}"))).await?;
        assert_eq!((code, names(&last), &last["metadata"]["continue"]), (200, vec!["d", "e"], &Value::Null));

        let configmaps = skiff_api::kinds::by_resource("", "v1", "configmaps").expect("configmaps");
        cluster.admin().delete(&configmaps, "default", "bb", &Default::default()).await.map_err(anyhow::Error::msg)?;
    }
    Ok(())
}

#[tokio::test]
async fn honors_resource_version_match() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.user("root", Some("system:masters"))?;
    let created = cluster.create("", "configmaps", "default", json!({"metadata": {"name": "a"}})).await?;
    let old = created["metadata"]["resourceVersion"].as_str().unwrap_or_default().to_owned();
    cluster.create("", "configmaps", "default", json!({"metadata": {"name": "b"}})).await?;

    let path = "/api/v1/namespaces/default/configmaps";
    let get = async |query: &str| {
        let path = format!("{path}?{query}");
        let reply = TestRequest { pair: Some(&admin), method: "GET", path: &path, ..Default::default() }
            .execute(&cluster)
            .await?;
        anyhow::Ok((reply.code, reply.json()))
    };

    for (query, expect) in [
        (format!("resourceVersion={old}&resourceVersionMatch=Exact"), vec!["a"]),
        (format!("resourceVersion={old}&limit=5"), vec!["a"]),
        (format!("resourceVersion={old}&resourceVersionMatch=NotOlderThan"), vec!["a", "b"]),
        (format!("resourceVersion={old}"), vec!["a", "b"]),
        ("resourceVersion=0&resourceVersionMatch=NotOlderThan".into(), vec!["a", "b"]),
    ] {
        let (code, list) = get(&query).await?;
        assert_eq!((code, names(&list)), (200, expect), "{query}");
    }

    for (query, part) in [
        ("resourceVersionMatch=Exact", "resourceVersionMatch is forbidden unless resourceVersion is provided"),
        ("resourceVersion=0&resourceVersionMatch=Exact", "needs a resourceVersion other than \"0\""),
        ("resourceVersion=1&resourceVersionMatch=Near", "Unsupported value: \"Near\""),
        ("resourceVersion=1&resourceVersionMatch=Exact&continue=x", "cannot be combined with continue"),
        ("sendInitialEvents=true", "sendInitialEvents is forbidden for list"),
    ] {
        let (code, status) = get(query).await?;
        let message = status["message"].as_str().unwrap_or_default();
        assert!(code == 422 && message.contains(part), "{query}: {code} {message}");
    }

    compact(&cluster).await?;
    let (code, status) = get(&format!("resourceVersion={old}&resourceVersionMatch=Exact")).await?;
    let expect = json!("The resourceVersion for the provided list is too old.");
    assert_eq!((code, &status["message"], &status["metadata"]["continue"]), (410, &expect, &Value::Null));

    // NotOlderThan still works with a compacted revision.
    let (code, list) = get(&format!("resourceVersion={old}&resourceVersionMatch=NotOlderThan")).await?;
    assert_eq!((code, names(&list)), (200, vec!["a", "b"]));

    let (_, event) = get(&format!("watch=true&resourceVersion={old}")).await?;
    let code = &event["object"]["code"];
    let reason = &event["object"]["reason"];
    assert_eq!((&event["type"], code, reason), (&json!("ERROR"), &json!(410), &json!("Expired")), "{event}");
    Ok(())
}

/// A hundred stalled clients all get responses within the memory of eight lists, because lists are streamed.
#[tokio::test]
async fn large_list_is_streamed() -> anyhow::Result<()> {
    let cluster = Cluster::bounded(ApiLimits { memory_bytes: 16 << 20, ..ApiLimits::default() }).await?;
    let map =
        |number: usize| json!({"metadata": {"name": format!("m{number:02}")}, "data": {"text": "x".repeat(50_000)}});
    for number in 0..40 {
        cluster.create("", "configmaps", "default", map(number)).await?;
    }

    let sender = h2(&cluster, Some(&cluster.user("root", Some("system:masters"))?), Some(1 << 10)).await?;
    let mut responses = Vec::new();
    for _ in 0..100 {
        let request = Request::get("https://localhost/api/v1/namespaces/default/configmaps").body(Body::empty())?;
        let response = sender.clone().send_request(request).await?;
        assert_eq!(response.status(), 200);
        responses.push(response);
    }

    let last = responses.pop().ok_or_else(|| anyhow::anyhow!("no response"))?;
    let list: Value = skiff_json::from_slice(&last.into_body().collect().await?.to_bytes())?;
    let read = names(&list);
    assert_eq!((read.len(), read.first(), read.last()), (40, Some(&"m00"), Some(&"m39")));
    assert!(list["items"][39]["data"] == map(39)["data"]);
    Ok(())
}
