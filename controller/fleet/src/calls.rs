//! Reverse streams to a node for logs, exec, attach and port-forward. The server sends a call and the agent opens a
//! stream with its ID, so nodes behind NAT work.

use parking_lot::Mutex;
use skiff_proto::fleet as pb;
use std::collections::HashMap;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::Instant;

/// Frames buffered in each direction, on top of the HTTP/2 window. The API server's memory budget assumes few.
const BUFFERED_FRAMES: usize = 2;
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// A running agent replaces a broken call stream well within this time.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a stream could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error("node {0} is not connected to this server")]
    NotConnected(String),
    #[error("node {0} did not open the stream within 5 s")]
    Timeout(String),
}

/// Both directions of an open stream.
pub struct CallStream {
    pub send: mpsc::Sender<pb::Frame>,
    pub receive: mpsc::Receiver<pb::Frame>,
    pub cancel_handle: CancelHandle,
}

/// A handle to cancel a stream on the agent.
pub struct CancelHandle {
    id: String,
    /// Weak, because a call stream that was replaced must end, so that an agent that still uses it reconnects.
    agent: mpsc::WeakSender<Result<pb::Call, tonic::Status>>,
}

impl CancelHandle {
    /// Cancels the stream out of band, because it may be blocked in both directions.
    pub async fn cancel(self) {
        let Some(agent) = self.agent.upgrade() else { return };
        let _ = agent.send(Ok(pb::Call { id: self.id, kind: None, over: true })).await;
    }
}

/// Frames to the agent, and from it.
type Frames = (mpsc::Sender<pb::Frame>, mpsc::Receiver<pb::Frame>);

type CallSender = mpsc::Sender<Result<pb::Call, tonic::Status>>;

/// An agent's latest call stream.
struct Listener {
    sender: CallSender,
    /// Set by the first call that finds the stream closed, so that a node that stays down delays callers only once.
    reconnect_deadline: Option<Instant>,
}

/// Agents that listen for calls, and calls that wait for their stream.
pub struct Calls {
    agents: Mutex<HashMap<String, Listener>>,
    agent_connected: Notify,
    /// By call ID: the node that may open the stream, and the waiting caller.
    waiting: Mutex<HashMap<String, (String, oneshot::Sender<Frames>)>>,
    /// Distinguishes this process's call IDs from those of other servers and earlier runs.
    incarnation: u64,
    next_call_number: AtomicU64,
}

impl Default for Calls {
    fn default() -> Self {
        let incarnation = RandomState::new().build_hasher().finish();
        Calls {
            agents: Mutex::default(),
            agent_connected: Notify::new(),
            waiting: Mutex::default(),
            incarnation,
            next_call_number: AtomicU64::new(0),
        }
    }
}

impl Calls {
    /// Registers an agent's call stream, replacing any earlier one of its node.
    pub fn listen(&self, node: &str) -> mpsc::Receiver<Result<pb::Call, tonic::Status>> {
        let (sender, receiver) = mpsc::channel(64);
        self.agents.lock().insert(node.to_owned(), Listener { sender, reconnect_deadline: None });
        self.agent_connected.notify_waiters();
        receiver
    }

    /// Returns a node's open call stream. With `may_wait`, an agent that has lost it gets time to reconnect.
    async fn sender(&self, node: &str, may_wait: bool) -> Option<CallSender> {
        loop {
            let connected = self.agent_connected.notified();
            let deadline = match self.agents.lock().get_mut(node)? {
                agent if !agent.sender.is_closed() => return Some(agent.sender.clone()),
                agent if may_wait => *agent.reconnect_deadline.get_or_insert(Instant::now() + RECONNECT_TIMEOUT),
                _ => return None,
            };

            tokio::time::timeout_at(deadline, connected).await.ok()?;
        }
    }

    /// Requests a stream from a node.
    pub async fn open(&self, node: &str, kind: pb::call::Kind) -> Result<CallStream, CallError> {
        // Requests to the kubelet API include health checks, which must fail at once.
        let may_wait = !matches!(kind, pb::call::Kind::Http(_));
        let agent = self.sender(node, may_wait).await.ok_or_else(|| CallError::NotConnected(node.into()))?;

        let number = self.next_call_number.fetch_add(1, Ordering::Relaxed);
        let id = format!("{node}/{:x}/{number}", self.incarnation);
        let (caller, opened) = oneshot::channel();
        self.waiting.lock().insert(id.clone(), (node.to_owned(), caller));

        let call = pb::Call { id: id.clone(), kind: Some(kind), over: false };
        let result = match agent.send(Ok(call)).await {
            Err(_) => Err(CallError::NotConnected(node.into())),
            Ok(()) => match tokio::time::timeout(OPEN_TIMEOUT, opened).await {
                Ok(Ok((send, receive))) => {
                    let cancel_handle = CancelHandle { id: id.clone(), agent: agent.downgrade() };
                    Ok(CallStream { send, receive, cancel_handle })
                }
                _ => Err(CallError::Timeout(node.into())),
            },
        };
        self.waiting.lock().remove(&id);
        result
    }

    /// Connects an agent's stream to its call. Returns `None` unless that call is waiting for this node.
    pub fn opened(&self, node: &str, id: &str) -> Option<(mpsc::Receiver<pb::Frame>, mpsc::Sender<pb::Frame>)> {
        let mut waiting = self.waiting.lock();
        if waiting.get(id).is_none_or(|(expected, _)| expected != node) {
            return None;
        }

        let (_, caller) = waiting.remove(id)?;
        let (to_agent, outgoing) = mpsc::channel(BUFFERED_FRAMES);
        let (incoming, from_agent) = mpsc::channel(BUFFERED_FRAMES);
        caller.send((to_agent, from_agent)).ok()?;
        Some((outgoing, incoming))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exec() -> pb::call::Kind {
        pb::call::Kind::Exec(Default::default())
    }

    #[tokio::test(start_paused = true)]
    async fn call_waits_for_reconnection_and_keeps_no_replaced_stream_open() {
        let calls = Calls::default();
        drop(calls.listen("a1"));

        let reconnect = async {
            tokio::time::sleep(RECONNECT_TIMEOUT / 2).await;
            let mut incoming = calls.listen("a1");
            let call = incoming.recv().await.unwrap().unwrap();
            calls.opened("a1", &call.id).unwrap();
            Ok(incoming)
        };
        let (_stream, incoming) = tokio::try_join!(calls.open("a1", exec()), reconnect).unwrap();

        drop(calls.listen("a1"));
        assert!(incoming.is_closed());
    }

    #[tokio::test(start_paused = true)]
    async fn node_that_stays_down_delays_only_the_first_call() {
        let calls = Calls::default();
        drop(calls.listen("a1"));

        let http = pb::call::Kind::Http(pb::Http {});
        for (node, kind, delay_s) in [("unknown", exec(), 0), ("a1", http, 0), ("a1", exec(), 2), ("a1", exec(), 0)] {
            let begun = Instant::now();
            assert!(matches!(calls.open(node, kind).await, Err(CallError::NotConnected(_))));
            assert_eq!(begun.elapsed().as_secs(), delay_s);
        }
    }

    /// Only the called node can open the stream, and only once.
    #[tokio::test]
    async fn only_called_node_can_open_stream() {
        let calls = std::sync::Arc::new(Calls::default());
        let mut incoming = calls.listen("a2");
        let _other = calls.listen("a1");
        let caller = calls.clone();
        let opening =
            tokio::spawn(async move { caller.open("a2", pb::call::Kind::Logs(Default::default())).await.is_ok() });
        let call = incoming.recv().await.unwrap().unwrap();

        assert!(calls.opened("a1", &call.id).is_none(), "another node's call");
        assert!(calls.opened("a2", "a2/0/0").is_none(), "an unknown call");
        assert!(calls.opened("a2", &call.id).is_some());
        assert!(opening.await.unwrap());
        assert!(calls.opened("a2", &call.id).is_none(), "a duplicate response");
    }
}
