//! Requests wait for the replacement of a pod, and those in flight to a lost one are repeated if they have no effect.

use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use k8s_openapi::api::networking::v1::Ingress;
use skiff_ingress::{Backend, BackendProtocol, ClientLimits, Outage, Ports, Routes, Server, Table};
use skiff_json::json;
use skiff_test_support::soon;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The fast path, the general one, and an HTTP/2 pod. The header keeps a request off the fast path.
const PATHS: [(&str, BackendProtocol); 3] =
    [("", BackendProtocol::Http1), ("te: trailers\r\n", BackendProtocol::Http1), ("", BackendProtocol::Http2)];

struct Pod {
    address: SocketAddr,
    /// The method and the body of each request.
    seen: watch::Sender<Vec<String>>,
    responds: watch::Sender<bool>,
    listener: Arc<TcpListener>,
    accepting: JoinHandle<()>,
    queued: Vec<TcpStream>,
}

/// It refuses connections until it listens.
fn bound_socket(number: u8) -> TcpSocket {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((Ipv4Addr::new(127, 0, 62, number), 0).into()).unwrap();
    socket
}

impl Pod {
    fn start(number: u8, protocol: BackendProtocol) -> Pod {
        Pod::listen(bound_socket(number), number, protocol)
    }

    fn listen(socket: TcpSocket, number: u8, protocol: BackendProtocol) -> Pod {
        let listener = Arc::new(socket.listen(8).unwrap());
        let seen = watch::Sender::new(Vec::new());
        let responds = watch::Sender::new(true);

        let state = (seen.clone(), responds.clone());
        let service = hyper::service::service_fn(move |request: http::Request<Incoming>| {
            let (seen, responds) = state.clone();
            async move {
                let method = request.method().clone();
                let body = request.into_body().collect().await?.to_bytes();
                seen.send_modify(|seen| seen.push(format!("{method} {}", String::from_utf8_lossy(&body))));
                drop(responds.subscribe().wait_for(|responds| *responds).await);
                hyper::Result::Ok(http::Response::new(Full::<Bytes>::from(format!("pod {number}"))))
            }
        });

        let socket = listener.clone();
        let accepting = tokio::spawn(async move {
            while let Ok((stream, _)) = socket.accept().await {
                let stream = TokioIo::new(stream);
                let service = service.clone();
                match protocol {
                    BackendProtocol::Http1 => tokio::spawn(http1::Builder::new().serve_connection(stream, service)),
                    BackendProtocol::Http2 => {
                        tokio::spawn(http2::Builder::new(TokioExecutor::new()).serve_connection(stream, service))
                    }
                };
            }
        });
        Pod { address: listener.local_addr().unwrap(), seen, responds, listener, accepting, queued: Vec::new() }
    }

    /// Leaves new connections without a reply, as a machine without power does, by filling the listen queue.
    async fn stop_accepting(&mut self) {
        self.accepting.abort();
        let address = self.listener.local_addr().unwrap();
        while let Ok(stream) = tokio::time::timeout(Duration::from_millis(200), TcpStream::connect(address)).await {
            self.queued.push(stream.unwrap());
        }
    }

    /// Accepts a request, and sends a response without its body.
    async fn send_head(&self, framing: &str) -> TcpStream {
        let (mut stream, _) = soon(self.listener.accept()).await.unwrap();
        soon(stream.read_buf(&mut Vec::with_capacity(4096))).await.unwrap();
        stream.write_all(format!("HTTP/1.1 200 OK\r\n{framing}\r\n\r\n").as_bytes()).await.unwrap();
        stream
    }

    async fn wait_for_requests(&self, count: usize) {
        drop(soon(self.seen.subscribe().wait_for(|seen| seen.len() >= count)).await);
    }

    fn seen(&self) -> Vec<String> {
        let mut seen = self.seen.borrow().clone();
        seen.sort();
        seen
    }
}

struct Site {
    port: u16,
    extra_header: &'static str,
    protocol: BackendProtocol,
    table: watch::Sender<Arc<Table>>,
    /// The table's receivers while no request waits.
    idle_receivers: usize,
    _server: Server,
}

impl Site {
    async fn start((extra_header, protocol): (&'static str, BackendProtocol), hold_seconds: &str) -> Site {
        let annotations = json!({"ingress.skiff.dev/hold-timeout-seconds": hold_seconds});
        let spec = json!({"defaultBackend": {"service": {"name": "s", "port": {"number": 80}}}});
        let ingress = json!({"metadata": {"namespace": "d", "name": "i", "annotations": annotations}, "spec": spec});
        let ingress: Ingress = skiff_json::from_value(ingress).unwrap();
        let mut table = Table::default();
        table.routes = Arc::new(Routes::new([&ingress], []));

        let (table, tables) = watch::channel(Arc::new(table));
        let ports = Ports { http: Some(0), https: None };
        let server = Server::start(ports, ClientLimits::default(), Arc::new(|_| false), tables);
        let port = server.listening().wait_for(|state| !state.ports.is_empty()).await.unwrap().ports[0];

        let mut site = Site { port, extra_header, protocol, table, idle_receivers: 0, _server: server };
        assert!(soon(site.send("GET", "")).await.unwrap().starts_with("HTTP/1.1 503"));
        site.idle_receivers = site.table.receiver_count();
        site
    }

    fn set(&self, endpoints: &[&Pod], outage: Option<Outage>) {
        let backend = Backend {
            maintenance: None,
            endpoints: endpoints.iter().map(|pod| pod.address).collect(),
            protocol: self.protocol,
            outage,
        };
        self.table.send_modify(|table| {
            let target = table.routes.targets().into_iter().next().unwrap().clone();
            Arc::make_mut(table).set_backend(&target, Some(backend));
        });
    }

    /// Sets endpoints whose pods have just started.
    fn set_new(&self, endpoints: Vec<SocketAddr>) {
        self.set_arrived(endpoints, Instant::now());
    }

    fn set_arrived(&self, endpoints: Vec<SocketAddr>, arrived_at: Instant) {
        self.table.send_modify(|table| {
            let target = table.routes.targets().into_iter().next().unwrap().clone();
            let table = Arc::make_mut(table);
            table.set_backend(
                &target,
                Some(Backend { maintenance: None, endpoints, protocol: self.protocol, outage: None }),
            );
            table.note_arrivals(&target, arrived_at);
        });
    }

    fn send(&self, method: &str, body: &str) -> JoinHandle<String> {
        self.send_raw(method, &format!("content-length: {}\r\n\r\n{body}", body.len()))
    }

    fn send_raw(&self, method: &str, rest: &str) -> JoinHandle<String> {
        let request = format!("{method} / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n{}{rest}", self.extra_header);
        let port = self.port;
        tokio::spawn(async move {
            let mut stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            stream.write_all(request.as_bytes()).await.unwrap();
            let mut response = String::new();
            stream.read_to_string(&mut response).await.unwrap();
            response
        })
    }

    /// Each request that waits follows the table.
    async fn wait_for_waiting(&self, count: usize) {
        soon(async {
            while self.table.receiver_count() != self.idle_receivers + count {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        })
        .await;
    }
}

fn replacing(lost: &[&Pod]) -> Option<Outage> {
    Some(Outage { lost: lost.iter().map(|pod| pod.address.ip()).collect(), is_replacing: true, is_terminating: false })
}

async fn expect(response: JoinHandle<String>, part: &str) {
    let response = soon(response).await.unwrap();
    assert!(response.contains(part), "{response}");
}

async fn on_each_path(check: impl AsyncFn(Site)) {
    let [fast, general, http2] = PATHS.map(async |path| check(Site::start(path, "120").await).await);
    tokio::join!(fast, general, http2);
}

#[tokio::test]
async fn requests_wait_for_a_replacement_unless_their_client_leaves() {
    on_each_path(async |site| {
        site.set(&[], replacing(&[]));
        let upgrade = site.send_raw("GET", "connection: upgrade\r\nupgrade: websocket\r\n\r\n");
        let held = [site.send("GET", ""), site.send("POST", "kept")];
        let abandoned = site.send("POST", "abandoned");
        site.wait_for_waiting(4).await;

        abandoned.abort();
        site.wait_for_waiting(3).await;

        let pod = Pod::start(1, site.protocol);
        site.set(&[&pod], None);
        for response in held {
            expect(response, "pod 1").await;
        }
        pod.wait_for_requests(3).await;
        upgrade.abort();
        assert_eq!(pod.seen(), ["GET ", "GET ", "POST kept"]);
    })
    .await;
}

#[tokio::test]
async fn a_write_avoids_a_terminating_pod_through_other_changes_of_its_service() {
    const EXIT_TIME: Duration = Duration::from_secs(3);
    let terminating = |lost: &[&Pod]| replacing(lost).map(|outage| Outage { is_terminating: true, ..outage });

    on_each_path(async |site| {
        loop {
            let [old, new, unrelated] = [1, 2, 3].map(|number| Pod::start(number, site.protocol));
            site.set(&[&old], terminating(&[]));
            let sent = Instant::now();
            let write = site.send("POST", "once");
            site.wait_for_waiting(1).await;

            site.set(&[&old], terminating(&[&unrelated]));
            expect(site.send("GET", ""), "pod 1").await;

            site.set(&[&new], None);
            if sent.elapsed() < EXIT_TIME {
                expect(write, "pod 2").await;
                assert_eq!(old.seen(), ["GET "]);
                break;
            }

            // The host stalled for so long that either pod may get the write, so the test starts again.
            expect(write, "pod ").await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_service_that_expects_no_pod_gets_503() {
    on_each_path(async |site| {
        site.set(&[], None);
        expect(site.send("GET", ""), "has no ready pods").await;

        site.set(&[], replacing(&[]));
        let held = site.send("GET", "");
        site.wait_for_waiting(1).await;
        site.set(&[], None);
        expect(held, "has no ready pods").await;
    })
    .await;
}

#[tokio::test]
async fn the_annotation_limits_or_disables_the_wait() {
    for (seconds, expected) in [("0", "has no ready pods"), ("1", "had no ready pod within 1 s")] {
        let site = Site::start(PATHS[0], seconds).await;
        site.set(&[], replacing(&[]));
        expect(site.send("GET", ""), expected).await;
    }
}

#[tokio::test]
async fn requests_beyond_the_memory_of_a_namespace_get_503() {
    let site = Site::start(PATHS[1], "120").await;
    site.set(&[], replacing(&[]));
    let upload = || site.send_raw("POST", "content-length: 1048576\r\n\r\n");

    let _held: Vec<_> = (0..63).map(|_| upload()).collect();
    site.wait_for_waiting(63).await;
    expect(upload(), "HTTP/1.1 503").await;
}

#[tokio::test]
async fn only_safe_requests_in_flight_to_a_lost_pod_are_repeated() {
    on_each_path(async |site| {
        let mut dead = Pod::start(1, site.protocol);
        dead.responds.send_replace(false);
        site.set(&[&dead], None);
        let read = site.send("GET", "");
        let writes = ["POST", "PATCH", "PUT", "DELETE"].map(|method| site.send(method, "sent"));
        dead.wait_for_requests(5).await;

        dead.stop_accepting().await;
        site.set(&[&dead], replacing(&[&dead]));
        let unsent = site.send("POST", "unsent");
        for response in writes {
            expect(response, "HTTP/1.1 502").await;
        }

        let spare = Pod::start(2, site.protocol);
        site.set(&[&spare], None);
        expect(read, "pod 2").await;
        expect(unsent, "pod 2").await;
        assert_eq!(spare.seen(), ["GET ", "POST unsent"]);
        assert_eq!(dead.seen().len(), 5);
    })
    .await;
}

#[tokio::test]
async fn a_read_is_repeated_if_its_pod_is_lost_between_head_and_body() {
    for path in &PATHS[..2] {
        let site = Site::start(*path, "120").await;
        let mut dead = Pod::start(1, site.protocol);
        dead.accepting.abort();
        site.set(&[&dead], None);
        let read = site.send("GET", "");
        let _connection = dead.send_head("content-length: 5").await;

        dead.stop_accepting().await;
        site.set(&[&dead], replacing(&[&dead]));
        site.wait_for_waiting(1).await;

        let spare = Pod::start(2, site.protocol);
        site.set(&[&spare], None);
        expect(read, "pod 2").await;
        assert_eq!(spare.seen(), ["GET "]);
    }
}

#[tokio::test]
async fn a_head_reaches_the_client_even_if_its_body_is_late() {
    let check = async |path, framing, body: &str| {
        let site = Site::start(path, "120").await;
        let pod = Pod::start(1, site.protocol);
        pod.accepting.abort();
        site.set(&[&pod], None);

        let mut client = TcpStream::connect(("127.0.0.1", site.port)).await.unwrap();
        let request = format!("GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n{}\r\n", site.extra_header);
        client.write_all(request.as_bytes()).await.unwrap();
        let mut connection = pod.send_head(framing).await;
        soon(client.peek(&mut [0])).await.unwrap();

        connection.write_all(body.as_bytes()).await.unwrap();
        let mut response = String::new();
        soon(client.read_to_string(&mut response)).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 200") && response.ends_with(body), "{response}");
    };

    tokio::join!(
        check(PATHS[0], "content-length: 4", "late"),
        check(PATHS[1], "content-length: 4", "late"),
        check(PATHS[0], "transfer-encoding: chunked", "4\r\nlate\r\n0\r\n\r\n"),
    );
}

#[tokio::test]
async fn a_read_is_repeated_if_its_silent_pod_is_replaced_without_news_of_a_loss() {
    on_each_path(async |site| {
        let mut silent = Pod::start(1, site.protocol);
        silent.responds.send_replace(false);
        site.set(&[&silent], None);
        let read = site.send("GET", "");
        let write = site.send("POST", "once");
        silent.wait_for_requests(2).await;

        silent.stop_accepting().await;
        let spare = Pod::start(2, site.protocol);
        site.set(&[&spare], None);
        expect(read, "pod 2").await;

        // It was only overloaded.
        silent.responds.send_replace(true);
        expect(write, "pod 1").await;
    })
    .await;
}

#[tokio::test]
async fn a_replaced_pod_that_has_closed_its_port_finishes_its_reads() {
    on_each_path(async |site| {
        let stopping = Pod::start(1, site.protocol);
        stopping.responds.send_replace(false);
        site.set(&[&stopping], None);
        let read = site.send("GET", "");
        stopping.wait_for_requests(1).await;

        stopping.accepting.abort();
        drop(stopping.listener);
        let spare = Pod::start(2, site.protocol);
        site.set(&[&spare], None);
        // Long enough for a probe.
        tokio::time::sleep(Duration::from_millis(1500)).await;

        stopping.responds.send_replace(true);
        expect(read, "pod 1").await;
    })
    .await;
}

#[tokio::test]
async fn a_request_that_cannot_connect_waits_for_the_servers_to_notice() {
    on_each_path(async |site| {
        let mut dead = Pod::start(1, site.protocol);
        dead.stop_accepting().await;
        site.set(&[&dead], None);
        let write = site.send("POST", "once");
        // Longer than the connect timeout.
        tokio::time::sleep(Duration::from_millis(1500)).await;

        let spare = Pod::start(2, site.protocol);
        site.set(&[&spare], None);
        expect(write, "pod 2").await;
        assert_eq!(spare.seen(), ["POST once"]);
    })
    .await;
}

#[tokio::test]
async fn a_read_that_an_exiting_pod_drops_waits_for_the_servers_to_notice() {
    let site = Site::start(PATHS[0], "120").await;
    let exiting = Pod::start(1, site.protocol);
    exiting.accepting.abort();
    site.set(&[&exiting], None);
    let read = site.send("GET", "");
    for _ in 0..2 {
        drop(soon(exiting.listener.accept()).await);
    }
    site.wait_for_waiting(1).await;

    let spare = Pod::start(2, site.protocol);
    site.set(&[&spare], None);
    expect(read, "pod 2").await;
}

#[tokio::test]
async fn a_last_pod_that_is_wrongly_suspected_keeps_serving() {
    on_each_path(async |site| {
        let pod = Pod::start(1, site.protocol);
        pod.responds.send_replace(false);
        site.set(&[&pod], None);
        let earlier = site.send("POST", "earlier");
        pod.wait_for_requests(1).await;

        site.set(&[&pod], replacing(&[&pod]));
        let later = site.send("POST", "later");
        pod.wait_for_requests(2).await;
        site.wait_for_waiting(2).await;

        pod.responds.send_replace(true);
        expect(earlier, "pod 1").await;
        expect(later, "pod 1").await;
        assert_eq!(pod.seen(), ["POST earlier", "POST later"]);
    })
    .await;
}

#[tokio::test]
async fn any_request_waits_until_a_new_pod_listens() {
    on_each_path(async |site| {
        let socket = bound_socket(1);
        site.set_new(vec![socket.local_addr().unwrap()]);
        let held = [site.send("GET", ""), site.send("POST", "once")];
        site.wait_for_waiting(2).await;

        // Any refusal is excused for a second.
        tokio::time::sleep(Duration::from_millis(1500)).await;
        let pod = Pod::listen(socket, 1, site.protocol);
        for response in held {
            expect(response, "pod 1").await;
        }
        assert_eq!(pod.seen(), ["GET ", "POST once"]);
    })
    .await;
}

#[tokio::test]
async fn new_pods_that_do_not_listen_use_up_no_attempts() {
    on_each_path(async |site| {
        let pod = Pod::start(1, site.protocol);
        let starting = [2, 3, 4, 5, 6, 7].map(bound_socket);
        site.set_new(starting.iter().map(|socket| socket.local_addr().unwrap()).chain([pod.address]).collect());

        for _ in 0..20 {
            expect(site.send("POST", ""), "pod 1").await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_pod_that_never_listens_or_has_stopped_listening_gets_502() {
    let site = Site::start(PATHS[0], "1").await;
    let socket = bound_socket(1);
    site.set_new(vec![socket.local_addr().unwrap()]);
    expect(site.send("POST", ""), "HTTP/1.1 502").await;

    let site = Site::start(PATHS[0], "120").await;
    site.set_new(vec![socket.local_addr().unwrap()]);
    let listener = socket.listen(8).unwrap();
    let first = site.send("POST", "");
    drop((soon(listener.accept()).await.unwrap(), listener));
    expect(first, "HTTP/1.1 502").await;
    expect(site.send("POST", ""), "HTTP/1.1 502").await;
}

#[tokio::test]
async fn a_new_pod_gets_writes_once_it_has_served() {
    on_each_path(async |site| {
        let [old, new] = [1, 2].map(|number| Pod::start(number, site.protocol));
        site.set_arrived(vec![old.address], Instant::now() - Duration::from_secs(10));
        // It stays new however slowly the test runs.
        site.set_arrived(vec![old.address, new.address], Instant::now() + Duration::from_secs(3600));
        for _ in 0..20 {
            expect(site.send("POST", ""), "pod 1").await;
        }

        for method in ["GET", "POST"] {
            soon(async { while !site.send(method, "").await.unwrap().contains("pod 2") {} }).await;
        }
        assert_eq!(new.seen(), ["GET ", "POST "]);
    })
    .await;
}
