//! Listening on UDP and TCP. What the zone knows is answered at once, in the reading task; only questions for upstream become tasks, and of those
//! and of TCP connections there are bounded numbers.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use hickory_proto::op::{Message, ResponseCode};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::answer::{self, Reply};
use crate::cache::Question;
use crate::datagrams::{self, Inbox};
use crate::repeated::Repeated;
use crate::resolver::{Resolver, Upstream};
use crate::upstream;
use crate::zone::Zone;
use skiff_daemon::limiter::Limiter;

/// Questions waiting for upstream at once; beyond them a client is told to try later rather than left waiting.
const FORWARDS_MAX: usize = 512;
const CONNECTIONS_MAX: usize = 256;
/// Of these, what one client has at most: its neighbours' names are found while it floods.
const FORWARDS_OF_ONE_MAX: usize = 64;
const CONNECTIONS_OF_ONE_MAX: usize = 32;
/// Ports drawn before it is said that none is free.
const ANY_PORT_TRIES: usize = 16;
const IDLE: Duration = Duration::from_secs(10);

/// A running DNS server; it stops when dropped.
pub struct Server {
    resolver: watch::Sender<Arc<Resolver>>,
    draining: watch::Sender<bool>,
    _tasks: JoinSet<()>,
    addresses: Vec<SocketAddr>,
}

struct Shared {
    zone: watch::Receiver<Arc<Zone>>,
    resolver: watch::Receiver<Arc<Resolver>>,
    /// Every task holds this struct, so the channel closes when the last one has finished.
    draining: watch::Receiver<bool>,
    turn: AtomicUsize,
    forwards: Arc<Semaphore>,
    connections: Arc<Semaphore>,
    forward_shares: Limiter,
    connection_shares: Limiter,
}

impl Server {
    /// Answers on each address, UDP and TCP, from the zone as it is at each question. With no upstreams other names get SERVFAIL at once.
    ///
    /// # Errors
    /// An address is not this machine's, or is taken.
    pub async fn start(
        listen: Vec<SocketAddr>,
        upstreams: Vec<Upstream>,
        zone: watch::Receiver<Arc<Zone>>,
    ) -> Result<Server> {
        let mut sockets = Vec::new();
        for address in listen {
            sockets.push(bind(address).await?);
        }
        Ok(Server::start_on(sockets, upstreams, zone))
    }

    /// As [`Server::start`], on sockets that are already bound.
    pub fn start_on(
        sockets: Vec<(UdpSocket, TcpListener)>,
        upstreams: Vec<Upstream>,
        zone: watch::Receiver<Arc<Zone>>,
    ) -> Server {
        let (resolver, draining) = (watch::Sender::new(Resolver::new(upstreams)), watch::Sender::new(false));
        let shared = Arc::new(Shared {
            zone,
            resolver: resolver.subscribe(),
            draining: draining.subscribe(),
            turn: AtomicUsize::new(0),
            forwards: Arc::new(Semaphore::new(FORWARDS_MAX)),
            connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            forward_shares: Limiter::new("forwarded DNS queries", usize::MAX, FORWARDS_OF_ONE_MAX),
            connection_shares: Limiter::new("DNS connections", usize::MAX, CONNECTIONS_OF_ONE_MAX),
        });
        let mut tasks = JoinSet::new();
        let mut addresses = Vec::new();
        for (udp, tcp) in sockets {
            addresses.extend(udp.local_addr());
            tasks.spawn(serve_udp(Arc::new(udp), shared.clone()));
            tasks.spawn(serve_tcp(tcp, shared.clone()));
        }
        Server { resolver, draining, _tasks: tasks, addresses }
    }

    /// Forwards to these resolvers from now on, and empties the cache. Returns false, doing nothing, if they are the current ones.
    pub fn set_upstreams(&self, upstreams: &[Upstream]) -> bool {
        let differ = self.resolver.borrow().upstreams() != upstreams;
        if differ {
            self.resolver.send_replace(Resolver::new(upstreams.to_vec()));
        }
        differ
    }

    /// Stops reading datagrams and accepting connections, and waits for the queries and connections in flight.
    pub async fn drain(&self) {
        self.draining.send_replace(true);
        self.draining.closed().await;
    }

    /// Which resolvers failed when they were asked last, within half a minute, and how.
    pub fn complaints(&self) -> Vec<String> {
        self.resolver.borrow().complaints()
    }

    /// Where it listens.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }
}

/// Sockets of both kinds at one address. Asked for any port (0), the same one for both.
async fn bind(address: SocketAddr) -> Result<(UdpSocket, TcpListener)> {
    let mut tries = if address.port() == 0 { ANY_PORT_TRIES } else { 1 };
    loop {
        tries -= 1;
        let udp =
            UdpSocket::bind(address).await.with_context(|| format!("listen for DNS questions on {address} (UDP)"))?;
        let chosen = udp.local_addr().context("find the DNS server's address")?;
        match TcpListener::bind(chosen).await {
            Ok(tcp) => return Ok((udp, tcp)),
            // What is free for UDP may be in use for TCP.
            Err(error) if tries > 0 && error.kind() == ErrorKind::AddrInUse => {}
            Err(error) => return Err(error).with_context(|| format!("listen for DNS questions on {chosen} (TCP)")),
        }
    }
}

async fn serve_udp(socket: Arc<UdpSocket>, shared: Arc<Shared>) {
    let (mut inbox, mut repeated, mut answers) = (Inbox::default(), Repeated::default(), Vec::new());
    let mut drain = pin!(shared.drain_begun());
    loop {
        let received = tokio::select! {
            biased;
            () = &mut drain => return,
            received = inbox.receive(&socket) => received,
        };
        let questions = match received {
            Ok(questions) => questions,
            // An ICMP error of an earlier answer; the socket goes on.
            Err(error) => {
                tracing::debug!(%error, "a DNS client went away");
                continue;
            }
        };
        let zone = shared.zone();
        for (question, from) in questions {
            if let Some(bytes) = repeated.answer(&zone, question) {
                answers.push((bytes.to_vec(), from));
                continue;
            }
            match shared.decide(&zone, question) {
                Reply::Ignore => {}
                Reply::Answer(message) => {
                    if let Some(bytes) = answer::datagram(&message, question) {
                        repeated.keep(question, &message, &bytes);
                        answers.push((bytes, from));
                    }
                }
                reply => {
                    let (socket, shared, question) = (socket.clone(), shared.clone(), question.to_vec());
                    tokio::spawn(async move {
                        if let Some(bytes) = shared.finish(reply, &question, from.ip(), false).await {
                            let _ = socket.send_to(&bytes, from).await;
                        }
                    });
                }
            }
        }
        datagrams::send(&socket, &answers).await;
        answers.clear();
    }
}

async fn serve_tcp(listener: TcpListener, shared: Arc<Shared>) {
    loop {
        let Ok(permit) = shared.connections.clone().acquire_owned().await else { return };
        let accepted = tokio::select! {
            biased;
            () = shared.drain_begun() => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, from)) => {
                // Dropped at once: whoever has so many open already can wait for one of them.
                let Some(share) = shared.connection_shares.try_acquire(from.ip()) else { continue };
                let shared = shared.clone();
                tokio::spawn(async move {
                    converse(stream, from.ip(), &shared).await;
                    drop((permit, share));
                });
            }
            Err(error) => {
                tracing::warn!(%error, "accepting a DNS connection failed");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

async fn converse(mut stream: TcpStream, from: IpAddr, shared: &Shared) {
    while let Ok(Ok(question)) = timeout(IDLE, upstream::read_framed(&mut stream)).await {
        let bytes = match shared.decide(&shared.zone(), &question) {
            Reply::Ignore => return,
            Reply::Answer(message) => answer::encode(&message, None),
            reply => shared.finish(reply, &question, from, true).await,
        };
        let Some(bytes) = bytes else { return };
        if !matches!(timeout(IDLE, upstream::write_framed(&mut stream, &bytes)).await, Ok(Ok(()))) {
            return;
        }
    }
}

impl Shared {
    async fn drain_begun(&self) {
        drop(self.draining.clone().wait_for(|is| *is).await);
    }

    fn zone(&self) -> Arc<Zone> {
        self.zone.borrow().clone()
    }

    fn decide(&self, zone: &Zone, question: &[u8]) -> Reply {
        answer::answer(zone, question, self.turn.fetch_add(1, Ordering::Relaxed))
    }

    /// What needs upstream.
    async fn finish(&self, reply: Reply, question: &[u8], from: IpAddr, tcp: bool) -> Option<Vec<u8>> {
        let most = (!tcp).then(|| answer::udp_bytes(question));
        let asked = Message::from_vec(question).ok()?;
        let signed = asked.edns.as_ref().is_some_and(|edns| edns.flags().dnssec_ok);
        let (mut reply, wanted) = match (reply, asked.queries.first()?) {
            (Reply::Forward, query) => (answer::reply_to(&asked), Question::plain(query.name(), query.query_type())),
            // The end of an alias that leads out of the cluster: the pods' resolvers do not follow it themselves.
            (Reply::Chase { so_far, target, kind }, _) => (*so_far, Question::plain(&target, kind)),
            (Reply::Answer(message), _) => return answer::encode(&message, most),
            (Reply::Ignore, _) => return None,
        };
        let Some(found) =
            self.find(Question { signed, unchecked: asked.metadata.checking_disabled, ..wanted }, from).await
        else {
            return answer::encode(&answer::failure(question, ResponseCode::ServFail)?, most);
        };
        reply.metadata.response_code = found.metadata.response_code;
        // RFC 6840, 5.8; nobody has signed an alias of ours.
        reply.metadata.authentic_data =
            found.metadata.authentic_data && (signed || asked.metadata.authentic_data) && reply.answers.is_empty();
        reply.add_answers(found.answers).add_authorities(found.authorities).add_additionals(found.additionals);
        answer::encode(&reply, most)
    }

    async fn find(&self, question: Question, from: IpAddr) -> Option<Message> {
        let resolver = self.resolver.borrow().clone();
        if let Some(known) = resolver.known(&question) {
            return Some(known);
        }
        let _room = (self.forward_shares.try_acquire(from)?, self.forwards.try_acquire().ok()?);
        resolver.fetch(question).await
    }
}
