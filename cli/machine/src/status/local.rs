//! The status of a local cluster: its processes, nodes and leader.

use crate::local_cluster::LocalCluster;
use serde::Serialize;
use skiff_client::Selector;
use skiff_client::kinds::{self, NodeExt as _, ResourceExt as _};
use skiff_console::table::{Column, Table};
use skiff_local::{Folder, NodeStatus};
use skiff_operations::backups::BackupHealth;
use skiff_operations::debug::{self, FailingTask};
use skiff_operations::health::{self, Health, Part};
use skiff_operations::timeout::in_time;
use std::path::PathBuf;

#[derive(Serialize, Default)]
#[serde(rename_all = "camelCase")]
pub struct LocalStatus {
    processes: Vec<Process>,
    nodes: Vec<Node>,
    leader: Option<String>,
    /// Why the API does not respond.
    api_error: Option<String>,
    backup: Option<BackupHealth>,
    pub failing_tasks: Vec<FailingTask>,
    /// As for `skiff up --publish`.
    published: Vec<String>,
    kubeconfig: PathBuf,
    pub health: Health,
}

#[derive(Serialize)]
struct Process {
    name: String,
    address: String,
    pid: Option<i32>,
    state: String,
    log: PathBuf,
}

#[derive(Serialize)]
struct Node {
    name: String,
    ready: bool,
}

pub async fn read(cluster: &LocalCluster) -> anyhow::Result<LocalStatus> {
    let process = |node: NodeStatus| Process {
        state: match (node.ended, node.cut) {
            (Some(exit_status), _) if node.pid.is_none() => exit_status,
            (_, Some(cut)) => format!("running, link cut ({cut:?})"),
            _ => "running".into(),
        },
        pid: node.pid.and_then(|pid| cluster.host.outer_pid(pid).ok()),
        address: node.address.to_string(),
        name: node.name,
        log: node.log,
    };

    let published = Folder::find(&cluster.dir)?.map(|folder| folder.manifest.published).unwrap_or_default();
    let mut status = LocalStatus {
        processes: cluster.host.status()?.nodes.into_iter().map(process).collect(),
        published: published.iter().map(ToString::to_string).collect(),
        kubeconfig: cluster.dir.join("kubeconfig"),
        ..LocalStatus::default()
    };

    let api = &cluster.api;
    let nodes = async { api.all::<kinds::Node>().list(&Selector::ALL).await };
    let (nodes, machines, report) = tokio::join!(nodes, debug::machines(api), health::read(api, Part::All));
    status.health = Health(report);
    // COMPAT(0.2): those servers report no tasks. One that is down shows in `api_error`.
    status.failing_tasks = debug::failing_tasks(&machines.unwrap_or_default());

    match nodes {
        Ok(nodes) => {
            let node = |node: &kinds::Node| Node { name: node.name().into(), ready: node.is_ready() };
            status.nodes = nodes.iter().map(node).collect();
            status.leader = cluster.leader().await.ok();
            status.backup = in_time(skiff_operations::backups::health(&cluster.api)).await.ok().flatten();
        }
        Err(error) => status.api_error = Some(format!("{error:#}")),
    }
    Ok(status)
}

impl LocalStatus {
    pub fn text(&self) -> String {
        let mut lines = vec![health::screen(&self.health.0, &[], true), String::new()];
        let rows = self.processes.iter().map(|Process { name, address, pid, state, log }| {
            let pid = pid.map_or("-".into(), |pid| pid.to_string());
            [name.clone(), address.clone(), pid, state.clone(), log.display().to_string()]
        });
        let columns = [6, 16, 9, 24].map(Column::Fixed);
        lines.extend(
            Table::new(["NAME", "ADDRESS", "PID", "STATE", "LOG"]).columns(columns).gaps(&[1]).rows(rows).lines(),
        );
        lines.push(String::new());
        if let Some(error) = &self.api_error {
            lines.push(format!("the API does not respond: {error}"));
        } else {
            for Node { name, ready } in &self.nodes {
                lines.push(format!("node {name:<6} {}", if *ready { "Ready" } else { "NotReady" }));
            }
            lines.push(format!("\nleader {}", self.leader.as_deref().unwrap_or("unknown")));
        }

        let problem = self.backup.as_ref().and_then(|backup| backup.problem.as_ref());
        lines.extend(problem.map(|problem| format!("\nbackup: {problem}")));
        lines.extend(self.backup.iter().flat_map(|backup| &backup.volumes).map(|line| format!("volume {line}")));
        if !self.failing_tasks.is_empty() {
            lines.push(String::new());
            lines.extend(self.failing_tasks.iter().map(ToString::to_string));
        }
        lines.push(format!("\nexport KUBECONFIG={}", self.kubeconfig.display()));
        lines.join("\n")
    }
}
