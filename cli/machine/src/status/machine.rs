//! The status of this machine's server or agent. It is also available when the service is down or has no quorum.

use crate::service::settings::Settings;
use crate::service::{self, data_location, health};
use anyhow::{Context as _, ensure};
use serde::Serialize;
use skiff_base::escape::Escape as _;
use skiff_client::kinds::{Node, NodeExt as _, Pod, PodExt as _};
use skiff_client::{Api, Selector};
use skiff_health::{Severity, Subject};
use skiff_operations::backups::BackupHealth;
use skiff_operations::debug::{self, FailingTask};
use skiff_operations::health::{self as problem_list, Health, Part};
use skiff_operations::service::layout::Role;
use skiff_operations::timeout::in_time;
use skiff_routes::MachineKind;
use skiff_routes::debug::DebugRequest;
use skiff_routes::members::{Liveness, Role as RaftRole};
use std::path::{Path, PathBuf};

const NO_QUORUM: &str = "the servers have no quorum: start those that are down and check the network, or if they are \
                         lost for good, run `skiff recover` on a surviving server";

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct MachineStatus {
    role: Role,
    name: String,
    /// The state of the systemd unit, or `None` if it is not in use.
    service: Option<String>,
    /// The version that the service runs.
    version: Option<String>,
    data_dir: PathBuf,
    /// `None` if the machine runs no pods, or no server responds.
    node_ready: Option<bool>,
    pods: Option<Pods>,
    servers: Vec<Server>,
    /// Only a server knows the leader.
    leader: Option<String>,
    quorum: Option<bool>,
    backup: Option<BackupHealth>,
    /// A server lists those of all machines. The persistent ones are also in `problems`.
    failing_tasks: Vec<FailingTask>,
    /// What this command has found by itself. They decide the exit code, and are also in `health` if that was read.
    pub problems: Vec<String>,
    pub health: Health,
}

/// The pods of this node that have not finished.
#[derive(Serialize)]
struct Pods {
    total: usize,
    ready: usize,
}

/// An agent knows only the address.
#[derive(Serialize)]
struct Server {
    name: Option<String>,
    address: String,
    role: Option<String>,
    up: bool,
}

/// `None` if the machine is neither a server nor an agent.
pub async fn read(data_dir: Option<&Path>) -> anyhow::Result<Option<MachineStatus>> {
    let Some((settings, unit)) = service::find(data_dir)? else { return Ok(None) };
    let mut status = MachineStatus {
        role: settings.role,
        name: settings.name(),
        service: unit.is_in_use().then(|| unit.state.clone()),
        version: unit.binary().and_then(|binary| version(&binary)),
        data_dir: settings.data_dir(),
        node_ready: None,
        pods: None,
        servers: Vec::new(),
        leader: None,
        quorum: None,
        backup: None,
        failing_tasks: Vec::new(),
        problems: Vec::new(),
        health: Health::default(),
    };

    if let Some(notice) = crate::machine_name::duplicate_notice(&status.data_dir) {
        status.problems.push(notice);
        return Ok(Some(status));
    }

    match data_location::problem(&settings, data_location::is_installed(&status.data_dir)) {
        Ok(problem) => status.problems.extend(problem),
        Err(error) => status.problems.push(format!("{error:#}")),
    }
    if settings.runs_pods() {
        status.problems.extend(skiff_node::diagnostics::data_faults(&status.data_dir.join("agent")));
    }

    let service = format!("skiff-{}", settings.role.name());
    if unit.is_in_use() && unit.pid.is_none() {
        status.problems.push(format!("the service is not running: see `journalctl -u {service}`"));
    } else if settings.runs_pods() && !skiff_node::pods::shutdown::is_agent_running(&status.data_dir) {
        status.problems.push(format!("the agent is not running: see `journalctl -u {service}`"));
    }

    let (query_result, tasks, report) =
        tokio::join!(status.query(&settings), failing_tasks(&settings), report(&settings));
    if let Err(error) = query_result {
        status.problems.push(format!("{error:#}"));
    }
    status.problems.extend(tasks.iter().filter(|task| task.persistent).map(ToString::to_string));
    status.failing_tasks = tasks;

    let finding =
        |text: &String| problem_list::finding(Subject::machine(&status.name), Severity::Critical, text.clone());
    status.health = Health(report).with_findings(status.problems.iter().map(finding).collect());
    Ok(Some(status))
}

/// An agent may read only the problems of its own machine.
async fn report(settings: &Settings) -> anyhow::Result<skiff_health::Report> {
    if settings.role == Role::Server {
        return problem_list::read(&health::server_api(settings)?, Part::All).await;
    }

    let name = settings.name();
    let apis = health::agent_apis(settings)?;
    let requests = apis.iter().map(|api| Box::pin(problem_list::read(api, Part::Machine(&name))));
    Ok(futures_util::future::select_ok(requests).await?.0)
}

/// COMPAT(0.2): those releases report no tasks. The other checks report a process that does not respond.
async fn failing_tasks(settings: &Settings) -> Vec<FailingTask> {
    let mut machines = match health::server_api(settings) {
        Ok(api) => debug::machines(&api).await.unwrap_or_default(),
        Err(_) => Vec::new(),
    };

    let name = settings.name();
    let has_own_node = machines
        .iter()
        .any(|machine| machine.kind == MachineKind::Node && machine.name == name && machine.error.is_none());
    if settings.runs_pods() && !has_own_node {
        machines.push(health::agent_report(settings, DebugRequest::default()).await);
    }
    debug::failing_tasks(&machines)
}

fn version(binary: &Path) -> Option<String> {
    let output = std::process::Command::new(binary).arg("--version").output().ok()?;
    Some(String::from_utf8(output.stdout).ok()?.strip_prefix("skiff ")?.trim().to_owned())
}

impl MachineStatus {
    async fn query(&mut self, settings: &Settings) -> anyhow::Result<()> {
        let api = match self.role {
            Role::Server => self.query_members(health::server_api(settings)?).await?,
            Role::Agent => self.query_servers(health::agent_apis(settings)?).await?,
        };
        if self.version.is_none() && self.role == Role::Server {
            self.version = in_time(api.get("/version")).await?["gitVersion"].as_str().map(String::from);
        }

        if self.role == Role::Server {
            match in_time(skiff_operations::backups::health(&api)).await {
                Ok(backup) => self.backup = backup,
                Err(error) => self.problems.push(format!("cannot read the state of backups: {error:#}")),
            }
            self.problems.extend(self.backup.as_ref().and_then(|backup| backup.problem.clone()));
            self.problems.extend(health::settings_problems(&api).await?);
        }

        if settings.runs_pods() {
            let mut pods =
                in_time(api.all::<Pod>().list(&Selector::fields(format!("spec.nodeName={}", self.name)))).await?;
            pods.retain(|pod| !pod.phase().is_terminal());
            self.pods = Some(Pods { total: pods.len(), ready: pods.iter().filter(|pod| pod.is_ready()).count() });

            let node = health::node(&[api], &self.name).await?;
            self.node_ready = Some(node.is_ready());
            health::check_node(&node)?;
        }
        Ok(())
    }

    async fn query_members(&mut self, api: Api) -> anyhow::Result<Api> {
        let members = in_time(api.members()).await.map_err(|error| error.context("this server does not respond"))?;
        self.leader = members.iter().find(|member| member.role == RaftRole::Leader).map(|member| member.name.clone());
        self.quorum = Some(self.leader.is_some());

        for member in members {
            let is_up = member.status != Liveness::Down;
            self.problems.extend((!is_up).then(|| format!("the server {} is down", member.name)));
            self.servers.push(Server {
                name: Some(member.name),
                address: member.api_addr,
                role: Some(member.role.to_string()),
                up: is_up,
            });
        }
        ensure!(self.leader.is_some(), NO_QUORUM);
        Ok(api)
    }

    /// A node may not list the members. Reads are linearizable, so a server that serves one has a quorum.
    async fn query_servers(&mut self, apis: Vec<Api>) -> anyhow::Result<Api> {
        let query = async |api: &Api| {
            let nodes = api.all::<Node>();
            tokio::join!(in_time(api.open_connection()), in_time(nodes.get(&self.name)))
        };
        let responses = futures_util::future::join_all(apis.iter().map(query)).await;

        let mut serving = None;
        let mut rejection = None;
        for (api, (connection, node)) in apis.into_iter().zip(responses) {
            self.servers.push(Server { name: None, address: api.host().into(), role: None, up: connection.is_ok() });
            match node {
                Ok(_) => serving = Some(api),
                Err(error) if error.status().is_some_and(|status| status.code < 500) => rejection = Some(error),
                Err(_) => {}
            }
        }

        if let Some(error) = rejection.filter(|_| serving.is_none()) {
            return Err(error).context("the cluster rejects this node; if it was deleted, install it with a new token");
        }
        ensure!(self.servers.iter().any(|server| server.up), "no server responds: check the servers and the network");
        self.quorum = Some(serving.is_some());
        serving.ok_or_else(|| anyhow::anyhow!(NO_QUORUM))
    }

    pub fn text(&self) -> String {
        let mut rows = vec![
            ("Role", self.role.name().to_owned()),
            ("Name", self.name.clone()),
            ("Service", self.service.clone().unwrap_or("not enabled in systemd".into())),
        ];
        rows.extend(self.version.clone().map(|version| ("Version", version)));
        rows.push(("Data", self.data_dir.display().to_string()));
        rows.extend(self.node_ready.map(|ready| ("Node", if ready { "Ready" } else { "NotReady" }.into())));
        rows.extend(self.pods.as_ref().map(|Pods { total, ready }| ("Pods", format!("{ready} of {total} ready"))));
        for Server { name, address, role, up } in &self.servers {
            let cells = [name.as_deref(), Some(address), role.as_deref(), Some(if *up { "up" } else { "down" })];
            rows.push(("Server", cells.into_iter().flatten().collect::<Vec<_>>().join("  ")));
        }
        rows.extend(self.quorum.map(|has_quorum| ("Quorum", if has_quorum { "yes" } else { "lost" }.into())));
        rows.extend(self.backup.as_ref().map(|backup| ("Backup", backup.summary.clone())));
        rows.extend(self.backup.iter().flat_map(|backup| &backup.volumes).map(|line| ("Volume", line.clone())));

        let recent =
            self.failing_tasks.iter().filter(|task| !task.persistent).map(|task| ("Warning", task.to_string()));
        let extra_rows: Vec<_> =
            self.problems.iter().map(|problem| ("Problem", problem.clone())).chain(recent).collect();

        let line = |(label, value): &(&str, String)| format!("{:<9}{}", format!("{label}:"), value.one_line());
        let machine = rows.iter().map(line).collect::<Vec<_>>().join("\n");
        format!("{}\n\n{machine}", problem_list::screen(&self.health.0, &extra_rows, true))
    }
}
