//! One agent's session: what concerns its node goes down, what became of it comes up.

use crate::board::Board;
use crate::node_api::{NodeApi, NodeApiError, Welcome};
use skiff_proto::capabilities::CHUNKED_OBJECTS;
use skiff_proto::fleet as pb;
use skiff_proto::news;
use skiff_view::{Key, SharedView};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, watch};
use tonic::{Status, Streaming};

/// How long a node may wait for a server that is behind what the node knows, before it tries the next server.
const CATCH_UP_MAX: Duration = Duration::from_secs(5);
/// An agent that is told nothing hears how far its server is, if that went on. What it acknowledges is what other servers' deletions may wait for.
const PROGRESS: Duration = Duration::from_secs(1);
/// How long a new node waits for its range of pod addresses.
const SUBNET_MAX: Duration = Duration::from_secs(15);

type ToAgent = mpsc::Sender<Result<pb::ToAgent, Status>>;

fn stopping<E>(_: E) -> Status {
    Status::unavailable("this server is stopping")
}

/// What a node hears whose Node was deleted.
pub fn removed(node: &str) -> String {
    format!(
        "the node {node:?} is not part of this cluster any more: its Node was deleted. To take it in again, start its agent with a token \
         (skiff token create)"
    )
}

/// What sessions need of their server.
#[derive(Clone)]
pub struct Sessions {
    pub view: SharedView,
    pub board: Board,
    /// What the cluster is like.
    pub welcome: watch::Receiver<Welcome>,
    pub api: Arc<dyn NodeApi>,
}

/// Runs a session until the agent goes, or is to.
pub async fn run(
    sessions: Sessions,
    node: String,
    mut from_agent: Streaming<pb::FromAgent>,
    to_agent: ToAgent,
) -> Result<(), Status> {
    let first = from_agent.message().await?.and_then(|m| m.message);
    let Some(pb::from_agent::Message::Register(register)) = first else {
        return Err(Status::invalid_argument("a session begins with Register"));
    };
    if register.node != node {
        let why = format!("the certificate is of node {node}, not {}", register.node);
        return Err(Status::permission_denied(why));
    }
    sessions.api.register(node.clone(), register.node_json.to_vec()).await?;
    let (pod_cidr, seen_at) = subnet(&sessions.view, &node).await?;
    catch_up(&sessions.board, register.revision.max(seen_at)).await?;
    let chunked = register.capabilities.iter().any(|capability| capability == CHUNKED_OBJECTS);
    let down = tell(&sessions.board, sessions.welcome.clone(), &node, &pod_cidr, chunked, &to_agent);
    let up = listen(&*sessions.api, &node, from_agent, &to_agent);
    tokio::select! { result = down => result, result = up => result }
}

/// The leader gives every node a subnet of each family (here with a comma between); this waits until it has, and says at which revision it was seen.
async fn subnet(view: &SharedView, node: &str) -> Result<(String, u64), Status> {
    let mut revision = view.revision.clone();
    let key = Key::new("", node);
    let given = || {
        let view = view.read();
        let spec = view.nodes.get(&key)?.spec.as_ref()?;
        let cidr = spec.pod_cidrs.as_ref().map(|all| all.join(",")).or(spec.pod_cidr.clone());
        cidr.map(|cidr| (cidr, view.revision))
    };
    let wait = async {
        loop {
            revision.borrow_and_update();
            if let Some(given) = given() {
                return Ok(given);
            }
            revision.changed().await.map_err(stopping)?;
        }
    };
    let late = |_| Status::unavailable("the node got no subnet within 15 s; is there a leader?");
    tokio::time::timeout(SUBNET_MAX, wait).await.map_err(late)?
}

/// A node that comes from another server may know more than this one does yet: what it is told must not lead it back.
async fn catch_up(board: &Board, known: u64) -> Result<(), Status> {
    let mut revision = board.revision();
    match tokio::time::timeout(CATCH_UP_MAX, revision.wait_for(|now| *now >= known)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(ended)) => Err(stopping(ended)),
        // Another server may know more; a node that hears this from all of them (a backup was restored) begins anew.
        Err(_) => Err(Status::out_of_range(format!("this server has not caught up with revision {known} yet"))),
    }
}

/// What the cluster is like, as a node wants to know it.
fn welcome(pod_cidr: &str, welcome: &Welcome) -> pb::Welcome {
    let Welcome { service_cidr, cluster_cidr, cluster_dns, cluster_domain, servers, ca, issuer } = welcome.clone();
    let pod_cidr = pod_cidr.to_owned();
    pb::Welcome { pod_cidr, service_cidr, cluster_cidr, cluster_dns, cluster_domain, servers, ca, issuer }
}

/// Sends what concerns the node: all of it first, then each change.
async fn tell(
    board: &Board,
    mut welcomes: watch::Receiver<Welcome>,
    node: &str,
    pod_cidr: &str,
    chunked: bool,
    to_agent: &ToAgent,
) -> Result<(), Status> {
    let mut ear = board.listen(node);
    let mut mark = None;
    let mut welcomed = false;
    let (mut told_to, mut told_at) = (0, Instant::now());
    let mut reached = board.revision();
    loop {
        ear.begin();
        if !std::mem::replace(&mut welcomed, true) || welcomes.has_changed().map_err(stopping)? {
            let now = welcome(pod_cidr, &welcomes.borrow_and_update());
            send(to_agent, pb::to_agent::Message::Welcome(now)).await?;
        }
        let Some(told) = board.since(node, mark) else { return Err(Status::unauthenticated(removed(node))) };
        mark = Some(told.mark);
        if told.whole || !told.objects.is_empty() || told.revision > told_to && told_at.elapsed() >= PROGRESS {
            (told_to, told_at) = (told.revision, Instant::now());
            for message in news::messages(told.revision, &told.objects, told.whole, chunked) {
                send(to_agent, pb::to_agent::Message::Objects(message)).await?;
            }
        }
        tokio::select! {
            goes_on = ear.news() => if !goes_on { return Err(stopping(())) },
            further = further(&mut reached, told_to, told_at) => if !further { return Err(stopping(())) },
            changed = welcomes.changed() => {
                changed.map_err(stopping)?;
                // Not sent yet.
                welcomes.mark_changed();
            }
        }
    }
}

/// Returns when the server has gone on since, and it was told a while ago; false when the server stops. Cancel safe.
async fn further(reached: &mut watch::Receiver<u64>, told_to: u64, told_at: Instant) -> bool {
    if reached.wait_for(|now| *now > told_to).await.is_err() {
        return false;
    }
    tokio::time::sleep_until((told_at + PROGRESS).into()).await;
    true
}

/// Takes in what the agent reports. Reports of one pod stay in order; a report that is refused is the agent's to repeat with its next state.
async fn listen(
    api: &dyn NodeApi,
    node: &str,
    mut from_agent: Streaming<pb::FromAgent>,
    to_agent: &ToAgent,
) -> Result<(), Status> {
    while let Some(message) = from_agent.message().await? {
        let Some(message) = message.message else { continue };
        match take(api, node.to_owned(), message).await {
            Ok(Some(answer)) => send(to_agent, answer).await?,
            Ok(None) => {}
            Err(NodeApiError::Refused(why)) => tracing::info!("a report of a node was refused: {why}"),
            // The agent repeats everything when it connects again.
            Err(NodeApiError::Unavailable(why)) => return Err(Status::unavailable(why)),
        }
    }
    Ok(())
}

async fn take(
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
        // News, not state: nobody waits for it.
        Message::Event(event) => drop(tokio::spawn(api.event(node, event))),
        Message::Token(request) => {
            let id = request.id;
            let answer = match api.token(node, request).await {
                Ok((token, expires_unix)) => pb::TokenAnswer { id, token, expires_unix, error: String::new() },
                Err(e) => pb::TokenAnswer { id, error: e.to_string(), ..Default::default() },
            };
            return Ok(Some(pb::to_agent::Message::Token(answer)));
        }
    }
    Ok(None)
}

async fn send(to_agent: &ToAgent, message: pb::to_agent::Message) -> Result<(), Status> {
    let message = pb::ToAgent { message: Some(message) };
    to_agent.send(Ok(message)).await.map_err(|_| Status::cancelled("the agent went away"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::beats::{Beats, Detector};
    use skiff_api::object::News;
    use skiff_view::{Key, Resource};

    fn object(plural: &str, name: &str, revision: u64) -> News {
        let metadata = format!(r#"{{"name": "{name}", "uid": "{name}", "resourceVersion": "{revision}"}}"#);
        let status = r#"{"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]}"#;
        let json = format!(r#"{{"metadata": {metadata}, "status": {status}}}"#);
        News::Object {
            resource: Resource::new("", "v1", plural),
            key: Key::new("", name),
            json: Some(json.into_bytes()),
        }
    }

    /// An agent hears at once what concerns it. Of anything else it hears how far its server is, a while later, because deletions at other servers may wait for that; and
    /// then nothing more, for as long as nothing happens.
    #[tokio::test]
    async fn an_agent_hears_what_concerns_it_and_how_far_its_server_is() {
        let (view, publisher, news) = SharedView::new();
        let publisher = Arc::new(publisher);
        let feed = async |batch: Vec<News>| {
            let guard = |_: &Key, work: &mut dyn FnMut()| {
                work();
                true
            };
            skiff_view::follow(futures_util::stream::iter(batch), publisher.clone(), guard).await;
        };
        let board = Board::default();
        let keeping = board.clone().keep(
            view,
            Arc::new(|_| Some(b"{}".to_vec())),
            news.subscribe(),
            Arc::new(Beats::new(Detector::default())),
        );
        let keeping = tokio::spawn(keeping);
        feed(vec![News::Reset, object("nodes", "n1", 4), News::Reached(4)]).await;
        catch_up(&board, 4).await.unwrap();
        let (send, mut heard) = mpsc::channel(8);
        let (_welcome, welcomes) = watch::channel(Welcome::default());
        let telling = tokio::spawn(async move { tell(&board, welcomes, "n1", "10.42.0.0/24", true, &send).await });
        let mut next = async || {
            let message = tokio::time::timeout(PROGRESS * 10, heard.recv()).await.unwrap().unwrap().unwrap();
            match message.message.unwrap() {
                pb::to_agent::Message::Objects(told) => {
                    let told = news::Hearing::default().take(told).unwrap().unwrap();
                    let names: Vec<_> = told.objects.iter().map(|object| object.name.clone()).collect();
                    format!("{} {} whole={}", told.revision, names.join(","), told.whole)
                }
                pb::to_agent::Message::Welcome(welcome) => format!("welcome {}", welcome.pod_cidr),
                pb::to_agent::Message::Token(_) => "a token".into(),
            }
        };
        assert_eq!(next().await, "welcome 10.42.0.0/24");
        assert_eq!(next().await, "4 n1 whole=true");
        feed(vec![object("nodes", "n2", 5), News::Reached(5)]).await;
        assert_eq!(next().await, "5 n2 whole=false");
        let begun = Instant::now();
        feed(vec![object("namespaces", "other", 6), News::Reached(6)]).await;
        assert_eq!(next().await, "6  whole=false");
        assert!(begun.elapsed() >= PROGRESS / 2, "not at each revision");
        assert!(tokio::time::timeout(PROGRESS * 2, next()).await.is_err(), "nothing happens, and nothing is said");
        telling.abort();
        keeping.abort();
    }
}
