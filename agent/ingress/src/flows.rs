//! UDP between clients and pods. What comes from one port of a client is a flow: it stays with one pod, over a socket of its own by which that pod's answers are known.
//!
//! Nobody says when a flow ends, and anybody can begin one under a false address. So they do not take the places of connections, and where there are too many, the one that
//! has been silent longest makes room.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, send};
use rand::seq::IndexedRandom as _;
use skiff_routing::Action;
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::filters;
use crate::routes::Entry;
use crate::table::Table;
use crate::udp::{DATAGRAM_BYTES_MAX, Ends, UdpPort};

/// A flow ends when nothing has passed for so long.
const SILENCE_MS_MAX: u64 = 60_000;
const SWEEP_EVERY: Duration = Duration::from_secs(5);
/// How long a draining port still relays responses from pods.
const LINGER: Duration = Duration::from_secs(2);

/// Those of all ports of a node.
pub struct Flows {
    all: Mutex<HashMap<(u16, Ends), Flow>>,
    flows_max: usize,
    begun: Instant,
}

struct Flow {
    pod: SocketAddr,
    link: Arc<Link>,
    /// The last by which its pod was seen to be one of its route's.
    table: Weak<Table>,
    answers: AbortHandle,
}

/// What both directions of a flow share.
struct Link {
    socket: UdpSocket,
    begun: Instant,
    /// When something passed last, from `begun` on.
    moved_us: AtomicU64,
}

impl Link {
    fn touch(&self) {
        self.moved_us.store(self.begun.elapsed().as_micros() as u64, Ordering::Relaxed);
    }

    fn silence_ms(&self) -> u64 {
        (self.begun.elapsed().as_micros() as u64).saturating_sub(self.moved_us.load(Ordering::Relaxed)) / 1000
    }
}

impl Drop for Flow {
    fn drop(&mut self) {
        self.answers.abort();
    }
}

/// Ends the flows of a port when that is given back.
struct Closing<'f>(&'f Flows, u16);

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        self.0.all().retain(|(port, _), _| *port != self.1);
    }
}

fn action(table: &Table, entry: Entry, ends: Ends) -> Option<&Action> {
    let site = table.routes.site(entry, "").filter(|site| site.is_at(ends.local))?;
    Some(&site.first("")?.action)
}

impl Flow {
    /// Whether its route still leads to its pod.
    fn holds(&mut self, table: &Arc<Table>, entry: Entry, ends: Ends) -> bool {
        let before = std::mem::replace(&mut self.table, Arc::downgrade(table));
        let shares = || action(table, entry, ends).into_iter().flat_map(|action| &action.shares);
        let backends = || shares().filter(|one| one.weight > 0).filter_map(|one| table.backend(one.target.as_ref()?));
        before.ptr_eq(&self.table) || backends().any(|backend| backend.endpoints.contains(&self.pod))
    }
}

impl Flows {
    pub fn new(flows_max: usize) -> Flows {
        Flows { all: Mutex::default(), flows_max, begun: Instant::now() }
    }

    fn all(&self) -> MutexGuard<'_, HashMap<(u16, Ends), Flow>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Serves a port until this is dropped or has drained.
    pub async fn serve(
        &self,
        port: UdpPort,
        entry: Entry,
        table: watch::Receiver<Arc<Table>>,
        mut draining: watch::Receiver<bool>,
    ) {
        let (port, _closing) = (Arc::new(port), Closing(self, entry.port));
        let (mut buffer, mut sweeps) = (vec![0; DATAGRAM_BYTES_MAX], tokio::time::interval(SWEEP_EVERY));
        let mut drain = std::pin::pin!(async { drop(draining.wait_for(|is| *is).await) });
        loop {
            let came = tokio::select! {
                came = port.receive(&mut buffer) => Some(came),
                _ = sweeps.tick() => None,
                () = &mut drain => return tokio::time::sleep(LINGER).await,
            };
            let table = table.borrow().clone();
            match came {
                Some(Ok((length, ends))) => self.pass(&buffer[..length], (&port, entry, ends), &table),
                Some(Err(error)) => tracing::debug!(%error, port = entry.port, "a datagram cannot be read"),
                None => self.all().retain(|(port, ends), flow| {
                    *port != entry.port || flow.link.silence_ms() < SILENCE_MS_MAX && flow.holds(&table, entry, *ends)
                }),
            }
        }
    }

    fn pass(&self, datagram: &[u8], from: (&Arc<UdpPort>, Entry, Ends), table: &Arc<Table>) {
        let (_, entry, ends) = from;
        let (key, mut all) = ((entry.port, ends), self.all());
        if !all.get_mut(&key).is_some_and(|flow| flow.holds(table, entry, ends)) {
            all.remove(&key);
            let Some(flow) = self.begin(from, table) else { return };
            if all.len() >= self.flows_max {
                let stalest = all.iter().min_by_key(|(_, flow)| flow.link.moved_us.load(Ordering::Relaxed));
                let stalest = stalest.map_or(key, |(key, _)| *key);
                all.remove(&stalest);
            }
            all.insert(key, flow);
        }
        let Some(Flow { link, .. }) = all.get(&key) else { return };
        link.touch();
        // Not through the runtime, which does not know yet that a new socket has room.
        if send(link.socket.as_raw_fd(), datagram, MsgFlags::empty()) == Err(Errno::ECONNREFUSED) {
            // Nobody listens in that pod: the client's next try draws again.
            all.remove(&key);
        }
    }

    fn begin(&self, (port, entry, ends): (&Arc<UdpPort>, Entry, Ends), table: &Arc<Table>) -> Option<Flow> {
        let action = action(table, entry, ends)?;
        let backend = table.backend(filters::draw(&action.shares)?.target.as_ref()?)?;
        let pod = *backend.endpoints.choose(&mut rand::rng())?;
        let socket = connect(pod).inspect_err(|error| tracing::debug!(%pod, %error, "a flow cannot begin")).ok()?;
        tracing::debug!(target: "access", client = %ends.client, port = entry.port, route = action.source, %pod);
        let link = Arc::new(Link { socket, begun: self.begun, moved_us: AtomicU64::new(0) });
        let answers = tokio::spawn(answers(link.clone(), Arc::downgrade(port), ends)).abort_handle();
        Some(Flow { pod, link, table: Arc::downgrade(table), answers })
    }
}

fn connect(pod: SocketAddr) -> std::io::Result<UdpSocket> {
    let any: IpAddr = if pod.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = std::net::UdpSocket::bind((any, 0))?;
    socket.connect(pod)?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket)
}

/// Does not keep the port: that may be wanted again before this task has seen its end.
async fn answers(link: Arc<Link>, port: Weak<UdpPort>, ends: Ends) {
    while link.socket.readable().await.is_ok() {
        // Only now: thousands of flows that wait would each hold one.
        let mut datagram = Vec::with_capacity(DATAGRAM_BYTES_MAX);
        if let (Ok(_), Some(port)) = (link.socket.try_recv_buf(&mut datagram), port.upgrade()) {
            link.touch();
            let _ = port.answer(&datagram, ends);
        }
        drop(datagram);
        // A pod that never pauses must not keep the thread.
        tokio::task::coop::consume_budget().await;
    }
}
