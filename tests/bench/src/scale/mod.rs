//! How far one server goes: thousands of fake nodes with a hundred thousand pods. What it decides and writes is real, and so is every connection; only the pods
//! do not run.
//!
//! Each step is timed, with the processor time that the server took for it and the memory that it had after it. The fake nodes run in this process, on the same
//! cores: what they take, the server cannot.

mod load;
mod node;
mod pods;

use super::samples::{Samples, Table};
use super::server::{Server, Used};
use anyhow::{Context as _, bail};
use load::{NAMESPACE, Sums};
use node::{Common, Counts, Identity};
use pods::PROBE;
use serde_json::json;
use skiff_client::{Api, Line};
use skiff_identity::{Ca, Trust};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

/// Connections that ask the API at once.
const LINES: usize = 16;
/// Nodes that join at once. An agent that finds no way in tries again; here it would count as a loss.
const CONNECTING: usize = 64;
/// Changes of one pod, one after the other.
const PROBES: usize = 200;
/// How long a probe may take.
const PROBE_PATIENCE: Duration = Duration::from_secs(10);
/// Pods that a node takes.
const PODS_PER_NODE: usize = 110;
/// How often progress is looked at.
const LOOK: Duration = Duration::from_millis(50);

/// How large.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    pub nodes: usize,
    pub pods: usize,
    pub beat: Duration,
    /// How long the server is looked at while nothing happens, and again when all is gone. Free memory goes back to the system every 20 s.
    pub rest: Duration,
}

impl Size {
    fn check(&self) -> anyhow::Result<()> {
        if self.nodes == 0 || self.pods == 0 || self.pods > self.nodes.saturating_mul(PODS_PER_NODE) {
            bail!(
                "{} nodes take 1 to {} pods, not {}",
                self.nodes,
                self.nodes.saturating_mul(PODS_PER_NODE),
                self.pods
            );
        }
        // A node may be silent for a second, and for twice the time between its beats.
        if self.beat.is_zero() || self.beat > Duration::from_secs(1) {
            bail!(
                "--beat-ms {}: servers take a node for lost whose beats are more than 1000 ms apart",
                self.beat.as_millis()
            );
        }
        Ok(())
    }

    /// How long a step may take: far longer than it should.
    fn patience(&self) -> Duration {
        let pods = u32::try_from(self.pods).unwrap_or(u32::MAX);
        Duration::from_secs(60) + Duration::from_millis(10).saturating_mul(pods)
    }
}

pub async fn measure(size: Size, table: &mut Table) -> anyhow::Result<()> {
    size.check()?;
    skiff_server::raise_descriptors();
    tell!("\n==> scale: 1 server, {} fake nodes, {} pods", size.nodes, size.pods);
    let server = Server::start(&super::folder("scale")).await?;
    tell!("    the server is process {}", server.pid());
    let mut run = Run::begin(size, server)?;
    run.nodes(table).await?;
    run.pods(table).await?;
    run.rest(table).await?;
    run.probes(table).await?;
    run.endpoints(table).await?;
    run.restart(table).await?;
    run.end(table).await
}

struct Run {
    size: Size,
    /// Dropped before the server, or they would say that they lost it.
    living: JoinSet<()>,
    server: Server,
    common: Arc<Common>,
    probes: mpsc::UnboundedReceiver<(String, Instant)>,
    since: Used,
}

impl Run {
    fn begin(size: Size, server: Server) -> anyhow::Result<Run> {
        let (send, probes) = mpsc::unbounded_channel();
        let address = server.api.host().to_owned();
        let common = Common { server: address, beat: size.beat, counts: Counts::default(), probes: send };
        let since = server.used()?;
        Ok(Run { size, server, common: Arc::new(common), probes, living: JoinSet::new(), since })
    }

    fn counts(&self) -> &Counts {
        &self.common.counts
    }

    /// A line of the table for what has happened since the last one.
    fn note(&mut self, table: &mut Table, what: &str, took: Duration, rates: &str) -> anyhow::Result<()> {
        let now = self.server.used()?;
        let processor = now.processor.saturating_sub(self.since.processor);
        table.once(what, format!("{:.2} s{rates}", took.as_secs_f64()));
        let used = format!("{:.2} s, {:.0} MB", processor.as_secs_f64(), now.memory_mb);
        table.once("  server: processor time in it, memory (PSS) after it", used);
        self.since = now;
        Ok(())
    }

    /// Waits until `done`, which is asked again and again, says so.
    async fn until<F: Future<Output = anyhow::Result<bool>>>(
        &self,
        what: &str,
        done: impl Fn() -> F,
    ) -> anyhow::Result<()> {
        let begun = Instant::now();
        while !done().await? {
            let lost = self.counts().lost.load(Ordering::Relaxed);
            if lost > 0 || begun.elapsed() > self.size.patience() {
                let pods = self.counts().pods.load(Ordering::Relaxed);
                bail!(
                    "{what}: not so after {:.0} s; nodes have {pods} pods, {lost} nodes are lost",
                    begun.elapsed().as_secs_f64()
                );
            }
            tokio::time::sleep(LOOK).await;
        }
        Ok(())
    }

    async fn nodes(&mut self, table: &mut Table) -> anyhow::Result<()> {
        let pair = self.server.files()?.ca()?;
        let trust = Trust::new(&pair.certificate)?;
        let ca = Ca::load(pair)?;
        let count = u32::try_from(self.size.nodes)?;
        let identities = (0..count).map(|n| Identity::new(n, &ca)).collect::<Result<Vec<_>, _>>()?;
        let begun = Instant::now();
        let create = |identity: &Identity| ("POST", "/api/v1/nodes".to_owned(), identity.claim());
        load::each(&self.server.api, LINES, &identities, create).await?;
        self.note(table, &format!("{count} Nodes made through the API"), begun.elapsed(), "")?;
        let begun = Instant::now();
        let doors = Arc::new(Semaphore::new(CONNECTING));
        for identity in identities {
            let (trust, common, doors) = (trust.clone(), self.common.clone(), doors.clone());
            self.living.spawn(async move {
                if let Ok(door) = doors.acquire_owned().await {
                    node::live(identity, trust, common, door).await;
                }
            });
        }
        let counts = &self.common.counts;
        self.until("all nodes are told everything", || async {
            Ok(counts.settled.load(Ordering::Relaxed) >= count as usize)
        })
        .await?;
        let list = self.server.api.get("/api/v1/nodes").await?;
        let ready =
            skiff_cli::commands::cluster::items(&list).filter(|n| skiff_cli::commands::cluster::is_ready(n)).count();
        let told_mb = self.counts().bytes.load(Ordering::Relaxed) as f64 / 1e6;
        let rates = format!(", {ready} Ready, told {told_mb:.0} MB");
        self.note(table, &format!("{count} nodes in sessions"), begun.elapsed(), &rates)
    }

    async fn sums(api: &Api) -> anyhow::Result<Sums> {
        let list = api.get(&format!("{NAMESPACE}/deployments")).await?;
        Ok(load::sums(skiff_cli::commands::cluster::items(&list)))
    }

    async fn pods(&mut self, table: &mut Table) -> anyhow::Result<()> {
        let shares = load::shares(self.size.pods);
        let bodies: Vec<_> = shares.iter().enumerate().map(|(n, share)| load::deployment(n, *share)).collect();
        let begun = Instant::now();
        let create = |body: &serde_json::Value| ("POST", format!("{NAMESPACE}/deployments"), body.clone());
        load::each(&self.server.api, LINES, &bodies, create).await?;
        let (pods, counts) = (self.size.pods, &self.common.counts);
        self.until("all pods are at their nodes", || async { Ok(counts.pods.load(Ordering::Relaxed) >= pods) }).await?;
        let bound = begun.elapsed();
        let api = &self.server.api;
        self.until("all pods are Ready", || async { Ok(Self::sums(api).await?.ready >= pods as u64) }).await?;
        let ready = begun.elapsed();
        let rate = |took: Duration| pods as f64 / took.as_secs_f64();
        table.once(
            &format!("{pods} pods of {} Deployments made, bound, and at their nodes", shares.len()),
            format!("{:.2} s, {:.0}/s", bound.as_secs_f64(), rate(bound)),
        );
        table.once(
            "  pods whose node was taken for lost meanwhile",
            counts.spoken_for.load(Ordering::Relaxed).to_string(),
        );
        self.note(table, "  until their Deployments say that all are Ready", ready, &format!(", {:.0}/s", rate(ready)))
    }

    /// What it costs that they are there.
    async fn rest(&mut self, table: &mut Table) -> anyhow::Result<()> {
        let begun = Instant::now();
        tokio::time::sleep(self.size.rest).await;
        self.note(table, "nothing happens but heartbeats", begun.elapsed(), "")
    }

    /// Changes of single pods, until their nodes hear of them.
    async fn probes(&mut self, table: &mut Table) -> anyhow::Result<()> {
        let list = self.server.api.get(&format!("/api/v1/namespaces/default/pods?limit={PROBES}")).await?;
        let names: Vec<_> =
            skiff_cli::commands::cluster::items(&list).filter_map(|p| p["metadata"]["name"].as_str()).collect();
        let mut line = self.server.api.line().await?;
        let (mut answered, mut heard) = (Samples::default(), Samples::default());
        let whole = Instant::now();
        for (n, name) in names.iter().cycle().take(PROBES).enumerate() {
            let (at_node, answer) = self.probe(&mut line, name, &n.to_string()).await?;
            heard.add(at_node);
            answered.add(answer);
        }
        table.times("a pod's label changed: answered", &answered);
        table.times("a pod's label changed: its node hears of it", &heard);
        self.note(table, &format!("{PROBES} such changes, one after the other"), whole.elapsed(), "")
    }

    /// How long until the node hears, and until the answer.
    async fn probe(&mut self, line: &mut Line, pod: &str, value: &str) -> anyhow::Result<(Duration, Duration)> {
        let path = format!("/api/v1/namespaces/default/pods/{pod}");
        let begun = Instant::now();
        load::patch(line, &path, &json!({"metadata": {"labels": {PROBE: value}}})).await?;
        let answered = begun.elapsed();
        let wait = async {
            loop {
                let (seen, at) = self.probes.recv().await.context("the fake nodes are gone")?;
                if seen == value {
                    return anyhow::Ok(at.duration_since(begun));
                }
            }
        };
        let heard = tokio::time::timeout(PROBE_PATIENCE, wait).await;
        Ok((heard.with_context(|| format!("the node of {pod} heard nothing of its change"))??, answered))
    }

    /// Changes of one endpoint, until every node has heard of them.
    async fn endpoints(&mut self, table: &mut Table) -> anyhow::Result<()> {
        let path = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/probe?fieldManager=bench";
        let (mut line, mut told) = (self.server.api.line().await?, self.counts().slices.subscribe());
        let (mut heard, whole) = (Samples::default(), Instant::now());
        for n in 1..=PROBES {
            let slice = json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
                "metadata": {"name": "probe"}, "endpoints": [{"addresses": [format!("198.19.0.{n}")]}]});
            let (all, begun) = (*told.borrow() + self.size.nodes, Instant::now());
            line.call("PATCH", path, "application/apply-patch+yaml", slice.to_string().into()).await?;
            let wait = tokio::time::timeout(PROBE_PATIENCE, told.wait_for(|count| *count >= all));
            wait.await.context("a node heard nothing of an endpoint")??;
            heard.add(begun.elapsed());
        }
        table.times("an endpoint changed: every node has heard of it", &heard);
        self.note(table, &format!("{PROBES} such changes, one after the other"), whole.elapsed(), "")
    }

    async fn restart(&mut self, table: &mut Table) -> anyhow::Result<()> {
        let path = format!("{NAMESPACE}/deployments/d000");
        let replicas = load::shares(self.size.pods)[0] as u64;
        let begun = Instant::now();
        let mut line = self.server.api.line().await?;
        let template =
            json!({"spec": {"template": {"metadata": {"annotations": {"kubectl.kubernetes.io/restartedAt": "now"}}}}});
        load::patch(&mut line, &path, &template).await?;
        let (api, path) = (&self.server.api, &path);
        let done = || async move {
            let sums = load::sums([api.get(path).await?].iter());
            Ok(sums.unseen == 0 && [sums.made, sums.updated, sums.ready] == [replicas; 3])
        };
        self.until("the Deployment is rolled out", done).await?;
        let rate = replicas as f64 / begun.elapsed().as_secs_f64();
        self.note(
            table,
            &format!("a Deployment of {replicas} restarted in turns"),
            begun.elapsed(),
            &format!(", {rate:.0}/s"),
        )
    }

    async fn end(&mut self, table: &mut Table) -> anyhow::Result<()> {
        let begun = Instant::now();
        let names: Vec<_> = (0..load::shares(self.size.pods).len()).collect();
        let delete = |n: &usize| {
            ("DELETE", format!("{NAMESPACE}/deployments/d{n:03}"), json!({"propagationPolicy": "Background"}))
        };
        load::each(&self.server.api, LINES, &names, delete).await?;
        let counts = &self.common.counts;
        self.until("all pods are gone", || async { Ok(counts.pods.load(Ordering::Relaxed) == 0) }).await?;
        let rate = self.size.pods as f64 / begun.elapsed().as_secs_f64();
        self.note(
            table,
            "all Deployments deleted until no node has a pod",
            begun.elapsed(),
            &format!(", {rate:.0}/s"),
        )?;
        let begun = Instant::now();
        tokio::time::sleep(self.size.rest).await;
        self.note(table, "afterwards, at rest", begun.elapsed(), "")
    }
}
