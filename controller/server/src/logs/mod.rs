//! Serves the merged logs of present and deleted pods, from all nodes. See [`skiff_logs`].

mod node;

use crate::ServerState;
use crate::messaging::response::Reply;
use crate::messaging::router::{Call, Router};
use axum::body::Body;
use futures_util::future::FutureExt as _;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use skiff_api::status::Status;
use skiff_apiserver::{Account, Permission, PermissionCheck};
use skiff_logs::{Event, Follow, Incarnation, NodeQuery, Query, Record};
use skiff_objects::selector::LabelSelector;
use skiff_routes::Stream;
use skiff_types::meta;
use std::collections::{BTreeSet, HashMap};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

/// Records that are ready at once share a chunk of the response, until it has this size.
const CHUNK_BYTES: usize = 32 << 10;
/// The buffers for one node: its stream, the HTTP client, and the longest line.
const NODE_BYTES: usize = 1 << 20;
/// How often a follower looks for nodes that have joined.
const NODES_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) fn routes(router: &mut Router<ServerState>) {
    router.reply(&skiff_routes::logs::MERGED, respond);
}

fn permission(verb: &str, resource: &str, namespace: &str, name: &str) -> Permission {
    Permission {
        verb: verb.into(),
        group: String::new(),
        resource: resource.into(),
        namespace: namespace.into(),
        name: name.into(),
    }
}

async fn respond(call: Call<ServerState, Query, String>) -> Result<Reply<Stream>, Status> {
    let Call { server, parameters: namespace, request: query, may, head } = call;
    LabelSelector::parse(&query.label_selector).map_err(|error| Status::bad_request(error.to_string()))?;

    let may_list = may(permission("list", "pods", &namespace, "")).await;
    if !may_list && (query.pod.is_empty() || !query.label_selector.is_empty()) {
        let message =
            format!("selecting logs by label requires permission to list pods in the namespace {namespace:?}");
        return Err(Status::forbidden("", "", "", &message));
    }
    if !query.pod.is_empty() && !may(permission("get", "pods/log", &namespace, &query.pod)).await {
        let message = format!("reading its log requires permission to get pods/log in the namespace {namespace:?}");
        return Err(Status::forbidden("", "pods", &query.pod, &message));
    }

    let api = server.api.get().ok_or_else(|| Status::service_unavailable("this server is starting; try again"))?;
    let (object, revision) = api.namespace_with_origin(&namespace).await?;
    let incarnation = Incarnation { revision, created: meta::creation_timestamp(&object).unwrap_or_default() };
    let request = NodeQuery { namespace: namespace.clone(), incarnation, query };

    let access = Access { may, may_list, namespace, pods: HashMap::new() };
    let account = Account::of(&head.extensions)?;
    let records = gather(server.clone(), api.clone(), request, account).await?;
    let permitted = stream::unfold((records, access), next_permitted).fuse().boxed();
    let chunks = stream::unfold(permitted, next_chunk).map(Ok::<_, Infallible>);
    Ok(Reply::stream("text/plain; charset=utf-8", Body::from_stream(chunks)))
}

type Records = BoxStream<'static, Record>;

async fn next_chunk(mut records: Records) -> Option<(Vec<u8>, Records)> {
    let mut chunk = Vec::new();
    records.next().await?.write(&mut chunk);
    while chunk.len() < CHUNK_BYTES
        && let Some(Some(record)) = records.next().now_or_never()
    {
        record.write(&mut chunk);
    }

    chunk.shrink_to_fit();
    Some((chunk, records))
}

fn node_names(server: &ServerState) -> BTreeSet<String> {
    server.view.read().nodes.iter().map(|(key, _)| key.name.clone()).collect()
}

/// The records of all nodes.
async fn gather(
    server: Arc<ServerState>,
    api: skiff_apiserver::ApiServer,
    request: NodeQuery,
    account: Account,
) -> Result<Records, Status> {
    let nodes = node_names(&server);
    account.hold(nodes.len() * NODE_BYTES).await?;

    let is_endless = request.query.follow == Follow::Always;
    let of_node = move |name: String| node::records(api.clone(), name, request.clone());
    let merged = skiff_logs::merge(nodes.iter().cloned().map(&of_node).collect());
    if !is_endless {
        return Ok(merged.boxed());
    }

    let joined = stream::unfold((server, nodes), async |(server, mut known)| {
        tokio::time::sleep(NODES_INTERVAL).await;
        let mut joined = node_names(&server);
        joined.retain(|name| known.insert(name.clone()));
        Some((stream::iter(joined), (server, known)))
    });
    let of_joined_node = move |node: String| {
        let account = account.clone();
        let records = of_node(node.clone());
        let reserved = async move {
            match account.hold(NODE_BYTES).await {
                Ok(()) => records,
                Err(status) => {
                    stream::iter([Record::Event(Event::Unavailable { node, reason: status.message })]).boxed()
                }
            }
        };
        reserved.flatten_stream().boxed()
    };
    let later = joined.flatten().flat_map_unordered(None, of_joined_node);
    let later = later.filter(|record| std::future::ready(*record != Record::Event(Event::CaughtUp)));
    Ok(stream::select(merged, later).boxed())
}

/// Authorizes each pod when a node announces it.
struct Access {
    may: PermissionCheck,
    may_list: bool,
    namespace: String,
    /// Whether the requester may read a pod's log, by UID.
    pods: HashMap<String, bool>,
}

async fn next_permitted((mut records, mut access): (Records, Access)) -> Option<(Record, (Records, Access))> {
    loop {
        let record = match records.next().await? {
            Record::Line(line) if access.pods.get(&line.uid) != Some(&true) => continue,
            // A node announces its pods again after a reconnect.
            Record::Event(Event::Pod(pod)) if access.pods.contains_key(&pod.uid) => continue,
            Record::Event(Event::Pod(mut pod)) => {
                let is_permitted = (access.may)(permission("get", "pods/log", &access.namespace, &pod.name)).await;
                access.pods.insert(pod.uid.clone(), is_permitted);
                if !access.may_list {
                    pod.labels.clear();
                }
                Record::Event(if is_permitted { Event::Pod(pod) } else { Event::Denied { pod: pod.name } })
            }
            other => other,
        };
        return Some((record, (records, access)));
    }
}
