//! Watch service tests over a real connection: every watch receives each event once and in order, regardless of start
//! revision and client speed.

use super::*;
use crate::EtcdSettings;
use pb::watch_client::WatchClient;
use pb::watch_create_request::FilterType;
use pb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

struct Client {
    store: Store,
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
    created: i64,
    /// Revisions received per watch since the last call of `received`.
    received: HashMap<i64, Vec<Revision>>,
}

/// Serves an in-memory store and opens a watch stream to it.
async fn client(settings: EtcdSettings) -> Client {
    let store = Store::in_memory().await;
    store.barrier().await.unwrap();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    tokio::spawn(crate::serve(listener, EtcdApi::new(store.clone(), settings), None));
    let mut client =
        WatchClient::connect(format!("http://{addr}")).await.unwrap().max_decoding_message_size(usize::MAX);
    let (requests, stream) = mpsc::channel(64);
    let responses = client.watch(ReceiverStream::new(stream)).await.unwrap().into_inner();
    Client { store, requests, responses, created: 0, received: HashMap::new() }
}

impl Client {
    async fn create(&self, create: pb::WatchCreateRequest) {
        let request_union = Some(RequestUnion::CreateRequest(create));
        self.requests.send(pb::WatchRequest { request_union }).await.unwrap();
    }

    async fn put(&self, key: &str, value: Vec<u8>) -> Revision {
        self.store.txn(Txn::of(Op::put(key.to_owned(), value))).await.unwrap().revision
    }

    async fn read(&mut self) {
        let response = self.responses.message().await.unwrap().unwrap();
        assert!(!response.canceled, "{}", response.cancel_reason);
        self.created += i64::from(response.created);
        let revisions = response.events.iter().map(|e| e.kv.as_ref().unwrap().mod_revision as Revision);
        self.received.entry(response.watch_id).or_default().extend(revisions);
    }

    /// Reads responses until this many watches are created; they receive all later puts.
    async fn wait_created(&mut self, count: i64) {
        while self.created < count {
            self.read().await;
        }
    }

    /// Reads responses until each watch has received its last revision, and returns what each received.
    async fn received(&mut self, last: &HashMap<i64, Revision>) -> HashMap<i64, Vec<Revision>> {
        while last.iter().any(|(id, last)| self.received.get(id).and_then(|received| received.last()) < Some(last)) {
            self.read().await;
        }
        std::mem::take(&mut self.received)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn multiplexed_watches_receive_only_their_events() {
    let mut client = client(EtcdSettings { request_bytes_max: 2000, ..EtcdSettings::default() }).await;
    let mut changes = Vec::new();
    for i in 0..300 {
        changes.push(("a", client.put("a", vec![1; i]).await, false));
        changes.push(("ab", client.put("ab", vec![2; 9]).await, false));
    }

    let middle = changes[300].1;
    let last = client.store.revision();
    let watch = |key: &str, end: &str, from: Revision| pb::WatchCreateRequest {
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
        start_revision: from as i64,
        ..Default::default()
    };
    let filter = |f: FilterType, create| pb::WatchCreateRequest { filters: vec![f as i32], ..create };
    let fragment = |create| pb::WatchCreateRequest { fragment: true, ..create };

    let creates = [
        watch("a", "", 1),
        watch("a", "", middle),
        watch("a", "b", 1),
        fragment(watch("a", "b", 1)),
        filter(FilterType::Noput, watch("a", "b", 1)),
        filter(FilterType::Nodelete, watch("a", "b", middle)),
        watch("a", "", last + 50),
        watch("ab", "", 0),
    ];

    for create in &creates {
        client.create(create.clone()).await;
    }
    // Writes continue while the watches are created, so those without a start revision start somewhere in between.
    for i in 0..400 {
        changes.push(("a", client.put("a", vec![1; 50]).await, false));
        if i % 10 == 0 {
            let done = client.store.txn(Txn::of(Op::delete("ab"))).await.unwrap();
            changes.push(("ab", done.revision, true));
            changes.push(("ab", client.put("ab", vec![3; 9]).await, false));
        }
    }

    client.wait_created(creates.len() as i64).await;
    for key in ["a", "ab"] {
        changes.push((key, client.put(key, Vec::new()).await, false));
        changes.push((key, client.store.txn(Txn::of(Op::delete(key))).await.unwrap().revision, true));
        changes.push((key, client.put(key, Vec::new()).await, false));
    }

    let expected_revisions = |create: &pb::WatchCreateRequest| -> Vec<Revision> {
        let wanted = |(key, revision, deleted): &&(&str, Revision, bool)| {
            let without = if *deleted { FilterType::Nodelete } else { FilterType::Noput };
            (create.range_end == "b" || create.key == *key)
                && *revision >= create.start_revision as Revision
                && !create.filters.contains(&(without as i32))
        };
        changes.iter().filter(wanted).map(|(_, revision, _)| *revision).collect()
    };
    let expected: Vec<_> = creates.iter().map(expected_revisions).collect();
    let ends = expected.iter().enumerate().map(|(id, revisions)| (id as i64, *revisions.last().unwrap())).collect();

    let received = client.received(&ends).await;
    for (id, (create, revisions)) in creates.iter().zip(expected).enumerate() {
        let received = &received[&(id as i64)];
        // The server chooses where such a watch starts; no later event may be missing.
        let revisions =
            if create.start_revision == 0 { &revisions[revisions.len() - received.len()..] } else { &revisions[..] };
        assert_eq!(received, revisions, "{create:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_client_misses_no_events() {
    let mut client = client(EtcdSettings::default()).await;
    for (key, end) in [("slow", ""), ("slow", ""), ("a", "z")] {
        let key = key.into();
        let range_end = end.into();
        client.create(pb::WatchCreateRequest { key, range_end, ..Default::default() }).await;
    }
    client.wait_created(3).await;

    let first = client.put("slow", Vec::new()).await;
    let received = client.received(&(0..3).map(|id| (id, first)).collect()).await;
    assert!(received.values().all(|received| received[..] == [first]));

    // More than the flow control windows, the chunks and the queue hold together.
    let mut revisions = Vec::new();
    for _ in 0..6000 {
        revisions.push(client.put("slow", vec![7; 1500]).await);
    }

    let last = *revisions.last().unwrap();
    let received = client.received(&(0..3).map(|id| (id, last)).collect()).await;
    assert!(received.values().all(|received| *received == revisions));

    client
        .requests
        .send(pb::WatchRequest { request_union: Some(RequestUnion::ProgressRequest(Default::default())) })
        .await
        .unwrap();
    let progress = client.responses.message().await.unwrap().unwrap();
    assert_eq!((progress.watch_id, progress.header.unwrap().revision as Revision), (STREAM_WATCH_ID, last));
}
