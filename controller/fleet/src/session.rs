//! One agent's session: streams its node's objects down, and applies its status reports.

use crate::heartbeats::Heartbeats;
use crate::interest::NoUpdate;
use crate::node_api::{NodeApi, NodeApiError, Welcome};
use crate::publisher::Publisher;
use crate::report_order;
use futures_util::StreamExt as _;
use futures_util::future::try_join_all;
use skiff_proto::capabilities::CHUNKED_OBJECTS;
use skiff_proto::fleet as pb;
use skiff_proto::object_updates;
use skiff_view::{Key, Resource, SharedView};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, watch};
use tonic::{Status, Streaming};

/// How long a node waits for a lagging server to catch up before it tries the next one.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which an idle agent is sent the server's revision, if it advanced. Deletions on other servers may wait
/// for its acknowledgement. In a large cluster, this update also carries the changes that wake no session.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The same for thousands of nodes, whose updates and acknowledgements would take most of a CPU.
const SLOW_PROGRESS_INTERVAL: Duration = Duration::from_secs(3);
/// How long a new node waits for its pod CIDR.
const POD_CIDR_TIMEOUT: Duration = Duration::from_secs(15);
/// The most reports of one node that are applied concurrently.
const CONCURRENT_REPORTS_MAX: usize = 64;

type ToAgent = mpsc::Sender<Result<pb::ToAgent, Status>>;

fn server_stopping<E>(_: E) -> Status {
    Status::unavailable("this server is stopping")
}

/// The error message for a node whose Node object was deleted.
pub fn removed(node: &str) -> String {
    format!(
        "node {node:?} is no longer part of this cluster: its Node was deleted. To rejoin, start its agent with a token (skiff token create)"
    )
}

/// The server state that sessions share.
#[derive(Clone)]
pub struct Sessions {
    pub view: SharedView,
    pub fleet_publisher: Publisher,
    /// The cluster settings.
    pub welcome: watch::Receiver<Welcome>,
    pub api: Arc<dyn NodeApi>,
}

/// Runs a session until the agent disconnects or is rejected.
pub async fn run(
    sessions: Sessions,
    heartbeats: &Heartbeats,
    node: String,
    mut from_agent: Streaming<pb::FromAgent>,
    to_agent: ToAgent,
) -> Result<(), Status> {
    let first = from_agent.message().await?.and_then(|envelope| envelope.message);
    let Some(pb::from_agent::Message::Register(register)) = first else {
        return Err(Status::invalid_argument("the first message of a session must be Register"));
    };
    if register.node != node {
        let reason = format!("the certificate belongs to node {node}, not {}", register.node);
        return Err(Status::permission_denied(reason));
    }

    sessions.api.register(node.clone(), register.node_json.to_vec()).await?;
    let (pod_cidr, seen_at) = wait_for_pod_cidr(&sessions.view, &node).await?;
    catch_up(&sessions.fleet_publisher, register.revision.max(seen_at)).await?;
    wait_for_kinds(&sessions.fleet_publisher, &sessions.api.loaded_resources().await?).await?;

    let is_chunked = register.capabilities.iter().any(|capability| capability == CHUNKED_OBJECTS);
    let updates = send_updates(
        &sessions.fleet_publisher,
        heartbeats,
        sessions.welcome.clone(),
        &node,
        &pod_cidr,
        is_chunked,
        &to_agent,
    );
    let reports = receive_reports(&*sessions.api, &node, from_agent, &to_agent);
    tokio::select! { result = updates => result, result = reports => result }
}

/// Waits until the leader assigns the node's pod CIDRs. Returns them comma-separated, with the revision at which they
/// were seen.
async fn wait_for_pod_cidr(view: &SharedView, node: &str) -> Result<(String, u64), Status> {
    let mut revision = view.revision.clone();
    let key = Key::new("", node);
    let assigned = || {
        let view = view.read();
        let spec = view.nodes.get(&key)?.spec.as_ref()?;
        let cidr = spec.pod_cidrs.as_ref().map(|cidrs| cidrs.join(",")).or(spec.pod_cidr.clone());
        cidr.map(|cidr| (cidr, view.revision))
    };

    let wait = async {
        loop {
            revision.borrow_and_update();
            if let Some(assigned) = assigned() {
                return Ok(assigned);
            }
            revision.changed().await.map_err(server_stopping)?;
        }
    };
    let timeout_error =
        |_| Status::unavailable("no pod CIDR was assigned within 15 s; check that the cluster has a leader");
    tokio::time::timeout(POD_CIDR_TIMEOUT, wait).await.map_err(timeout_error)?
}

/// Waits until this server reaches the node's revision. A node from another server may be ahead, and must not be sent
/// older state.
async fn catch_up(fleet_publisher: &Publisher, node_revision: u64) -> Result<(), Status> {
    let mut revision = fleet_publisher.revision();
    match tokio::time::timeout(CATCH_UP_TIMEOUT, revision.wait_for(|current| *current >= node_revision)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(server_stopping(error)),
        // Another server may be further ahead. If all respond like this (after a restore), the node resyncs from
        // scratch.
        Err(_) => Err(Status::out_of_range(format!("this server has not caught up with revision {node_revision} yet"))),
    }
}

/// Waits until the objects of all these resources are published. A server that has just started reaches the node's
/// revision before it has parsed the CRDs, and its snapshot would then delete the node's Gateways and middlewares.
async fn wait_for_kinds(fleet_publisher: &Publisher, resources: &[Resource]) -> Result<(), Status> {
    let mut view = fleet_publisher.view();
    match tokio::time::timeout(CATCH_UP_TIMEOUT, view.wait_for(|view| view.has_kinds(resources))).await {
        Ok(published) => published.map(drop).map_err(server_stopping),
        Err(_) => Err(Status::unavailable("this server has not loaded the custom resources yet")),
    }
}

/// Builds the Welcome message.
fn welcome(pod_cidr: &str, welcome: &Welcome) -> pb::Welcome {
    let Welcome { service_cidr, cluster_cidr, cluster_dns, cluster_domain, servers, ca, issuer } = welcome.clone();
    let pod_cidr = pod_cidr.to_owned();
    pb::Welcome { pod_cidr, service_cidr, cluster_cidr, cluster_dns, cluster_domain, servers, ca, issuer }
}

/// Sends the node's objects: a full snapshot first, then each change.
async fn send_updates(
    fleet_publisher: &Publisher,
    heartbeats: &Heartbeats,
    mut welcomes: watch::Receiver<Welcome>,
    node: &str,
    pod_cidr: &str,
    is_chunked: bool,
    to_agent: &ToAgent,
) -> Result<(), Status> {
    let mut subscription = fleet_publisher.subscribe(node);
    let mut mark = None;
    let mut is_welcomed = false;
    let mut sent_revision = 0;
    let mut sent_at = Instant::now();
    let mut published_revision = fleet_publisher.revision();

    loop {
        subscription.mark_seen();
        if !is_welcomed || welcomes.has_changed().map_err(server_stopping)? {
            is_welcomed = true;
            let message = welcome(pod_cidr, &welcomes.borrow_and_update());
            send(to_agent, pb::to_agent::Message::Welcome(message)).await?;
        }

        let update = match fleet_publisher.since(node, mark) {
            Ok(update) => update,
            Err(NoUpdate::Removed) => return Err(Status::unauthenticated(removed(node))),
            // The pod's next version follows, but may wake no session.
            Err(NoUpdate::Outdated) => match tokio::time::timeout(PROGRESS_INTERVAL, subscription.changed()).await {
                Ok(false) => return Err(server_stopping(())),
                Ok(true) | Err(_) => continue,
            },
        };
        mark = Some(update.mark);

        let is_progress_due = update.revision > sent_revision && sent_at.elapsed() >= PROGRESS_INTERVAL;
        if update.full || !update.objects.is_empty() || is_progress_due {
            sent_revision = update.revision;
            sent_at = Instant::now();
            for message in object_updates::messages(update.revision, &update.objects, update.full, is_chunked) {
                send(to_agent, pb::to_agent::Message::Objects(message)).await?;
            }
        }

        let progress =
            progress_due(&mut published_revision, sent_revision, sent_at, || heartbeats.allows_slow_progress(node));
        tokio::select! {
            is_open = subscription.changed() => if !is_open { return Err(server_stopping(())) },
            is_running = progress => if !is_running { return Err(server_stopping(())) },
            changed = welcomes.changed() => {
                changed.map_err(server_stopping)?;
                // Not sent yet.
                welcomes.mark_changed();
            }
        }
    }
}

/// Waits until the revision has advanced and the progress interval has passed. Returns false when the server stops.
/// Cancel safe.
async fn progress_due(
    published_revision: &mut watch::Receiver<u64>,
    sent_revision: u64,
    sent_at: Instant,
    is_slow: impl FnOnce() -> bool,
) -> bool {
    // Sleep first, so that the next revision of a busy cluster wakes no session.
    tokio::time::sleep_until((sent_at + PROGRESS_INTERVAL).into()).await;
    if is_slow() {
        tokio::time::sleep_until((sent_at + SLOW_PROGRESS_INTERVAL).into()).await;
    }

    published_revision.wait_for(|current| *current > sent_revision).await.is_ok()
}

/// Applies the agent's reports. Those of different pods that have arrived together are written concurrently, so that
/// they share a sync of the store's log.
async fn receive_reports(
    api: &dyn NodeApi,
    node: &str,
    from_agent: Streaming<pb::FromAgent>,
    to_agent: &ToAgent,
) -> Result<(), Status> {
    let mut batches = from_agent.ready_chunks(CONCURRENT_REPORTS_MAX);
    while let Some(batch) = batches.next().await {
        // What arrived before the stream failed still counts.
        let failure = batch.iter().find_map(|report| report.as_ref().err().cloned());
        let reports = batch.into_iter().map_while(Result::ok).filter_map(|report| report.message);
        for stage in report_order::stages(reports.collect()) {
            try_join_all(stage.into_iter().map(|reports| apply_in_order(api, node, reports, to_agent))).await?;
        }
        failure.map_or(Ok(()), Err)?;
    }
    Ok(())
}

/// The agent repeats a rejected report with its next status.
async fn apply_in_order(
    api: &dyn NodeApi,
    node: &str,
    reports: Vec<pb::from_agent::Message>,
    to_agent: &ToAgent,
) -> Result<(), Status> {
    for message in reports {
        match apply_report(api, node.to_owned(), message).await {
            Ok(Some(response)) => send(to_agent, response).await?,
            Ok(None) => {}
            Err(NodeApiError::Rejected(reason)) => tracing::info!(node, "rejected a node report: {reason}"),
            // The agent resends everything after reconnecting.
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

async fn apply_report(
    api: &dyn NodeApi,
    node: String,
    message: pb::from_agent::Message,
) -> Result<Option<pb::to_agent::Message>, NodeApiError> {
    use pb::from_agent::Message;
    match message {
        Message::Register(register) => api.register(node, register.node_json.to_vec()).await?,
        Message::NodeStatus(status) => api.node_status(node, status.status_json.to_vec()).await?,
        Message::PodStatus(status) => api.pod_status(node, status).await?,
        Message::PodGone(gone) => api.pod_gone(node, gone).await?,
        Message::VolumeGone(gone) => api.volume_gone(node, gone).await?,
        // Events are best effort, so do not wait for the write.
        Message::Event(event) => {
            tokio::spawn(api.event(node, event));
        }
        Message::Token(request) => {
            let id = request.id;
            let response = match api.token(node, request).await {
                Ok((token, expires_unix)) => pb::TokenAnswer { id, token, expires_unix, error: String::new() },
                Err(error) => pb::TokenAnswer { id, error: error.to_string(), ..Default::default() },
            };
            return Ok(Some(pb::to_agent::Message::Token(response)));
        }
    }
    Ok(None)
}

async fn send(to_agent: &ToAgent, message: pb::to_agent::Message) -> Result<(), Status> {
    let message = pb::ToAgent { message: Some(message) };
    to_agent.send(Ok(message)).await.map_err(|_| Status::cancelled("the agent disconnected"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::heartbeats::FailureDetector;
    use skiff_objects::feed::FeedEvent;

    fn object(plural: &str, name: &str, revision: u64) -> FeedEvent {
        let metadata = format!(r#"{{"name": "{name}", "uid": "{name}", "resourceVersion": "{revision}"}}"#);
        let status = r#"{"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]}"#;
        let json = format!(r#"{{"metadata": {metadata}, "status": {status}}}"#);
        FeedEvent::Object {
            resource: Resource::new("", "v1", plural),
            key: Key::new("", name),
            json: Some(json.into_bytes()),
        }
    }

    /// An agent gets its own changes immediately. For other changes it only gets a delayed progress message, and
    /// nothing while the cluster is idle.
    #[tokio::test]
    async fn agent_receives_own_changes_and_progress() {
        let (view, publisher, changes) = SharedView::new();
        let publisher = Arc::new(publisher);
        let feed = async |batch: Vec<FeedEvent>| {
            let guard = |_: &Key, work: &mut dyn FnMut()| {
                work();
                true
            };
            skiff_view::follow(futures_util::stream::iter(batch), publisher.clone(), guard).await;
        };

        let fleet_publisher = Publisher::new(Arc::new(|_| Some(b"{}".to_vec())));
        let publisher_task = fleet_publisher.clone().run(
            view,
            changes.subscribe(),
            Arc::new(Heartbeats::new(FailureDetector::default())),
        );
        let publisher_task = tokio::spawn(publisher_task);

        feed(vec![FeedEvent::Reset, object("nodes", "n1", 4), FeedEvent::Reached(4)]).await;
        catch_up(&fleet_publisher, 4).await.unwrap();
        let (send, mut receiver) = mpsc::channel(8);
        let (_welcome, welcomes) = watch::channel(Welcome::default());

        let sender_task = tokio::spawn(async move {
            send_updates(
                &fleet_publisher,
                &Heartbeats::new(FailureDetector::default()),
                welcomes,
                "n1",
                "10.42.0.0/24",
                true,
                &send,
            )
            .await
        });

        let mut next = async || {
            let message = skiff_test_support::soon(receiver.recv()).await.unwrap().unwrap();
            match message.message.unwrap() {
                pb::to_agent::Message::Objects(update) => {
                    let update = object_updates::Reassembler::default().push(update).unwrap().unwrap();
                    let names: Vec<_> = update.objects.iter().map(|object| object.name.clone()).collect();
                    format!("{} {} whole={}", update.revision, names.join(","), update.complete)
                }
                pb::to_agent::Message::Welcome(welcome) => format!("welcome {}", welcome.pod_cidr),
                pb::to_agent::Message::Token(_) => "a token".into(),
            }
        };

        assert_eq!(next().await, "welcome 10.42.0.0/24");
        assert_eq!(next().await, "4 n1 whole=true");

        let start = Instant::now();
        feed(vec![object("nodes", "n2", 5), FeedEvent::Reached(5)]).await;
        assert_eq!(next().await, "5 n2 whole=false");

        feed(vec![object("namespaces", "other", 6), FeedEvent::Reached(6)]).await;
        assert_eq!(next().await, "6  whole=false");
        assert!(start.elapsed() >= PROGRESS_INTERVAL, "not at each revision");
        assert!(
            tokio::time::timeout(PROGRESS_INTERVAL * 2, next()).await.is_err(),
            "no update is sent without a change"
        );

        sender_task.abort();
        publisher_task.abort();
    }
}
