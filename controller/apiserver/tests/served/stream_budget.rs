//! Every kind of stream counts against its user's share of the memory budget, for as long as it is open.

use crate::support::Cluster;
use crate::support::wire::{h2, tls};
use anyhow::{Context as _, bail};
use axum::body::Body;
use futures_util::future::BoxFuture;
use futures_util::{SinkExt as _, StreamExt as _};
use http::Request;
use http_body_util::BodyExt as _;
use skiff_api::status::Status;
use skiff_apiserver::ApiLimits;
use skiff_apiserver::node::{Frame, NodeConnector, NodeRequest, NodeStream, channel};
use skiff_identity::{CertPair, Subject};
use skiff_json::json;
use skiff_test_support::{until, with_stopped_clock};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_tungstenite::tungstenite::Message;

const DEFAULT: &str = "/api/v1/namespaces/default";
const EXEC: &str = "pods/app/exec?command=sh&stdin=1&stdout=1";
const WEBSOCKET: &str = "connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\n\
                         sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n";
const SPDY: &str =
    "connection: upgrade\r\nupgrade: SPDY/3.1\r\nx-stream-protocol-version: v4.channel.k8s.io, portforward.k8s.io\r\n";

/// Streams stay open and discard their input. A port begins an HTTP response once it has a request.
struct QuietNodes;

impl NodeConnector for QuietNodes {
    fn open(&self, _: &str, request: NodeRequest) -> BoxFuture<'static, Result<NodeStream, Status>> {
        let (stream, mut agent) = NodeStream::pair();
        tokio::spawn(async move {
            while agent.receive.recv().await.is_some() {
                if matches!(request, NodeRequest::PortForward { .. }) {
                    let data = "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n".into();
                    agent.send.send(Frame { channel: channel::DATA, data }).await.expect("the stream is open");
                }
            }
        });
        Box::pin(async { Ok(stream) })
    }
}

/// A cluster with the pod `app`, in whose namespace every user may do everything.
async fn start(memory_bytes: usize) -> anyhow::Result<Cluster> {
    let limits = ApiLimits { memory_bytes, memory_wait: Duration::from_millis(50), ..ApiLimits::default() };
    let cluster = Cluster::with(limits, Arc::new(QuietNodes)).await?;
    cluster.running_pod("n1", "app").await?;
    cluster.assign_pod_ip("app").await?;

    let group = "rbac.authorization.k8s.io";
    let binding = json!({
        "metadata": {"name": "all"},
        "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "Group", "name": "system:authenticated"}],
    });
    cluster.create(group, "rolebindings", "default", binding).await?;
    Ok(cluster)
}

/// Reads only the status of the response. Returns `None` for 429.
async fn open(
    cluster: &Cluster,
    user: &CertPair,
    path: &str,
    headers: &str,
) -> anyhow::Result<Option<TlsStream<TcpStream>>> {
    let mut stream = tls(cluster, b"http/1.1", Some(user)).await?;
    stream.write_all(format!("GET {DEFAULT}/{path} HTTP/1.1\r\nhost: localhost\r\n{headers}\r\n").as_bytes()).await?;
    let mut status = [0; 12];
    stream.read_exact(&mut status).await?;

    match str::from_utf8(&status[9..])? {
        "101" | "200" => Ok(Some(stream)),
        "429" => Ok(None),
        code => bail!("{path}: {code}"),
    }
}

fn get(path: &str) -> anyhow::Result<Request<Body>> {
    Ok(Request::get(format!("https://localhost{DEFAULT}/{path}")).body(Body::empty())?)
}

#[tokio::test]
async fn service_accounts_fill_one_share_and_others_are_served() -> anyhow::Result<()> {
    let cluster = start(12 << 20).await?;
    let admin = cluster.user("root", Some("system:masters"))?;
    let neighbour = cluster.user("bob", None)?;
    let node = cluster.ca.issue(&Subject::Node { name: "n1".into() })?;

    for (path, headers, streams_max) in [
        ("configmaps?watch=1", "", 24),
        ("configmaps?watch=1", WEBSOCKET, 24),
        ("pods/app/log?follow=1", "", 5),
        ("pods/app/log?follow=1", WEBSOCKET, 5),
        ("pods/app:80/proxy/", "", 3),
        (EXEC, WEBSOCKET, 4),
        (EXEC, SPDY, 2),
        ("pods/app/attach?stdout=1", WEBSOCKET, 4),
        ("pods/app/portforward", SPDY, 3),
    ] {
        let open_as_account = async |number: usize| {
            let headers = format!("{headers}impersonate-user: system:serviceaccount:shop:a{number}\r\n");
            open(&cluster, &admin, path, &headers).await
        };

        // The whole share is free again once the previous row's streams have closed.
        let _streams = until(&format!("{streams_max} streams of {path}"), async || {
            let mut streams = Vec::new();
            while streams.len() < streams_max
                && let Some(stream) = open_as_account(streams.len()).await?
            {
                streams.push(stream);
            }
            Ok((streams.len() == streams_max).then_some(streams))
        })
        .await?;
        assert!(open_as_account(streams_max).await?.is_none(), "{path} {headers}");

        for other in [&admin, &neighbour, &node] {
            until("another user's stream", async || Ok(open(&cluster, other, path, headers).await?.is_some())).await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn an_operator_gets_an_event_on_each_of_hundreds_of_watches() -> anyhow::Result<()> {
    let cluster = start(ApiLimits::default().memory_bytes).await?;
    let operator = cluster.user("operator", None)?;
    let mut watches = Vec::new();
    for _ in 0..3 {
        let mut connection = h2(&cluster, Some(&operator), None).await?;
        for _ in 0..200 {
            let watch = connection.send_request(get("configmaps?watch=1")?).await?;
            assert_eq!(watch.status(), 200);
            watches.push(watch);
        }
    }

    let map = json!({"metadata": {"name": "m"}, "data": {"a": "x".repeat(20_000)}});
    cluster.create("", "configmaps", "default", map).await?;
    let reads = watches.iter_mut().map(async |watch| {
        while !watch.frame().await.context("the watch ended")??.data_ref().is_some_and(|data| data.ends_with(b"\n")) {}
        anyhow::Ok(())
    });
    futures_util::future::try_join_all(reads).await?;
    Ok(())
}

/// A watch holds decrypted copies of its initial events, and a response holds a copy of its object.
#[tokio::test]
async fn unread_secrets_count_by_their_size() -> anyhow::Result<()> {
    for path in ["secrets?watch=1", "secrets/s0"] {
        let cluster = start(16 << 20).await?;
        for number in 0..4 {
            let secret =
                json!({"metadata": {"name": format!("s{number}")}, "stringData": {"a": "x".repeat(450 << 10)}});
            cluster.create("", "secrets", "default", secret).await?;
        }

        let mut connection = h2(&cluster, Some(&cluster.user("ann", None)?), Some(1 << 10)).await?;
        let mut unread = Vec::new();
        // A stalled connection may also be closed.
        while let Ok(response) = connection.send_request(get(path)?).await
            && response.status() != 429
        {
            assert_eq!(response.status(), 200);
            unread.push(response);
            assert!(unread.len() <= 8, "{path}");
        }
        assert!(!unread.is_empty(), "{path}");
    }
    Ok(())
}

#[tokio::test]
async fn a_stalled_watch_keeps_compacted_events_only_within_its_share() -> anyhow::Result<()> {
    for (count, last_event) in [(10, "\"m9\""), (50, "\"code\":410")] {
        let cluster = start(16 << 20).await?;
        let mut connection = h2(&cluster, Some(&cluster.user("ann", None)?), Some(16 << 10)).await?;
        let watch = connection.send_request(get("configmaps?watch=1")?).await?;
        for number in 0..count {
            let map = json!({"metadata": {"name": format!("m{number}")}, "data": {"a": "x".repeat(100 << 10)}});
            cluster.create("", "configmaps", "default", map).await?;
        }

        cluster.server.store().compact(cluster.server.objects().revision(), false).await?;
        with_stopped_clock(tokio::time::advance(Duration::from_secs(6))).await;

        let chunks = watch.into_body().into_data_stream().map(|chunk| chunk.map_err(std::io::Error::other));
        let mut lines = tokio_util::io::StreamReader::new(chunks).lines();
        let mut last = String::new();
        for _ in 0..count {
            last = lines.next_line().await?.unwrap_or(last);
        }
        assert!(last.contains(last_event), "{last:.200}");
    }
    Ok(())
}

#[tokio::test]
async fn websocket_input_counts_by_its_largest_message() -> anyhow::Result<()> {
    let cluster = start(16 << 20).await?;
    let stream = tls(&cluster, b"http/1.1", Some(&cluster.user("ann", None)?)).await?;
    let (mut socket, _) = tokio_tungstenite::client_async(format!("wss://localhost{DEFAULT}/{EXEC}"), stream).await?;
    let mut deliver = async |bytes: usize| {
        socket.send(Message::binary(vec![channel::STDIN; bytes])).await?;
        socket.send(Message::Ping("".into())).await?;
        while !socket.next().await.context("the server closed the connection")??.is_pong() {}
        anyhow::Ok(())
    };

    for _ in 0..6 {
        deliver(1 << 20).await?;
    }
    assert!(deliver(4 << 20).await.is_err());
    Ok(())
}

#[tokio::test]
async fn each_forwarded_connection_counts() -> anyhow::Result<()> {
    let cluster = start(8 << 20).await?;
    let stream = tls(&cluster, b"http/1.1", Some(&cluster.user("ann", None)?)).await?;
    let url = format!("wss://localhost{DEFAULT}/pods/app/portforward?ports=1,2,3,4");
    let (mut socket, _) = tokio_tungstenite::client_async(url, stream).await?;

    // The first eight messages name the ports of the channels.
    let error = socket.by_ref().skip(8).next().await.context("the server closed the connection")??.into_data();
    assert!(String::from_utf8_lossy(&error).contains("memory budget has no room for \"ann\""), "{error:?}");
    Ok(())
}
