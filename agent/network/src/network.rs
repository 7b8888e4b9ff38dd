//! The node's network as one owner: its state and its kernel sockets behind one lock, each change made by a blocking task.

use std::collections::BTreeSet;
use std::fs::File;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skiff_netlink::monitor::Monitor;
use skiff_netlink::route::{Address, Link, Route, Rt};
use skiff_netlink::{Cidr, netns};

use crate::announce::Announced;
use crate::config::{Config, HostPort, Peer, Wishes};
use crate::encrypted::{self, keys::Pair};
use crate::peers::Uplink;
use crate::pods::{self, PROTOCOL, Wire};
use crate::policies::state::Policies;
use crate::probe::{self, Passage};
use crate::routing::Routing;
use crate::rules::ServiceState;
use crate::stack::{Attached, Origin, Stack, Wanted};
use crate::{host_ports, parameters, ranges, relay, saved};

/// Within a cluster a connection is answered within this time, or by nobody. Sooner than a client's first repetition (1 s, RFC 6298), so that it
/// reaches another endpoint.
const HANDSHAKE_MAX: Duration = Duration::from_millis(200);

/// The network of one node, in the network namespace in which it was started. Cheap to clone; all clones are the same network.
#[derive(Debug, Clone)]
pub struct Network {
    pub(crate) inner: Arc<Mutex<Inner>>,
}

/// A pod that is attached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pod {
    pub uid: String,
    pub ips: Vec<IpAddr>,
}

#[derive(Debug)]
pub(crate) struct Inner {
    pub config: Config,
    pub namespace: File,
    pub rt: Rt,
    pub loopback: u32,
    /// Subscribed before anything is written, so that no change is missed; the repair loop takes it.
    pub monitor: Option<Monitor>,
    /// Set by [`Network::teardown`]: background threads exit.
    pub is_torn_down: bool,
    /// One for each of the node's addresses; never none.
    pub uplinks: Vec<Uplink>,
    pub stacks: Vec<Stack>,
    pub wanted: Wanted,
    announced: Announced,
    pub routing: Routing,
    /// Since the last [`Network::settle`] some went away, or may have.
    lost_endpoints: bool,
    /// The tables may have changed since the repair loop saved them.
    pub is_unsaved: bool,
}

impl Network {
    /// Takes over the calling thread's network namespace: kernel parameters, the table `skiff`, and the pods that are attached already. Rules that
    /// an earlier process left go on working until the first [`Network::set_services`] replaces them.
    ///
    /// # Errors
    /// No device holds the node's address; ranges overlap each other or the node's own link; the kernel refuses (its words are given).
    pub fn start(config: Config) -> Result<Network> {
        Ok(Network { inner: Arc::new(Mutex::new(Inner::start(config)?)) })
    }

    /// Gives a pod its addresses, wire, routes and host ports. Asked again for the same pod and namespace it only confirms. Nothing passes over the wire before
    /// [`Network::set_policies`] has named the pod.
    pub async fn attach(&self, uid: &str, netns: &Path, wishes: Wishes) -> Result<Vec<IpAddr>> {
        let (uid, netns) = (uid.to_owned(), netns.to_owned());
        self.with(move |inner| inner.attach(&uid, &netns, wishes)).await
    }

    /// Takes a pod's address and wire away. One that is not attached is not an error.
    pub async fn detach(&self, uid: &str) -> Result<()> {
        let (uid, of) = (uid.to_owned(), uid.to_owned());
        let wire = move |inner: &mut Inner| {
            let device = inner.wanted.pods.get_mut(&of).and_then(|pod| {
                pod.origin = None;
                pod.device
            });
            Ok((inner.namespace.try_clone()?, device))
        };
        // The kernel waits some 30 ms for each device that goes, or for many together: not under the lock.
        if let (namespace, Some(device)) = self.with(wire).await? {
            let delete = move || netns::inside_file(&namespace, || Rt::open()?.delete_link(device))?;
            tokio::task::spawn_blocking(delete).await??;
        }
        self.with(move |inner| inner.detach(&uid)).await
    }

    /// The pods that are attached, by uid.
    pub fn pods(&self) -> Vec<Pod> {
        let inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        let real = inner.wanted.pods.iter().filter(|(uid, _)| !uid.starts_with(pods::PROBE_UID));
        real.map(|(uid, pod)| Pod { uid: uid.clone(), ips: pod.ips.clone() }).collect()
    }

    /// What does not hold on this node for want of nftables, and what to do.
    pub fn shortcoming(&self) -> Option<&'static str> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner).stacks[0].relays().then_some(relay::WARNING)
    }

    /// Tells all other nodes there are; opens and closes only the ways that differ.
    pub async fn set_nodes(&self, peers: Vec<Peer>) -> Result<()> {
        self.with(move |inner| inner.routing.set_nodes(&mut inner.rt, &inner.config, peers.into())).await
    }

    /// Tells the ranges that the cluster's pods have now. They hold for services from the next [`Network::set_services`] on.
    pub async fn set_ranges(&self, all: Vec<Cidr>) -> Result<()> {
        self.with(move |Inner { config, stacks, routing, namespace, .. }| {
            config.further = all;
            stacks.iter_mut().for_each(|stack| stack.follow_ranges(config));
            if routing.encrypted.is_some() {
                netns::inside_file(namespace, || encrypted::guard(config))?
            } else {
                Ok(())
            }
        })
        .await
    }

    /// Gives the encrypted overlay this node's key.
    pub async fn set_key(&self, pair: &Pair) -> Result<()> {
        let private = pair.private();
        self.with(move |inner| inner.routing.set_key(private)).await
    }

    /// Whether this process encrypts, because the kernel cannot.
    pub async fn encrypts_itself(&self) -> Result<bool> {
        self.with(|inner| Ok(matches!(inner.routing.encrypted, Some(encrypted::Encrypted::Userspace(_))))).await
    }

    /// Takes in a pod whose link a plugin made, so that it meets itself by a Service and has these ports.
    pub(crate) async fn adopt(&self, uid: &str, ips: Vec<IpAddr>, host_ports: Vec<HostPort>) -> Result<()> {
        let (uid, some_ports) = (uid.to_owned(), !host_ports.is_empty());
        self.with(move |inner| {
            inner.wanted.pods.insert(
                uid.clone(),
                Attached { ips: ips.clone(), device: None, is_open: true, host_ports, origin: None },
            );
            inner.stacks.iter_mut().try_for_each(|stack| stack.follow_pod(&uid, &ips, &inner.wanted))?;
            if some_ports {
                inner.follow_loopback()?;
            }
            // Rules that an earlier process left stay until the services are known.
            if some_ports && inner.stacks.iter().all(Stack::is_programmed) {
                inner.reprogram().map(drop)
            } else {
                Ok(())
            }
        })
        .await
    }

    /// Holds the pods of this node to these policies: those that are attached, and others from their first packet on. Connections that are established go on.
    pub async fn set_policies(&self, policies: Policies) -> Result<()> {
        self.with(move |inner| inner.set_policies(policies)).await
    }

    /// Programs all services there are, in one transaction that holds only what changed. What `state` shares with the last one costs nothing.
    pub async fn set_services(&self, state: ServiceState) -> Result<()> {
        self.with(move |inner| inner.set_services(state)).await
    }

    /// Returns when no connection is being begun any more with an endpoint that [`Network::set_services`] has taken away: each was answered, or goes to
    /// another with its next try. Only then may such a pod end; a busy one has dropped first packets, and would refuse their repetitions.
    pub async fn settle(&self) -> Result<()> {
        let are_under_way = |inner: &mut Inner| match std::mem::take(&mut inner.lost_endpoints) {
            true => inner.stacks.iter_mut().try_fold(false, |some, stack| Ok(some || stack.has_unanswered()?)),
            false => Ok(false),
        };
        if self.with(are_under_way).await? {
            tokio::time::sleep(HANDSHAKE_MAX).await;
            self.with(|inner| inner.stacks.iter_mut().try_for_each(Stack::forget_unanswered)).await?;
        }
        Ok(())
    }

    /// Answers for these addresses on the node's segment, and for no others, for some seconds: call it again after [`crate::ANNOUNCE_EVERY`].
    pub async fn announce(&self, ips: BTreeSet<IpAddr>) -> Result<()> {
        self.with(move |Inner { namespace, announced, rt, uplinks, .. }| {
            netns::inside_file(namespace, || announced.follow(rt, uplinks, &ips))?
        })
        .await
    }

    /// Tries the way to each other node's pods; it takes some seconds where something does not pass.
    pub async fn probe(&self) -> Result<Vec<Passage>> {
        let (namespace, trials) = self
            .with(|inner| Ok((inner.namespace.try_clone()?, inner.routing.trials(&inner.config, |_| true))))
            .await?;
        Ok(tokio::task::spawn_blocking(move || netns::inside_file(&namespace, || probe::all(&trials))).await??)
    }

    /// The same for one node, after finding how large a packet its ways carry and holding them to that.
    pub async fn survey(&self, node: String) -> Result<Vec<Passage>> {
        let chosen = move |inner: &mut Inner| {
            inner.keep_guard()?;
            Ok((inner.namespace.try_clone()?, inner.routing.trials(&inner.config, |name| name == node)))
        };
        let (namespace, trials) = self.with(chosen).await?;
        let inner = self.inner.clone();
        let one = move |mut trial: probe::Trial| {
            if let Some(mtu) = probe::path_mtu(&trial) {
                trial.mtu = mtu;
                let Inner { routing, rt, config, .. } = &mut *inner.lock().unwrap_or_else(PoisonError::into_inner);
                routing.set_mtu(rt, config, &trial)?;
            }
            anyhow::Ok(probe::one(&trial))
        };
        tokio::task::spawn_blocking(move || {
            netns::inside_file(&namespace, || trials.into_iter().map(one).collect::<Result<_>>())
        })
        .await??
    }

    /// Removes everything: pods' wires, routes, the overlay, the rules.
    pub async fn teardown(&self) -> Result<()> {
        self.with(Inner::teardown).await
    }

    /// Starts a thread in the node's network namespace.
    pub(crate) fn spawn(&self, name: &str, work: impl FnOnce(Weak<Mutex<Inner>>) + Send + 'static) -> Result<()> {
        let namespace = self.inner.lock().unwrap_or_else(PoisonError::into_inner).namespace.try_clone()?;
        let (thread, inner) = (std::thread::Builder::new().name(name.into()), Arc::downgrade(&self.inner));
        netns::inside_file(&namespace, || thread.spawn(move || work(inner)))?.map(drop).context("start a thread")
    }

    pub(crate) async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Inner) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let inner = self.inner.clone();
        let task = tokio::task::spawn_blocking(move || work(&mut inner.lock().unwrap_or_else(PoisonError::into_inner)));
        task.await.context("the network task ended early")?
    }
}

impl Inner {
    fn start(config: Config) -> Result<Inner> {
        ensure!(
            !config.node_ips.is_empty() && !config.ranges.is_empty(),
            "a node needs an address, and a range for its pods"
        );
        let mut rt = Rt::open()?;
        let (links, addresses, routes) = (rt.links()?, rt.addresses()?, rt.routes()?);
        // Plugins have routes of their own among the pods' addresses.
        let foreign = if config.plugins { &[] } else { &routes[..] };
        config.ranges.iter().try_for_each(|ranges| ranges::check_node(*ranges, foreign))?;
        let loopback = rt.link("lo")?.context("there is no loopback device")?.index;
        rt.set_up(loopback)?;
        let mut inner = Inner {
            namespace: netns::current()?,
            rt,
            loopback,
            monitor: Some(Monitor::nftables()?.with_routes(PROTOCOL)?),
            is_torn_down: false,
            uplinks: config.node_ips.iter().map(|ip| uplink(*ip, &addresses, &links)).collect::<Result<_>>()?,
            stacks: config.ranges.iter().map(|ranges| Stack::open(*ranges, &config)).collect::<Result<_>>()?,
            wanted: Wanted::default(),
            announced: Announced::default(),
            routing: Routing::default(),
            lost_endpoints: false,
            is_unsaved: false,
            config,
        };
        // An earlier version did not.
        links
            .iter()
            .filter(|link| pods::labelled(link).is_some())
            .try_for_each(|link| pods::hear_no_router(&link.name))?;
        inner.adopt_pods(&links, &routes);
        inner.routing = Routing::start(&mut inner.rt, &inner.config, &inner.uplinks)?;
        for stack in &mut inner.stacks {
            parameters::forward(stack.family, &links)?;
            // Without running pods the copy is from before a reboot.
            if inner.wanted.pods.is_empty() {
                saved::remove(&inner.config.state_dir, stack.family)?;
            }
            stack.load(&inner.config.state_dir)?;
            stack.begin(&mut inner.rt, loopback, uplink_device(&inner.uplinks, stack), &inner.wanted)?;
        }
        if let Err(error) = inner.follow_loopback() {
            tracing::warn!("host ports on the loopback are not served: {error:#}");
        }
        Ok(inner)
    }

    fn adopt_pods(&mut self, links: &[Link], routes: &[Route]) {
        let remembered = host_ports::load(&self.config.state_dir);
        for link in links {
            let Some((uid, ips)) = pods::labelled(link) else { continue };
            if ips.iter().all(|ip| self.stacks.iter_mut().any(|stack| stack.pool.adopt(*ip))) {
                let host_ports = remembered.get(&uid).cloned().unwrap_or_default();
                let is_open = ips.iter().all(|ip| pods::is_open(routes, link.index, *ip));
                self.wanted
                    .pods
                    .insert(uid, Attached { ips, device: Some(link.index), is_open, host_ports, origin: None });
            } else {
                tracing::warn!(
                    uid,
                    ?ips,
                    "a pod's device carries an address that is not of this node's range, or another pod's; left alone"
                );
            }
        }
    }

    fn attach(&mut self, uid: &str, path: &Path, wishes: Wishes) -> Result<Vec<IpAddr>> {
        let namespace = netns::open(path)?;
        let origin =
            Some(Origin { netns: path.to_owned(), inode: namespace.metadata()?.ino(), wishes: wishes.clone() });
        if let Some(pod) = self.wanted.pods.get_mut(uid) {
            let ips = pod.ips.clone();
            if pods::is_connected(&namespace, &ips)? {
                pod.origin = origin;
                if pod.host_ports != wishes.host_ports {
                    pod.host_ports = wishes.host_ports;
                    self.follow_host_ports()?;
                }
                return Ok(ips);
            }
            self.detach(uid)?;
        }
        ensure!(!self.stacks[0].policies.cannot_hold(uid), "a NetworkPolicy isolates this pod, but {}", relay::WARNING);
        let ips = self.take()?;
        let wire = Wire {
            uid,
            node: &self.namespace,
            pod: &namespace,
            ips: &ips,
            mtu: self.routing.pod_mtu(&self.config),
            wishes: &wishes,
        };
        let connected = pods::connect(&mut self.rt, &wire);
        let device = connected.inspect_err(|_| self.free(&ips)).with_context(|| format!("attach pod {uid}"))?;
        let some_ports = !wishes.host_ports.is_empty();
        let pod =
            Attached { ips: ips.clone(), device: Some(device), is_open: false, host_ports: wishes.host_ports, origin };
        self.wanted.pods.insert(uid.to_owned(), pod);
        if let Err(error) =
            self.enforce_policies().and_then(|()| if some_ports { self.follow_host_ports() } else { Ok(()) })
        {
            self.detach(uid)?;
            return Err(error);
        }
        Ok(ips)
    }

    /// An address of each family, or none at all.
    fn take(&mut self) -> Result<Vec<IpAddr>> {
        let ips: Vec<_> = self.stacks.iter_mut().map_while(|stack| stack.pool.take()).collect();
        let Some(full) = self.stacks.get(ips.len()) else { return Ok(ips) };
        let (all, range) = (full.pool.capacity(), full.ranges.pods);
        self.free(&ips);
        anyhow::bail!("all {all} pod addresses of {range} are taken: fewer pods, or a wider range a node")
    }

    fn free(&mut self, ips: &[IpAddr]) {
        self.stacks.iter_mut().for_each(|stack| ips.iter().for_each(|ip| stack.pool.free(*ip)));
    }

    fn detach(&mut self, uid: &str) -> Result<()> {
        let Some(pod) = self.wanted.pods.get(uid) else { return Ok(()) };
        let (ips, some_ports) = (pod.ips.clone(), !pod.host_ports.is_empty());
        if let Some(device) = pod.device {
            self.rt.delete_link(device)?;
        }
        self.wanted.pods.remove(uid);
        self.free(&ips);
        self.stacks.iter_mut().try_for_each(|stack| stack.follow_pod(uid, &ips, &self.wanted))?;
        self.enforce_policies()?;
        if some_ports { self.follow_host_ports() } else { Ok(()) }
    }

    fn set_policies(&mut self, policies: Policies) -> Result<()> {
        self.stacks.iter_mut().for_each(|stack| stack.policies.set(policies.clone()));
        self.enforce_policies()
    }

    /// Brings the rules of policies in step with the pods that are here, and then admits those that waited for them.
    fn enforce_policies(&mut self) -> Result<()> {
        self.is_unsaved = true;
        self.stacks.iter_mut().try_for_each(|stack| stack.enforce_policies(&self.wanted))?;
        let is_unheld = |uid: &str| self.stacks[0].policies.cannot_hold(uid);
        for (uid, pod) in self.wanted.pods.iter_mut().filter(|(uid, _)| is_unheld(uid)) {
            let Some(device) = pod.device else { continue };
            self.rt.set_down(device)?;
            if std::mem::take(&mut pod.is_open) {
                tracing::warn!(uid, "a NetworkPolicy isolates this pod now, but {}", relay::WARNING);
            }
        }
        let is_known = |uid: &str| !is_unheld(uid) && self.stacks.iter().all(|stack| stack.policies.knows(uid));
        let waiting = self.wanted.pods.iter().filter(|(uid, pod)| !pod.is_open && is_known(uid));
        let waiting: Vec<_> =
            waiting.filter_map(|(uid, pod)| Some((uid.clone(), pod.device?, pod.ips.clone()))).collect();
        for (uid, device, ips) in waiting {
            // First, because a table that is made again has those that are open.
            self.wanted.pods.entry(uid.clone()).and_modify(|pod| pod.is_open = true);
            if let Err(error) = self.admit(&uid, device, &ips) {
                self.wanted.pods.entry(uid).and_modify(|pod| pod.is_open = false);
                return Err(error);
            }
        }
        Ok(())
    }

    fn admit(&mut self, uid: &str, device: u32, ips: &[IpAddr]) -> Result<()> {
        self.stacks.iter_mut().try_for_each(|stack| stack.follow_pod(uid, ips, &self.wanted))?;
        // It is down if it could not be held to its policies before.
        let raised = pods::raise(&mut self.rt, device, ips);
        match raised.and_then(|()| ips.iter().try_for_each(|ip| pods::open(&mut self.rt, device, *ip))) {
            // A pod that died has taken its wire along.
            Err(error) if error.is_gone() => Ok(()),
            opened => opened.with_context(|| format!("lead packets to pod {uid}")),
        }
    }

    fn set_services(&mut self, state: ServiceState) -> Result<()> {
        self.wanted.services = state;
        self.lost_endpoints |= self.reprogram()?;
        Ok(())
    }

    fn keep_guard(&self) -> Result<()> {
        match self.routing.encrypted {
            Some(_) => netns::inside_file(&self.namespace, || encrypted::keep_guard(&self.config))?,
            None => Ok(()),
        }
    }

    fn reprogram(&mut self) -> Result<bool> {
        self.is_unsaved = true;
        self.keep_guard()?;
        self.stacks.iter_mut().try_fold(false, |lost, stack| Ok(stack.reprogram(&self.wanted)? || lost))
    }

    fn follow_host_ports(&mut self) -> Result<()> {
        let all = self.wanted.pods.iter().map(|(uid, pod)| (uid, &pod.host_ports));
        host_ports::save(&self.config.state_dir, &all.filter(|(_, ports)| !ports.is_empty()).collect())?;
        self.follow_loopback()?;
        self.reprogram().map(drop)
    }

    fn follow_loopback(&mut self) -> Result<()> {
        self.stacks.iter_mut().try_for_each(|stack| stack.follow_loopback(&self.wanted))
    }

    fn teardown(&mut self) -> Result<()> {
        self.is_torn_down = true;
        for device in std::mem::take(&mut self.wanted).pods.into_values().filter_map(|pod| pod.device) {
            self.rt.delete_link(device)?;
        }
        netns::inside_file(&self.namespace, || self.routing.end(&mut self.rt))??;
        for route in self.rt.routes()?.iter().filter(|route| route.protocol == PROTOCOL) {
            self.rt.delete_route(route)?;
        }
        self.stacks.iter_mut().try_for_each(|stack| stack.end(&mut self.rt, self.loopback))?;
        self.stacks.iter().try_for_each(|stack| saved::remove(&self.config.state_dir, stack.family))?;
        host_ports::remove(&self.config.state_dir)
    }
}

/// The uplink of a stack's family, or else the first.
pub(crate) fn uplink_device(uplinks: &[Uplink], stack: &Stack) -> u32 {
    uplinks.iter().find(|uplink| stack.family.has(uplink.subnet.base())).unwrap_or(&uplinks[0]).device
}

/// Runs `work` on a network that still exists, for a background thread that must not keep it alive.
pub(crate) fn if_alive<T>(inner: &Weak<Mutex<Inner>>, work: impl FnOnce(&mut Inner) -> T) -> Option<T> {
    let inner = inner.upgrade()?;
    let mut inner = inner.lock().unwrap_or_else(PoisonError::into_inner);
    (!inner.is_torn_down).then(|| work(&mut inner))
}

/// Where one of the node's addresses is.
pub(crate) fn uplink(ip: IpAddr, addresses: &[Address], links: &[Link]) -> Result<Uplink> {
    let held = addresses.iter().find(|address| address.ip == ip).with_context(|| {
        format!(
            "no network device here has the node's address {ip}: give the address by which other nodes reach this one"
        )
    })?;
    let link = links.iter().find(|link| link.index == held.index).context("a network device vanished")?;
    Ok(Uplink { device: link.index, subnet: Cidr::around(ip, held.prefix), mtu: link.mtu })
}
