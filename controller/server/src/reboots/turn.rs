//! Carries out one step of one machine's turn: observes, decides, and acts.

use super::decide::{self, Action, Boot, Facts};
use super::{pods, survey, unattended};
use crate::{ServerState, storage};
use anyhow::{Context as _, Result};
use futures_util::{StreamExt as _, stream};
use jiff::Timestamp;
use skiff_api::kinds;
use skiff_apiserver::{Client, DeleteOptions, PatchType};
use skiff_json::json;
use skiff_reconcile::moves::{Drain, Immovable};
use skiff_routes::reboot::{Cancel, Machine, Run, Selection, Step, Stop};
use skiff_view::Pod;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

const EVICTIONS_AT_ONCE: usize = 32;
/// How long the pods on a rebooted machine must stay ready. An update that breaks them must not reach the next one.
const STEADY_TIME: Duration = Duration::from_secs(10);

/// What a leader knows about the current step besides the stored run. Another leader starts afresh.
pub struct Turn {
    index: usize,
    step: Step,
    begun: Instant,
    drain: Drain,
    to_evict: Vec<Arc<Pod>>,
    is_requested: bool,
    /// The restart counts of the machine's ready pods, and since when they have been so.
    steady: (BTreeMap<String, i32>, Instant),
}

impl Turn {
    pub fn new(index: usize, machine: &Machine) -> Turn {
        Turn {
            index,
            step: machine.step,
            begun: Instant::now(),
            drain: Drain::new(&machine.name, Immovable::Stay),
            to_evict: Vec::new(),
            is_requested: false,
            steady: (BTreeMap::new(), Instant::now()),
        }
    }

    pub fn is_at(&self, index: usize, machine: &Machine) -> bool {
        self.index == index && self.step == machine.step
    }

    /// Changes `run`, which the caller stores. An error is retried like anything else that the step waits for.
    pub async fn advance(&mut self, server: &ServerState, client: &Client, run: &mut Run) -> Result<()> {
        let facts = self.observe(server, run).await;
        let action = decide::next(self.step, &facts);
        tracing::debug!(node = run.machines[self.index].name, step = ?self.step, ?action, "decided about a reboot");

        let Err(error) = self.act(server, client, run, action, facts.boot).await else { return Ok(()) };
        run.waiting = format!("{error:#}");
        if facts.is_overdue {
            self.act(server, client, run, Action::Stop(run.waiting.clone()), facts.boot).await?;
        }
        Ok(())
    }

    /// Observes only what the step's decision needs, because queries of agents and of Ceph are costly.
    async fn observe(&mut self, server: &ServerState, run: &Run) -> Facts {
        let machine = &run.machines[self.index];
        let name = machine.name.as_str();
        let view = server.view.read();

        let mut facts = Facts {
            is_cordoned: survey::is_cordoned(&view, name),
            can_hand_over: name == server.options.name && survey::voters(server).len() >= 3,
            is_requested: self.is_requested,
            is_overdue: self.begun.elapsed() >= Duration::from_secs(run.timeout_seconds),
            cancel: run.cancel,
            is_outside_window: run.selection == Selection::Window && !unattended::is_open(server),
            ..Facts::default()
        };

        let needs_agent = match self.step {
            Step::Draining if facts.is_cordoned => {
                let drain = self.drain.step(&view, Timestamp::now());
                let note = drain.blocked.first().or(drain.waiting.first()).map(ToString::to_string);
                let evicted = drain.evict.first().map(|pod| format!("the pod {} is being evicted", pod.identity.key));
                facts.unfinished = note.or(evicted).or_else(|| pods::strained_budget(&view, name));
                self.to_evict = drain.evict;
                facts.unfinished.is_none()
            }
            Step::Rebooting => {
                let is_under_way = self.is_requested && survey::shows_boot(&view, name, &machine.boot_id);
                !is_under_way || facts.is_overdue || run.cancel == Some(Cancel::AtOnce)
            }
            Step::Settling => {
                let unsettled = unsettled(server, machine).await;
                // A pod may have become ready since `view` was read.
                let unsteady = self.unsteady(pods::restarts(&server.view.read(), name, &machine.ready_before));
                facts.unfinished = unsettled.or(unsteady);
                false
            }
            step => step == Step::Pending,
        };
        if !needs_agent {
            return facts;
        }

        match survey::status(server, name).await {
            Ok(status) if status.boot_id != machine.boot_id => {
                facts.boot = Boot::New;
                facts.unfinished = survey::unreturned(server, name, &status.boot_id).await;
            }
            Ok(survey::NodeStatus { obstacle: Some(obstacle), .. }) => facts.objection = Some(obstacle),
            Ok(_) => facts.objection = survey::objection(server, name).await.unwrap_or_else(describe),
            Err(error) => {
                facts.boot = Boot::Unknown;
                facts.objection = Some(error);
            }
        }
        facts
    }

    /// The wait starts again whenever a pod becomes ready, stops being so, or restarts.
    fn unsteady(&mut self, restarts: BTreeMap<String, i32>) -> Option<String> {
        let (before, since) = &mut self.steady;
        if *before != restarts {
            *before = restarts;
            *since = Instant::now();
        }

        let is_steady = before.is_empty() || since.elapsed() >= STEADY_TIME;
        (!is_steady).then(|| format!("its pods have not stayed ready for {} s", STEADY_TIME.as_secs()))
    }

    async fn act(
        &mut self,
        server: &ServerState,
        client: &Client,
        run: &mut Run,
        action: Action,
        boot: Boot,
    ) -> Result<()> {
        let machine = run.machines[self.index].clone();
        let name = machine.name.as_str();

        match action {
            Action::Wait(reason) => run.waiting = reason,
            Action::Enter(step) => self.enter(server, run, step),
            Action::Release(step) => {
                release(client, &machine).await?;
                self.enter(server, run, step);
            }
            Action::Cordon => set_cordon(client, name, Some(true)).await?,
            Action::Evict(reason) => {
                evict(client, std::mem::take(&mut self.to_evict)).await?;
                run.waiting = reason;
            }
            Action::HandOver => {
                tracing::info!("handing over the leadership, because this machine reboots next");
                server.store.give_up_leadership().await.context("handing over the leadership")?;
            }
            Action::Reboot => {
                tracing::info!(node = name, "requesting a reboot");
                survey::request_reboot(server, name, &machine.boot_id).await.context("requesting the reboot")?;
                self.is_requested = true;
            }
            Action::Stop(detail) => {
                if self.step == Step::Draining {
                    release(client, &machine).await?;
                    self.enter(server, run, Step::Pending);
                }

                let summary = decide::stop_summary(name, self.step, boot);
                tracing::warn!("the reboot of machines has stopped, because {summary}: {detail}");
                run.stop = Some(Stop { since: Timestamp::now(), summary, detail });
            }
        }
        Ok(())
    }

    fn enter(&self, server: &ServerState, run: &mut Run, step: Step) {
        let now = Timestamp::now();
        let machine = &mut run.machines[self.index];
        tracing::info!(node = machine.name, ?step, "a reboot has reached its next step");

        match step {
            Step::Draining => {
                let view = server.view.read();
                machine.was_cordoned = survey::is_cordoned(&view, &machine.name);
                machine.ready_before = pods::ready_counts(&view, &machine.name);
            }
            Step::Rebooting => {}
            Step::Settling => {
                // A longer time includes a stop, or a step of the clock.
                let seconds = u64::try_from(now.duration_since(machine.since).as_secs()).ok();
                let seconds = seconds.filter(|seconds| *seconds < run.timeout_seconds);
                run.history.reboot_seconds = seconds.or(run.history.reboot_seconds);
            }
            _ => machine.ready_before.clear(),
        }

        machine.step = step;
        machine.since = now;
        run.waiting.clear();
    }
}

fn describe(error: anyhow::Error) -> Option<String> {
    Some(format!("{error:#}"))
}

/// A pod that only this node can run does not return while the node stays cordoned.
async fn unsettled(server: &ServerState, machine: &Machine) -> Option<String> {
    if !machine.was_cordoned {
        let view = server.view.read();
        if survey::is_cordoned(&view, &machine.name) || pods::has_passing_taint(&view, &machine.name) {
            return Some("its node takes no pods yet".into());
        }
        if let Some(workload) = pods::unrecovered(&view, &machine.ready_before) {
            return Some(workload);
        }
    }
    storage::missing_copies(server).await.unwrap_or_else(describe)
}

async fn release(client: &Client, machine: &Machine) -> Result<()> {
    if machine.was_cordoned { Ok(()) } else { set_cordon(client, &machine.name, None).await }
}

async fn set_cordon(client: &Client, node: &str, unschedulable: Option<bool>) -> Result<()> {
    let nodes = kinds::by_resource("", "v1", "nodes").context("nodes are not served")?;
    let patch = json!({"spec": {"unschedulable": unschedulable}});

    match client.patch(&nodes, "", node, "", PatchType::Merge, &patch).await {
        Err(status) if status.code == 404 && unschedulable.is_none() => Ok(()),
        patched => patched.map(drop).with_context(|| format!("changing the cordon of node {node}")),
    }
}

async fn evict(client: &Client, pods: Vec<Arc<Pod>>) -> Result<()> {
    let evict_one = |pod: Arc<Pod>| async move {
        let key = &pod.identity.key;
        let options = DeleteOptions { uid: Some(pod.identity.uid.clone()), ..DeleteOptions::default() };

        match client.evict(&key.namespace, &key.name, &options).await {
            Err(status) if matches!(status.code, 404 | 409 | 429) => Ok(()),
            evicted => evicted.with_context(|| format!("evicting the pod {key}")),
        }
    };

    let evictions: Vec<_> = pods.into_iter().map(evict_one).collect();
    let results: Vec<_> = stream::iter(evictions).buffer_unordered(EVICTIONS_AT_ONCE).collect().await;
    results.into_iter().collect()
}
