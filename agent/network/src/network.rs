//! The node's network manager (`Network`): attaches pods, routes to other nodes and programs Service rules. State and
//! netlink sockets share one lock, and each change runs in a blocking task. No file is written under that lock
//! while the node runs, because a stalled disk would hold up the Service rules.

use crate::announce::Announcer;
use crate::config::{Config, HostPort, Overlay, Peer, PodNetworkOptions};
use crate::encrypted::{self, keys::NodeKeyPair};
use crate::members::{MemberFilter, StorageRole};
use crate::peers::Uplink;
use crate::pods::{self, PROTOCOL, VethSpec};
use crate::policies::state::Policies;
use crate::probe;
use crate::routing::{Detour, Routing};
use crate::rules::ServiceState;
use crate::stack::{AttachArgs, DesiredNetwork, FamilyStack, PodAttachment};
use crate::worker::{Rounds, Worker};
use crate::{host_ports, ranges, relay, saved, sysctl};
use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use skiff_netlink::monitor::Monitor;
use skiff_netlink::route::{Address, Link, Route, Rt};
use skiff_netlink::{Cidr, netns};
use skiff_routes::checkup::ProbeResult;
use std::collections::BTreeSet;
use std::fs::File;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// In-cluster handshakes complete within this time or not at all. It is shorter than the first SYN retransmission (1 s,
/// RFC 6298), so the retry reaches another endpoint.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(200);

/// The network of one node, in the network namespace in which it was started. Cheap to clone; all clones are the same
/// network.
#[derive(Debug, Clone)]
pub struct Network {
    pub(crate) inner: Arc<Mutex<Inner>>,
    /// Held while the host ports are read and stored, so that the newest are stored last.
    host_ports_file: Arc<Mutex<()>>,
}

/// An attached pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttachedPod {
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
    /// One per node address. Never empty.
    pub uplinks: Vec<Uplink>,
    pub stacks: Vec<FamilyStack>,
    pub desired: DesiredNetwork,
    announcer: Announcer,
    pub routing: Routing,
    pub members: MemberFilter,
    /// Endpoints may have been removed since the last [`Network::settle`].
    has_lost_endpoints: bool,
    /// The tables may have changed since the repair loop saved them.
    pub is_unsaved: bool,
    /// The host ports have changed since they were stored.
    has_unsaved_host_ports: bool,
}

impl Network {
    /// Takes over the calling thread's network namespace: sysctls, the table `skiff` and already attached pods. Rules
    /// from an earlier process stay active until the first [`Network::set_services`].
    ///
    /// # Errors
    /// No device has the node's address, ranges overlap each other or the node's link, or the kernel rejects a change.
    pub fn start(config: Config) -> Result<Network> {
        Ok(Network { inner: Arc::new(Mutex::new(Inner::start(config)?)), host_ports_file: Arc::default() })
    }

    /// Sets up a pod's addresses, veth pair, routes and host ports. Idempotent for the same pod and namespace. No
    /// traffic passes until [`Network::set_policies`] includes the pod.
    pub async fn attach(&self, uid: &str, netns: &Path, options: PodNetworkOptions) -> Result<Vec<IpAddr>> {
        let uid = uid.to_owned();
        let netns = netns.to_owned();
        self.change_pods(move |inner| inner.attach(&uid, &netns, options)).await
    }

    /// Releases a pod's addresses and veth pair. Idempotent.
    pub async fn detach(&self, uid: &str) -> Result<()> {
        let uid = uid.to_owned();
        let key = uid.clone();
        let begin_detach = move |inner: &mut Inner| {
            let device = inner.desired.pods.get_mut(&key).and_then(|pod| {
                pod.origin = None;
                pod.device
            });
            Ok((inner.namespace.try_clone()?, device))
        };

        // Deleting a device takes about 30 ms, shared by concurrent deletions, so it runs outside the lock.
        if let (namespace, Some(device)) = self.with(begin_detach).await? {
            let delete = move || netns::inside_file(&namespace, || Rt::open()?.delete_link(device))?;
            tokio::task::spawn_blocking(delete).await??;
        }

        self.change_pods(move |inner| inner.detach(&uid)).await
    }

    /// Makes a change, and then stores the host ports if it has affected them.
    async fn change_pods<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut Inner) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let change = move |inner: &mut Inner| Ok((change(inner), std::mem::take(&mut inner.has_unsaved_host_ports)));
        let (changed, has_new_ports) = self.with(change).await?;

        if has_new_ports {
            let network = self.clone();
            tokio::task::spawn_blocking(move || network.save_host_ports()).await??;
        }
        changed
    }

    fn save_host_ports(&self) -> Result<()> {
        let _writing = self.host_ports_file.lock();

        let inner = self.inner.lock();
        let dir = inner.config.state_dir.clone();
        let with_ports = inner.desired.pods.iter().filter(|(_, pod)| !pod.host_ports.is_empty());
        let by_pod = with_ports.map(|(uid, pod)| (uid.clone(), pod.host_ports.clone())).collect();
        drop(inner);

        host_ports::save(&dir, &by_pod)
    }

    /// The pods that are attached, by uid.
    pub fn pods(&self) -> Vec<AttachedPod> {
        let inner = self.inner.lock();
        let workloads = inner.desired.pods.iter().filter(|(uid, _)| !uid.starts_with(pods::PROBE_UID));
        workloads.map(|(uid, pod)| AttachedPod { uid: uid.clone(), ips: pod.ips.clone() }).collect()
    }

    /// A warning about the features that are unavailable without nftables, and the fix.
    pub fn degraded_warning(&self) -> Option<&'static str> {
        self.inner.lock().stacks[0].uses_relay().then_some(relay::WARNING)
    }

    /// Sets the full list of peers. Only changed routes are updated.
    pub async fn set_nodes(&self, peers: Vec<Peer>) -> Result<()> {
        self.with(move |inner| {
            inner.routing.peers = Some(peers.into());
            // After a failure, the previous table still closes the tunnel.
            let filtered = inner.sync_members();
            inner.routing.refresh(&mut inner.rt, &inner.config).and(filtered)
        })
        .await
    }

    /// Lets these sources reach pods and cluster IPs as nodes do.
    pub async fn admit_sources(&self, sources: Vec<Cidr>) -> Result<()> {
        self.with(move |inner| {
            inner.members.admitted = sources;
            inner.sync_members()
        })
        .await
    }

    /// The machines whose connections to pods or cluster IPs this node has recently dropped.
    pub async fn outsiders(&self) -> Result<Vec<IpAddr>> {
        self.with(|inner| inner.members.outsiders(&inner.config)).await
    }

    /// Sets the node's part in replicated storage, whose ports admit only nodes.
    pub async fn set_storage_role(&self, role: StorageRole) -> Result<()> {
        self.with(move |inner| {
            inner.members.storage = role;
            inner.sync_members()
        })
        .await
    }

    /// The subnet of the node's address, unless the network has been seen to drop addresses that it did not assign.
    pub fn open_subnet(&self) -> Option<Cidr> {
        let inner = self.inner.lock();
        let checks_sources = inner.routing.detours.values().any(|detour| *detour == Detour::Tunnelled);
        (!checks_sources).then(|| inner.uplinks[0].subnet)
    }

    /// Sets the cluster's pod CIDRs. Services use them from the next [`Network::set_services`].
    pub async fn set_ranges(&self, ranges: Vec<Cidr>) -> Result<()> {
        self.with(move |Inner { config, stacks, routing, members, namespace, .. }| {
            config.extra_cidrs = ranges;
            for stack in stacks.iter_mut() {
                stack.set_ranges(config);
            }
            if config.overlay == Overlay::Wireguard {
                netns::inside_file(namespace, || encrypted::guard(config))??;
            }
            members.sync(config, routing)
        })
        .await
    }

    /// Gives the encrypted overlay this node's key.
    pub async fn set_key(&self, pair: &NodeKeyPair) -> Result<()> {
        let private = pair.private();
        self.with(move |inner| inner.routing.set_key(private)).await
    }

    /// Whether WireGuard runs in user space because the kernel lacks it.
    pub async fn uses_userspace_wireguard(&self) -> Result<bool> {
        self.with(|inner| Ok(matches!(inner.routing.encrypted, Some(encrypted::WireguardOverlay::Userspace(_))))).await
    }

    /// Registers a pod attached by a CNI plugin, for hairpin traffic and host ports.
    pub(crate) async fn adopt(&self, uid: &str, ips: Vec<IpAddr>, host_ports: Vec<HostPort>) -> Result<()> {
        let uid = uid.to_owned();
        let has_host_ports = !host_ports.is_empty();
        self.with(move |inner| {
            inner.desired.pods.insert(
                uid.clone(),
                PodAttachment { ips: ips.clone(), device: None, is_open: true, host_ports, origin: None },
            );
            inner.stacks.iter_mut().try_for_each(|stack| stack.sync_pod(&uid, &ips, &inner.desired))?;
            if has_host_ports {
                inner.sync_loopback()?;
            }
            // Rules from an earlier process stay until the Services are known.
            if (has_host_ports || inner.uses_fixed_ips(&uid)) && inner.stacks.iter().all(FamilyStack::is_programmed) {
                inner.reprogram().map(drop)
            } else {
                Ok(())
            }
        })
        .await
    }

    /// Enforces these policies on attached pods, and on new pods from their first packet. Established connections
    /// continue.
    pub async fn set_policies(&self, policies: Policies) -> Result<()> {
        self.with(move |inner| inner.set_policies(policies)).await
    }

    /// Programs the full set of Services in one transaction that contains only the changes. Data shared with the
    /// previous `state` costs nothing.
    pub async fn set_services(&self, state: ServiceState) -> Result<()> {
        self.with(move |inner| inner.set_services(state)).await
    }

    /// Waits until no handshake is pending with an endpoint that [`Network::set_services`] removed: each has completed
    /// or will be retried elsewhere. Only then may the pod terminate, because a busy pod may have dropped SYNs and
    /// would reset their retransmissions.
    pub async fn settle(&self) -> Result<()> {
        let has_pending = |inner: &mut Inner| {
            if std::mem::take(&mut inner.has_lost_endpoints) {
                inner.stacks.iter_mut().try_fold(false, |has_any, stack| Ok(has_any || stack.has_unreplied_flows()?))
            } else {
                Ok(false)
            }
        };
        if self.with(has_pending).await? {
            tokio::time::sleep(HANDSHAKE_TIMEOUT).await;
            self.with(|inner| inner.stacks.iter_mut().try_for_each(FamilyStack::delete_unreplied_flows)).await?;
        }
        Ok(())
    }

    /// Announces exactly these addresses on the local segment. They expire unless this is called again every
    /// [`crate::ANNOUNCE_INTERVAL`].
    pub async fn announce(&self, ips: BTreeSet<IpAddr>) -> Result<()> {
        self.with(move |Inner { namespace, announcer, rt, uplinks, .. }| {
            netns::inside_file(namespace, || announcer.reconcile(rt, uplinks, &ips))?
        })
        .await
    }

    /// Probes the path to each other node's pods. A failing path takes several seconds.
    pub async fn probe(&self) -> Result<Vec<ProbeResult>> {
        let (namespace, path_probes) = self
            .with(|inner| Ok((inner.namespace.try_clone()?, inner.routing.probes(&inner.config, |_| true))))
            .await?;
        Ok(tokio::task::spawn_blocking(move || netns::inside_file(&namespace, || probe::all(&path_probes))).await??)
    }

    /// Returns those of `nodes` whose pod addresses do not respond. A working path costs one packet.
    pub async fn unreachable(&self, nodes: Vec<String>) -> Result<Vec<String>> {
        let select_probes = move |inner: &mut Inner| {
            let path_probes = inner.routing.probes(&inner.config, |name| nodes.iter().any(|node| node == name));
            Ok((inner.namespace.try_clone()?, path_probes))
        };
        let (namespace, path_probes) = self.with(select_probes).await?;

        Ok(tokio::task::spawn_blocking(move || netns::inside_file(&namespace, || probe::silent(&path_probes)))
            .await??)
    }

    /// Like [`Network::probe`] for one node, after discovering and applying the path MTU.
    pub async fn probe_node(&self, node: String) -> Result<Vec<ProbeResult>> {
        let select_probes = move |inner: &mut Inner| {
            inner.ensure_guard()?;
            Ok((inner.namespace.try_clone()?, inner.routing.probes(&inner.config, |name| name == node)))
        };
        let (namespace, path_probes) = self.with(select_probes).await?;
        let inner = self.inner.clone();

        let run_probe = move |mut path_probe: probe::PathProbe| {
            if let Some(mtu) = probe::path_mtu(&path_probe) {
                path_probe.mtu = mtu;
                let Inner { routing, rt, config, .. } = &mut *inner.lock();
                routing.set_mtu(rt, config, &path_probe)?;
            }
            anyhow::Ok(probe::probe_path(&path_probe))
        };

        tokio::task::spawn_blocking(move || {
            netns::inside_file(&namespace, || path_probes.into_iter().map(run_probe).collect::<Result<_>>())
        })
        .await??
    }

    /// Removes all pod links, routes, rules and the overlay.
    pub async fn teardown(&self) -> Result<()> {
        self.with(Inner::teardown).await
    }

    /// Starts a thread in the node's network namespace.
    pub(crate) fn spawn(
        &self,
        name: &str,
        work: impl FnOnce(Weak<Mutex<Inner>>, &Rounds) -> Result<()> + Send + 'static,
    ) -> Result<Worker> {
        let namespace = self.inner.lock().namespace.try_clone()?;
        let thread = std::thread::Builder::new().name(name.into());
        let inner = Arc::downgrade(&self.inner);
        let (publisher, rounds) = tokio::sync::watch::channel(Ok(()));
        let (exit_sender, exit) = tokio::sync::oneshot::channel();

        let run = move || exit_sender.send(work(inner, &publisher));
        netns::inside_file(&namespace, || thread.spawn(run))?.context("start a thread")?;
        Ok(Worker { rounds, exit })
    }

    pub(crate) async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Inner) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let inner = self.inner.clone();
        let task = tokio::task::spawn_blocking(move || work(&mut inner.lock()));
        task.await.context("the network task exited unexpectedly")?
    }
}

impl Inner {
    fn start(config: Config) -> Result<Inner> {
        ensure!(
            !config.node_ips.is_empty() && !config.ranges.is_empty(),
            "a node needs an address, and a range for its pods"
        );

        let mut rt = Rt::open()?;
        let links = rt.links()?;
        let addresses = rt.addresses()?;
        let routes = rt.routes()?;
        // CNI plugins add routes inside the pod CIDR.
        let host_routes = if config.plugins { &[] } else { &routes[..] };
        config.ranges.iter().try_for_each(|ranges| ranges::check_node(*ranges, host_routes))?;

        let loopback = rt.link("lo")?.context("there is no loopback device")?.index;
        rt.set_up(loopback)?;
        let mut inner = Inner {
            namespace: netns::current()?,
            rt,
            loopback,
            monitor: Some(Monitor::nftables()?.with_routes(PROTOCOL)?),
            is_torn_down: false,
            uplinks: config.node_ips.iter().map(|ip| uplink(*ip, &addresses, &links)).collect::<Result<_>>()?,
            stacks: config.ranges.iter().map(|ranges| FamilyStack::open(*ranges, &config)).collect::<Result<_>>()?,
            desired: DesiredNetwork::default(),
            announcer: Announcer::default(),
            routing: Routing::default(),
            members: MemberFilter::open(&config)?,
            has_lost_endpoints: false,
            is_unsaved: false,
            has_unsaved_host_ports: false,
            config,
        };

        // COMPAT(0.1): devices of format 1 may still accept router advertisements.
        links
            .iter()
            .filter(|link| pods::parse_label(link).is_some())
            .try_for_each(|link| pods::disable_accept_ra(&link.name))?;
        inner.adopt_pods(&links, &routes);
        inner.routing = Routing::start(&mut inner.rt, &inner.config, &inner.uplinks)?;
        inner.sync_members()?;

        for stack in &mut inner.stacks {
            sysctl::enable_forwarding(stack.family, &links)?;
            // Without running pods, the saved tables predate a reboot.
            if inner.desired.pods.is_empty() {
                saved::remove(&inner.config.state_dir, stack.family)?;
            }
            stack.load(&inner.config.state_dir)?;
            stack.setup(&mut inner.rt, loopback, uplink_device(&inner.uplinks, stack), &inner.desired)?;
        }

        // Otherwise the table of an earlier process stays until the Services are known.
        let has_host_ports = inner.desired.pods.values().any(|pod| !pod.host_ports.is_empty());
        if has_host_ports && let Err(error) = inner.sync_loopback() {
            tracing::warn!("host ports on the loopback are not served: {error:#}");
        }
        Ok(inner)
    }

    fn adopt_pods(&mut self, links: &[Link], routes: &[Route]) {
        let saved_ports = host_ports::load(&self.config.state_dir);
        for link in links {
            let Some((uid, ips)) = pods::parse_label(link) else { continue };
            if ips.iter().all(|ip| self.stacks.iter_mut().any(|stack| stack.pool.adopt(*ip))) {
                let host_ports = saved_ports.get(&uid).cloned().unwrap_or_default();
                let is_open = ips.iter().all(|ip| pods::is_open(routes, link.index, *ip));
                self.desired
                    .pods
                    .insert(uid, PodAttachment { ips, device: Some(link.index), is_open, host_ports, origin: None });
            } else {
                tracing::warn!(
                    uid,
                    ?ips,
                    "ignoring pod device: its address is outside this node's range or belongs to another pod"
                );
            }
        }
    }

    fn attach(&mut self, uid: &str, path: &Path, options: PodNetworkOptions) -> Result<Vec<IpAddr>> {
        let namespace = netns::open(path)?;
        let origin =
            Some(AttachArgs { netns: path.to_owned(), inode: namespace.metadata()?.ino(), options: options.clone() });

        if let Some(pod) = self.desired.pods.get_mut(uid) {
            let ips = pod.ips.clone();
            if pods::is_connected(&namespace, &ips)? {
                pod.origin = origin;
                if pod.host_ports != options.host_ports {
                    pod.host_ports = options.host_ports;
                    self.sync_host_ports()?;
                }
                return Ok(ips);
            }
            self.detach(uid)?;
        }

        ensure!(
            !self.stacks[0].policies.cannot_enforce(uid),
            "a NetworkPolicy isolates this pod, but {}",
            relay::WARNING
        );

        let ips = self.allocate_ips()?;
        let spec = VethSpec {
            uid,
            node: &self.namespace,
            pod: &namespace,
            ips: &ips,
            mtu: self.routing.pod_mtu(&self.config),
            options: &options,
        };
        let connected = pods::connect(&mut self.rt, &spec);
        let device = connected.inspect_err(|_| self.free(&ips)).with_context(|| format!("attach pod {uid}"))?;

        let has_host_ports = !options.host_ports.is_empty();
        let pod = PodAttachment {
            ips: ips.clone(),
            device: Some(device),
            is_open: false,
            host_ports: options.host_ports,
            origin,
        };
        self.desired.pods.insert(uid.to_owned(), pod);
        let programmed =
            self.enforce_policies().and_then(|()| if has_host_ports { self.sync_host_ports() } else { Ok(()) });
        if let Err(error) = programmed {
            self.detach(uid)?;
            return Err(error);
        }
        Ok(ips)
    }

    /// Allocates one address per family, or none.
    fn allocate_ips(&mut self) -> Result<Vec<IpAddr>> {
        let ips: Vec<_> = self.stacks.iter_mut().map_while(|stack| stack.pool.allocate()).collect();
        let Some(exhausted) = self.stacks.get(ips.len()) else { return Ok(ips) };
        let capacity = exhausted.pool.capacity();
        let range = exhausted.ranges.pods;
        self.free(&ips);
        anyhow::bail!(
            "all {capacity} pod addresses of {range} are taken; run fewer pods or use a larger per-node range"
        )
    }

    fn free(&mut self, ips: &[IpAddr]) {
        for stack in &mut self.stacks {
            for ip in ips {
                stack.pool.free(*ip);
            }
        }
    }

    fn detach(&mut self, uid: &str) -> Result<()> {
        let Some(pod) = self.desired.pods.get(uid) else { return Ok(()) };
        let ips = pod.ips.clone();
        let has_host_ports = !pod.host_ports.is_empty();
        if let Some(device) = pod.device {
            self.rt.delete_link(device)?;
        }

        self.desired.pods.remove(uid);
        self.free(&ips);
        self.stacks.iter_mut().try_for_each(|stack| stack.sync_pod(uid, &ips, &self.desired))?;
        self.enforce_policies()?;
        if has_host_ports { self.sync_host_ports() } else { Ok(()) }
    }

    fn set_policies(&mut self, policies: Policies) -> Result<()> {
        for stack in &mut self.stacks {
            stack.policies.set(policies.clone());
        }
        self.enforce_policies()
    }

    /// Updates the policy rules for the attached pods, then admits the pods that were waiting for them.
    fn enforce_policies(&mut self) -> Result<()> {
        self.is_unsaved = true;
        self.stacks.iter_mut().try_for_each(|stack| stack.enforce_policies(&self.desired))?;

        let is_unenforceable = |uid: &str| self.stacks[0].policies.cannot_enforce(uid);
        for (uid, pod) in self.desired.pods.iter_mut().filter(|(uid, _)| is_unenforceable(uid)) {
            let Some(device) = pod.device else { continue };
            self.rt.set_down(device)?;
            if pod.is_open {
                pod.is_open = false;
                tracing::warn!(uid, "a NetworkPolicy isolates this pod now, but {}", relay::WARNING);
            }
        }

        let is_known = |uid: &str| !is_unenforceable(uid) && self.stacks.iter().all(|stack| stack.policies.knows(uid));
        let waiting = self.desired.pods.iter().filter(|(uid, pod)| !pod.is_open && is_known(uid));
        let waiting: Vec<_> =
            waiting.filter_map(|(uid, pod)| Some((uid.clone(), pod.device?, pod.ips.clone()))).collect();
        for (uid, device, ips) in waiting {
            // Set first, because a rebuilt table includes only open pods.
            self.desired.pods.entry(uid.clone()).and_modify(|pod| pod.is_open = true);
            if let Err(error) = self.admit(&uid, device, &ips) {
                self.desired.pods.entry(uid).and_modify(|pod| pod.is_open = false);
                return Err(error);
            }
        }
        Ok(())
    }

    fn admit(&mut self, uid: &str, device: u32, ips: &[IpAddr]) -> Result<()> {
        self.stacks.iter_mut().try_for_each(|stack| stack.sync_pod(uid, ips, &self.desired))?;
        if self.uses_fixed_ips(uid) {
            self.has_lost_endpoints |= self.reprogram()?;
        }

        // The device is down if its policies could not be enforced earlier.
        let brought_up = pods::bring_up(&mut self.rt, device, ips);
        match brought_up.and_then(|()| ips.iter().try_for_each(|ip| pods::open(&mut self.rt, device, *ip))) {
            // The veth pair disappears when the pod dies.
            Err(error) if error.is_not_found() => Ok(()),
            result => result.with_context(|| format!("add route to pod {uid}")),
        }
    }

    /// Whether the Service rules depend on the pod's address.
    fn uses_fixed_ips(&self, uid: &str) -> bool {
        self.desired.services.all_ports.fixed_for(uid).next().is_some()
    }

    fn set_services(&mut self, state: ServiceState) -> Result<()> {
        let has_new_addresses = self.members.follow_services(&self.config, &self.desired.services, &state);
        self.desired.services = state;
        if has_new_addresses {
            self.sync_members()?;
        }

        self.has_lost_endpoints |= self.reprogram()?;
        if let Err(error) = self.sync_loopback() {
            tracing::warn!("ports on the loopback are not served: {error:#}");
        }
        Ok(())
    }

    pub fn sync_members(&mut self) -> Result<()> {
        self.members.sync(&self.config, &self.routing)
    }

    fn ensure_guard(&self) -> Result<()> {
        match self.config.overlay {
            Overlay::Wireguard => netns::inside_file(&self.namespace, || encrypted::keep_guard(&self.config))?,
            _ => Ok(()),
        }
    }

    fn reprogram(&mut self) -> Result<bool> {
        self.is_unsaved = true;
        self.ensure_guard()?;
        self.stacks.iter_mut().try_fold(false, |has_lost, stack| Ok(stack.reprogram(&self.desired)? || has_lost))
    }

    fn sync_host_ports(&mut self) -> Result<()> {
        self.has_unsaved_host_ports = true;
        self.sync_loopback()?;
        if self.awaits_services() { Ok(()) } else { self.reprogram().map(drop) }
    }

    /// Whether the rules of an earlier process still serve. New ones would lack every Service.
    pub fn awaits_services(&self) -> bool {
        self.stacks.iter().any(FamilyStack::is_inherited)
    }

    fn sync_loopback(&mut self) -> Result<()> {
        self.stacks.iter_mut().try_for_each(|stack| stack.sync_loopback(&self.desired))
    }

    fn teardown(&mut self) -> Result<()> {
        self.is_torn_down = true;
        for device in std::mem::take(&mut self.desired).pods.into_values().filter_map(|pod| pod.device) {
            self.rt.delete_link(device)?;
        }

        netns::inside_file(&self.namespace, || self.routing.teardown(&mut self.rt))??;
        self.members.remove()?;
        for route in self.rt.routes()?.iter().filter(|route| route.protocol == PROTOCOL) {
            self.rt.delete_route(route)?;
        }

        self.stacks.iter_mut().try_for_each(|stack| stack.teardown(&mut self.rt, self.loopback))?;
        self.stacks.iter().try_for_each(|stack| saved::remove(&self.config.state_dir, stack.family))?;
        host_ports::remove(&self.config.state_dir)
    }
}

/// The uplink of a stack's family, or else the first.
pub(crate) fn uplink_device(uplinks: &[Uplink], stack: &FamilyStack) -> u32 {
    uplinks.iter().find(|uplink| stack.family.has(uplink.subnet.base())).unwrap_or(&uplinks[0]).device
}

/// Runs `work` if the network still exists. For background threads, which hold only a weak reference.
pub(crate) fn if_alive<T>(inner: &Weak<Mutex<Inner>>, work: impl FnOnce(&mut Inner) -> T) -> Option<T> {
    let inner = inner.upgrade()?;
    let mut inner = inner.lock();
    (!inner.is_torn_down).then(|| work(&mut inner))
}

/// Finds the device and subnet of a node address.
pub(crate) fn uplink(ip: IpAddr, addresses: &[Address], links: &[Link]) -> Result<Uplink> {
    let assigned = addresses.iter().find(|address| address.ip == ip).with_context(|| {
        format!(
            "no network device has the node's address {ip}; specify the address by which other nodes reach this one"
        )
    })?;
    let link = links.iter().find(|link| link.index == assigned.index).context("a network device vanished")?;
    Ok(Uplink { device: link.index, subnet: Cidr::around(ip, assigned.prefix), mtu: link.mtu })
}
