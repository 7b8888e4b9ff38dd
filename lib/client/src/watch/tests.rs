//! Watches against a server that follows a script.

use crate::kinds::{Pod, PodExt as _, PodPhase, ResourceExt as _};
use crate::{Api, Collection, Error, Selector};
use skiff_json::{Value, json};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

const TIMEOUT: Duration = Duration::from_secs(60);
const LIST: &str = "?fieldSelector=metadata.name%3Dweb";
const WATCH: &str = "?fieldSelector=metadata.name%3Dweb&watch=true&resourceVersion=7";
const GET: &str = "/web";

enum Reply {
    /// A status code and lines of JSON.
    Send(u16, Vec<Value>),
    Close,
    Silence,
}

/// Serves each reply to the request whose URL has that suffix, in order. Any other request gets 400.
async fn serve(script: Vec<(&'static str, Reply)>) -> Collection<Pod> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let config = json!({
        "current-context": "c",
        "clusters": [{"name": "c", "cluster": {"server": format!("http://{}", listener.local_addr().unwrap())}}],
        "users": [{"name": "c", "user": {}}],
        "contexts": [{"name": "c", "context": {"cluster": "c", "user": "c"}}],
    });

    tokio::spawn(async move {
        let mut silent = Vec::new();
        for (suffix, mut reply) in script {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut head = String::new();
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            if !head.starts_with(&format!("GET /api/v1/namespaces/shop/pods{suffix} ")) {
                reply = Reply::Send(400, vec![json!({"message": head})]);
            }

            match reply {
                Reply::Send(code, lines) => {
                    let body: String = lines.iter().map(|line| line.to_string() + "\n").collect();
                    stream.write_all(format!("HTTP/1.1 {code} X\r\n\r\n{body}").as_bytes()).await.unwrap();
                }
                Reply::Close => {}
                Reply::Silence => silent.push(stream),
            }
        }
    });
    Api::from_text(&config.to_string(), "kubeconfig".as_ref()).unwrap().namespaced("shop")
}

fn pod(name: &str, phase: &str) -> Value {
    // The annotation spreads an event over several reads.
    json!({"metadata": {"name": name, "annotations": {"a": "x".repeat(50_000)}}, "status": {"phase": phase}})
}

fn list(phase: &str) -> Reply {
    Reply::Send(200, vec![json!({"metadata": {"resourceVersion": "7"}, "items": [pod("web", phase)]})])
}

fn event(kind: &str, object: Value) -> Value {
    json!({"type": kind, "object": object})
}

fn failure(code: u16) -> Reply {
    Reply::Send(code, vec![json!({"message": "no"})])
}

fn is_running(pods: &[Pod]) -> bool {
    pods.iter().any(|pod| pod.phase() == PodPhase::Running)
}

#[tokio::test]
async fn events_add_change_and_remove_objects() {
    let events = vec![
        event("ADDED", pod("db", "Pending")),
        event("ADDED", pod("api", "Pending")),
        event("DELETED", pod("db", "Pending")),
        event("MODIFIED", pod("web", "Running")),
    ];
    let pods = serve(vec![("", list("Pending")), ("?watch=true&resourceVersion=7", Reply::Send(200, events))]).await;
    let mut watch = pods.watch(&Selector::ALL);

    assert!(watch.until(Duration::MAX, is_running).await.unwrap());
    assert_eq!(watch.items().iter().map(Pod::name).collect::<Vec<_>>(), ["api", "web"]);
}

#[tokio::test]
async fn a_wait_outlasts_failures() {
    let expired = Reply::Send(200, vec![event("ERROR", json!({"code": 410}))]);
    for (label, mut script) in [
        ("an expired version", vec![(WATCH, failure(410))]),
        ("a version that expires later", vec![(WATCH, expired)]),
        ("a silent connection", vec![(WATCH, Reply::Silence)]),
        ("a restarting server", vec![(WATCH, Reply::Close), (LIST, Reply::Close), (LIST, failure(503))]),
        ("a role without `watch`", vec![(WATCH, failure(403)), (LIST, list("Pending"))]),
    ] {
        script.insert(0, (LIST, list("Pending")));
        script.push((LIST, list("Running")));

        let result = serve(script).await.watch_one("web").until(TIMEOUT, is_running).await;

        assert!(matches!(result, Ok(true)), "{label}: {result:?}");
    }
}

#[tokio::test]
async fn a_role_with_only_get_polls() {
    let found = Reply::Send(200, vec![pod("web", "Running")]);
    let pods = serve(vec![(LIST, failure(403)), (GET, failure(404)), (GET, found)]).await;

    assert!(pods.watch_one("web").until(TIMEOUT, is_running).await.unwrap());
}

#[tokio::test]
async fn a_timeout_differs_from_an_error() {
    let pods = serve(vec![("", list("Running")), ("", list("Pending")), ("", failure(503)), ("", failure(403))]).await;
    let wait = async |timeout| pods.watch(&Selector::ALL).until(timeout, is_running).await;

    assert!(matches!(wait(Duration::ZERO).await, Ok(true)));
    assert!(matches!(wait(Duration::ZERO).await, Ok(false)));
    assert!(matches!(wait(Duration::ZERO).await, Err(Error::Server(_))));
    assert!(matches!(wait(TIMEOUT).await, Err(Error::Forbidden(_))));
}
