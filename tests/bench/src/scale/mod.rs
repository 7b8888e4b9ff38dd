//! Scalability benchmark: one server with thousands of fake nodes and a hundred thousand pods. Decisions, writes and
//! connections are real, but no pod runs.
//!
//! Each step reports its duration, the server's CPU time and its memory afterwards. The fake nodes run in this process
//! and compete with the server for cores.

mod load;
mod node;
mod pods;

use super::samples::{ResultTable, Samples};
use super::server::{BenchServer, ProcessUsage};
use anyhow::{Context as _, bail};
use load::{DeploymentTotals, NAMESPACE};
use node::{FakeNodeContext, FakeNodeCounters, FakeNodeIdentity};
use pods::PROBE;
use skiff_client::{Api, ApiConnection};
use skiff_identity::{Ca, Trust};
use skiff_json::json;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

/// The number of concurrent API connections.
const CONNECTIONS: usize = 16;
/// The number of nodes that connect at once. A real agent would retry a rejected connection; here it would count as
/// lost.
const CONNECTING: usize = 64;
/// The number of sequential latency probes.
const PROBES: usize = 200;
/// Timeout for one probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// Pod capacity of a node.
const PODS_PER_NODE: usize = 110;
/// Progress polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Benchmark parameters.
#[derive(Clone, Copy, Debug)]
pub struct ScaleParams {
    pub nodes: usize,
    pub pods: usize,
    pub beat: Duration,
    /// The idle measurement time, used under load and again after deletion.
    pub rest: Duration,
    /// Only creates the pods, and deletes them if `rest` leaves time to see memory return.
    pub is_brief: bool,
}

impl ScaleParams {
    fn check(&self) -> anyhow::Result<()> {
        if self.nodes == 0 || self.pods == 0 || self.pods > self.nodes.saturating_mul(PODS_PER_NODE) {
            bail!(
                "{} nodes can run 1 to {} pods, not {}",
                self.nodes,
                self.nodes.saturating_mul(PODS_PER_NODE),
                self.pods
            );
        }

        // A node may miss heartbeats for a second, and for twice its heartbeat interval.
        if self.beat.is_zero() || self.beat > Duration::from_secs(1) {
            bail!(
                "--beat-ms {}: servers consider a node lost if its heartbeats are more than 1000 ms apart",
                self.beat.as_millis()
            );
        }
        Ok(())
    }

    /// Returns a generous timeout for one step.
    fn step_timeout(&self) -> Duration {
        let pods = u32::try_from(self.pods).unwrap_or(u32::MAX);
        Duration::from_secs(60) + Duration::from_millis(10).saturating_mul(pods)
    }
}

pub async fn measure(size: ScaleParams, table: &mut ResultTable) -> anyhow::Result<()> {
    size.check()?;
    skiff_server::raise_descriptors();

    outln!("\n==> scale: 1 server, {} fake nodes, {} pods", size.nodes, size.pods);
    let server = BenchServer::start(&super::folder("scale")).await?;
    outln!("    the server is process {}", server.pid());

    let mut run = ScaleRun::begin(size, server)?;
    run.nodes(table).await?;
    let without_pods = run.since;
    run.pods(table).await?;
    let with_pods = run.since;

    if !size.is_brief {
        run.rest(table).await?;
        run.probes(table).await?;
        run.endpoints(table).await?;
        run.restart(table).await?;
    }

    let pods = size.pods as f64;
    let pods_mb = with_pods.memory_mb - without_pods.memory_mb;
    table.figure("pod_cpu_ms", (with_pods.cpu_time - without_pods.cpu_time).as_secs_f64() * 1000.0 / pods);
    table.figure("pod_kb", pods_mb * 1000.0 / pods);
    table.figure("memory_gb", with_pods.memory_mb / 1000.0);

    if !(size.is_brief && size.rest.is_zero()) {
        run.end(table).await?;
        table.figure("held_percent", 100.0 * (run.since.memory_mb - without_pods.memory_mb) / pods_mb);
    }
    Ok(())
}

struct ScaleRun {
    size: ScaleParams,
    /// Dropped before the server, so that the nodes do not report a lost connection.
    node_tasks: JoinSet<()>,
    server: BenchServer,
    common: Arc<FakeNodeContext>,
    probes: mpsc::UnboundedReceiver<(String, Instant)>,
    since: ProcessUsage,
}

impl ScaleRun {
    fn begin(size: ScaleParams, server: BenchServer) -> anyhow::Result<ScaleRun> {
        let (probe_sender, probes) = mpsc::unbounded_channel();
        let address = server.api.host().to_owned();
        let common = FakeNodeContext {
            server: address,
            nodes: size.nodes,
            beat: size.beat,
            counts: FakeNodeCounters::default(),
            probes: probe_sender,
        };
        let since = server.used()?;
        Ok(ScaleRun { size, server, common: Arc::new(common), probes, node_tasks: JoinSet::new(), since })
    }

    fn counts(&self) -> &FakeNodeCounters {
        &self.common.counts
    }

    /// Adds table rows for the period since the last call.
    fn note(&mut self, table: &mut ResultTable, what: &str, elapsed: Duration, rates: &str) -> anyhow::Result<()> {
        let usage = self.server.used()?;
        let cpu_time = usage.cpu_time.saturating_sub(self.since.cpu_time);

        table.once(what, format!("{:.2} s{rates}", elapsed.as_secs_f64()));
        let summary = format!("{:.2} s, {:.0} MB", cpu_time.as_secs_f64(), usage.memory_mb);
        table.once("  server: CPU time, memory (PSS) afterwards", summary);

        self.since = usage;
        Ok(())
    }

    /// Polls until `done` returns true.
    async fn until<F: Future<Output = anyhow::Result<bool>>>(
        &self,
        what: &str,
        done: impl Fn() -> F,
    ) -> anyhow::Result<()> {
        let start = Instant::now();
        while !done().await? {
            let lost = self.counts().lost.load(Ordering::Relaxed);
            if lost > 0 || start.elapsed() > self.size.step_timeout() {
                let pods = self.counts().pods.load(Ordering::Relaxed);
                bail!(
                    "{what}: not reached after {:.0} s; nodes have {pods} pods, {lost} nodes are lost",
                    start.elapsed().as_secs_f64()
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn nodes(&mut self, table: &mut ResultTable) -> anyhow::Result<()> {
        let pair = self.server.files()?.ca()?;
        let trust = Trust::new(&pair.certificate)?;
        let ca = Ca::load(pair)?;
        let count = u32::try_from(self.size.nodes)?;
        let identities = (0..count).map(|n| FakeNodeIdentity::new(n, &ca)).collect::<Result<Vec<_>, _>>()?;

        let start = Instant::now();
        let create = |identity: &FakeNodeIdentity| ("POST", "/api/v1/nodes".to_owned(), identity.claim());
        load::each(&self.server.api, CONNECTIONS, &identities, create).await?;
        self.note(table, &format!("{count} Nodes created through the API"), start.elapsed(), "")?;

        let start = Instant::now();
        let semaphore = Arc::new(Semaphore::new(CONNECTING));
        for identity in identities {
            let trust = trust.clone();
            let common = self.common.clone();
            let semaphore = semaphore.clone();
            self.node_tasks.spawn(async move {
                if let Ok(permit) = semaphore.acquire_owned().await {
                    node::run_fake_node(identity, trust, common, permit).await;
                }
            });
        }

        let counts = &self.common.counts;
        self.until("all nodes have received all others", || async {
            Ok(counts.meshed.load(Ordering::Relaxed) >= count as usize)
        })
        .await?;

        let list = self.server.api.get("/api/v1/nodes").await?;
        let ready = crate::json::items(&list).filter(|node| crate::json::is_ready(node)).count();
        let received_mb = self.counts().bytes.load(Ordering::Relaxed) as f64 / 1e6;
        let suspected = self.counts().suspected.load(Ordering::Relaxed);
        table.figure("connect_s", start.elapsed().as_secs_f64());
        table.figure("suspected", suspected as f64);

        let late_ms = self.counts().beat_late_ms.load(Ordering::Relaxed);
        table.once("longest delay of a heartbeat in a fake node", format!("{late_ms} ms"));
        let rates = format!(", {ready} Ready, {suspected} taken for lost, received {received_mb:.0} MB");
        self.note(table, &format!("{count} nodes connected"), start.elapsed(), &rates)
    }

    async fn sums(api: &Api) -> anyhow::Result<DeploymentTotals> {
        let list = api.get(&format!("{NAMESPACE}/deployments")).await?;
        Ok(load::sums(crate::json::items(&list)))
    }

    async fn pods(&mut self, table: &mut ResultTable) -> anyhow::Result<()> {
        let shares = load::shares(self.size.pods);
        let bodies: Vec<_> = shares.iter().enumerate().map(|(n, share)| load::deployment(n, *share)).collect();

        let start = Instant::now();
        let create = |body: &skiff_json::Value| ("POST", format!("{NAMESPACE}/deployments"), body.clone());
        load::each(&self.server.api, CONNECTIONS, &bodies, create).await?;

        let pods = self.size.pods;
        let counts = &self.common.counts;
        self.until("all pods have reached their nodes", || async { Ok(counts.pods.load(Ordering::Relaxed) >= pods) })
            .await?;
        let bound = start.elapsed();

        let api = &self.server.api;
        self.until("all pods are Ready", || async { Ok(Self::sums(api).await?.ready >= pods as u64) }).await?;
        let ready = start.elapsed();

        let rate = |elapsed: Duration| pods as f64 / elapsed.as_secs_f64();
        table.figure("pods_per_s", rate(ready));
        table.once(
            &format!("{pods} pods of {} Deployments created, bound and delivered to nodes", shares.len()),
            format!("{:.2} s, {:.0}/s", bound.as_secs_f64(), rate(bound)),
        );
        table.once(
            "  pods whose node was considered lost meanwhile",
            counts.marked_lost.load(Ordering::Relaxed).to_string(),
        );
        table.once("  nodes taken for lost so far", counts.suspected.load(Ordering::Relaxed).to_string());
        self.note(table, "  until their Deployments report all Ready", ready, &format!(", {:.0}/s", rate(ready)))
    }

    /// Measures the idle cost.
    async fn rest(&mut self, table: &mut ResultTable) -> anyhow::Result<()> {
        let start = Instant::now();
        tokio::time::sleep(self.size.rest).await;
        self.note(table, "idle, heartbeats only", start.elapsed(), "")
    }

    /// Measures the latency from a pod update to its node.
    async fn probes(&mut self, table: &mut ResultTable) -> anyhow::Result<()> {
        let list = self.server.api.get(&format!("/api/v1/namespaces/default/pods?limit={PROBES}")).await?;
        let names: Vec<_> = crate::json::items(&list).filter_map(|pod| pod["metadata"]["name"].as_str()).collect();

        let mut connection = self.server.api.open_connection().await?;
        let mut acknowledged = Samples::default();
        let mut received = Samples::default();
        let step_start = Instant::now();
        for (n, name) in names.iter().cycle().take(PROBES).enumerate() {
            let (node_latency, ack_latency) = self.probe(&mut connection, name, &n.to_string()).await?;
            received.add(node_latency);
            acknowledged.add(ack_latency);
        }

        table.times("pod label update: acknowledged", &acknowledged);
        table.times("pod label update: received by its node", &received);
        self.note(table, &format!("{PROBES} such updates in sequence"), step_start.elapsed(), "")
    }

    /// Returns the latency until the node receives the update, and until the API responds.
    async fn probe(
        &mut self,
        connection: &mut ApiConnection,
        pod: &str,
        value: &str,
    ) -> anyhow::Result<(Duration, Duration)> {
        let path = format!("/api/v1/namespaces/default/pods/{pod}");
        let start = Instant::now();
        load::patch(connection, &path, &json!({"metadata": {"labels": {PROBE: value}}})).await?;
        let acknowledged = start.elapsed();

        let wait = async {
            loop {
                let (received_value, received_at) = self.probes.recv().await.context("the fake nodes are gone")?;
                if received_value == value {
                    return anyhow::Ok(received_at.duration_since(start));
                }
            }
        };
        let received = tokio::time::timeout(PROBE_TIMEOUT, wait).await;
        Ok((received.with_context(|| format!("the node of {pod} did not receive its update"))??, acknowledged))
    }

    /// Measures the latency from an endpoint update to all nodes.
    async fn endpoints(&mut self, table: &mut ResultTable) -> anyhow::Result<()> {
        let path = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/probe?fieldManager=bench";
        let mut connection = self.server.api.open_connection().await?;
        let mut slice_count = self.counts().slices.subscribe();
        let mut received = Samples::default();

        let step_start = Instant::now();
        for n in 1..=PROBES {
            let slice = json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
                "metadata": {"name": "probe"}, "endpoints": [{"addresses": [format!("198.19.0.{n}")]}]});
            let expected = *slice_count.borrow() + self.size.nodes;

            let start = Instant::now();
            connection.call("PATCH", path, "application/apply-patch+yaml", slice.to_string().into()).await?;
            let wait = tokio::time::timeout(PROBE_TIMEOUT, slice_count.wait_for(|count| *count >= expected));
            wait.await.context("a node did not receive an endpoint update")??;
            received.add(start.elapsed());
        }

        table.times("endpoint update: received by every node", &received);
        self.note(table, &format!("{PROBES} such updates in sequence"), step_start.elapsed(), "")
    }

    async fn restart(&mut self, table: &mut ResultTable) -> anyhow::Result<()> {
        let path = format!("{NAMESPACE}/deployments/d000");
        let replicas = load::shares(self.size.pods)[0] as u64;

        let start = Instant::now();
        let mut connection = self.server.api.open_connection().await?;
        let template =
            json!({"spec": {"template": {"metadata": {"annotations": {"kubectl.kubernetes.io/restartedAt": "now"}}}}});
        load::patch(&mut connection, &path, &template).await?;

        let api = &self.server.api;
        let path = &path;
        let is_rolled_out = || async move {
            let sums = load::sums([api.get(path).await?].iter());
            Ok(sums.unobserved == 0 && [sums.replicas, sums.updated, sums.ready] == [replicas; 3])
        };
        self.until("the Deployment is rolled out", is_rolled_out).await?;

        let rate = replicas as f64 / start.elapsed().as_secs_f64();
        self.note(
            table,
            &format!("rolling restart of a Deployment of {replicas}"),
            start.elapsed(),
            &format!(", {rate:.0}/s"),
        )
    }

    async fn end(&mut self, table: &mut ResultTable) -> anyhow::Result<()> {
        let start = Instant::now();
        let numbers: Vec<_> = (0..load::shares(self.size.pods).len()).collect();
        let delete = |n: &usize| {
            ("DELETE", format!("{NAMESPACE}/deployments/d{n:03}"), json!({"propagationPolicy": "Background"}))
        };
        load::each(&self.server.api, CONNECTIONS, &numbers, delete).await?;

        let counts = &self.common.counts;
        self.until("all pods are gone", || async { Ok(counts.pods.load(Ordering::Relaxed) == 0) }).await?;

        let rate = self.size.pods as f64 / start.elapsed().as_secs_f64();
        self.note(
            table,
            "all Deployments deleted until no node has a pod",
            start.elapsed(),
            &format!(", {rate:.0}/s"),
        )?;

        let start = Instant::now();
        tokio::time::sleep(self.size.rest).await;
        self.note(table, "idle afterwards", start.elapsed(), "")
    }
}
