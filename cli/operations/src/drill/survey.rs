//! `skiff drill` without a node: what would not survive the loss of each machine, and how to fix that.

use super::advice;
use super::predict::DownReason;
use crate::health::{self, Part};
use crate::storage;
use crate::whatif::WhatIf;
use skiff_base::quorum::Quorum;
use skiff_client::kinds::PersistentVolume;
use skiff_client::{Api, ResultExt as _, Selector};
use skiff_disruption::{Disruption, Fate, Obstacle, PodCost, Question, cost};
use skiff_health::{Kind, Problem, SubjectKind};
use skiff_maintenance::losses::{ADD_RELAY, dependent_pair};
use skiff_reconcile::failover::Wait;
use skiff_routes::addresses::VirtualIpStatus;
use skiff_routes::members::Member;
use skiff_storage::local_volumes::LocalVolume;
use skiff_storage::status::Status;
use skiff_types::meta;
use skiff_view::Key;
use skiff_view::claims::claim_of;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

const ADD_VIRTUAL_IP: &str = "restart one server with --virtual-ip ADDRESS, an unused address of the servers' subnet";
const ADD_API_NAME: &str = "run `skiff dns enable` with --api-name, and set its server to that name";
const ADD_RECORDS: &str = "run `skiff dns enable` for its zone, or use a floating IP (docs/tasks/virtual-ip.md)";
const ADD_FLOATING_IP: &str =
    "give the servers your provider's floating IP, with --virtual-ip and --virtual-ip-program";
const ADD_BACKUPS: &str =
    "replicated storage cannot cross NAT; back it up to another machine with --backup-incremental";
const TWO_MACHINES: &str = "\nWith two machines, the loss of a server stops the API. A site stays up if both machines \
    are servers, the cluster has a --virtual-ip, and each machine runs a replica. To make an agent a server, see \
    \"Two machines\" in docs/tasks/high-availability.md.\n";
const FIND_ANOTHER_NODE: &str = "let another node run it: check its selectors, requests and quota, or add a node";

/// The objects that publish addresses: their kind, version and resource, and where the first address is.
const PUBLISHERS: [(&str, &str, &str, &str); 3] = [
    ("service", "v1", "services", "/status/loadBalancer/ingress/0/ip"),
    ("ingress", "networking.k8s.io/v1", "ingresses", "/status/loadBalancer/ingress/0/ip"),
    ("gateway", "gateway.networking.k8s.io/v1", "gateways", "/status/addresses/0/value"),
];

struct Risk {
    problem: String,
    fix: String,
}

fn risk(problem: impl Into<String>, fix: impl Into<String>) -> Risk {
    Risk { problem: problem.into(), fix: fix.into() }
}

struct Facts {
    cluster: WhatIf,
    members: Vec<Member>,
    virtual_ip: Option<VirtualIpStatus>,
    storage: Option<Status>,
    /// The addresses of the kubeconfig's server.
    api_ips: BTreeSet<IpAddr>,
    published: Vec<Published>,
    /// The servers can move an address without a provider.
    is_lan: bool,
    is_divided_by_nat: bool,
    /// The API's name at the cluster's DNS provider.
    api_name: Option<String>,
}

/// An object whose clients depend on its first published address.
struct Published {
    object: String,
    address: IpAddr,
    has_host_names: bool,
}

pub async fn report(api: &Api) -> anyhow::Result<String> {
    let facts = Facts::load(api).await?;
    let nodes = facts.cluster.view.nodes.iter().map(|(key, _)| key.name.as_str());
    let machines: BTreeSet<_> = nodes.chain(facts.members.iter().map(|member| member.name.as_str())).collect();

    let layout = if machines.len() == 2 && facts.is_lan { TWO_MACHINES } else { "" };

    let mut text = String::new();
    let mut needed = Vec::new();
    for machine in machines {
        let risks = facts.risks(machine);
        if risks.is_empty() {
            text += &format!("{machine}: can be lost\n");
            continue;
        }

        text += &format!("{machine}: cannot be lost\n");
        text.extend(risks.iter().map(|Risk { problem, fix }| format!("  {problem}\n    fix: {fix}\n")));
        needed.push(machine);
    }

    let problems = current_problems(api).await;
    Ok(match needed.is_empty() {
        true if !problems.is_empty() => format!("{text}\nThat holds only once these problems are solved:\n{problems}"),
        true => text + "\nEverything survives the loss of any one machine.\n",
        false => format!("{text}{problems}{layout}\nYou cannot afford to lose: {}\n", needed.join(", ")),
    })
}

/// A failover relies on the other machines, the quorum and the storage.
async fn current_problems(api: &Api) -> String {
    let bears_on_failover = |problem: &Problem| {
        let is_shared =
            matches!(problem.subject.kind, SubjectKind::Cluster | SubjectKind::Machine | SubjectKind::Storage);
        is_shared && problem.severity.needs_a_person() && problem.kind != Kind::Unencrypted
    };
    let lines = match health::read(api, Part::All).await {
        Ok(report) => health::problem_lines(&report, bears_on_failover),
        Err(error) => {
            eprintln!("warning: cannot read the cluster's current problems: {error:#}");
            Vec::new()
        }
    };
    lines.iter().map(|line| format!("{line}\n")).collect()
}

impl Facts {
    async fn load(api: &Api) -> anyhow::Result<Facts> {
        let dns = api
            .request(&skiff_routes::dns::STATUS, &())
            .await
            .if_supported()
            .if_permitted()?
            .flatten()
            .unwrap_or_default();
        let is_followed =
            |host: &&str| dns.records.get(*host).is_some_and(|name| name.is_owned && name.addresses.len() > 1);

        let mut published = Vec::new();
        for (kind, version, plural, pointer) in PUBLISHERS {
            let objects = api.dynamic(version, plural, "").list(&Selector::ALL).await.if_found()?;
            published.extend(objects.iter().flatten().filter_map(|object| {
                let address = object.pointer(pointer)?.as_str()?.parse().ok()?;
                let rules = meta::list_at(object, &["spec", "rules"]).iter().map(|rule| &rule["host"]);
                let listeners = meta::list_at(object, &["spec", "listeners"]).iter().map(|one| &one["hostname"]);
                let hosts: Vec<_> = rules.chain(listeners).filter_map(|host| host.as_str()).collect();

                let object = format!("{kind} {}/{}", meta::namespace(object), meta::name(object));
                let has_host_names = !hosts.is_empty();
                (!has_host_names || !hosts.iter().all(is_followed)).then_some(Published {
                    object,
                    address,
                    has_host_names,
                })
            }));
        }

        let mut cluster = WhatIf::load_with_workloads(api).await?;
        cluster.load_needs(api, |_| true).await?;

        let members = api.members().await?;

        // Behind a proxy, the name may not resolve here.
        let resolved = tokio::net::lookup_host(api.host()).await.into_iter().flatten();
        Ok(Facts {
            api_ips: resolved.map(|address| address.ip()).collect(),
            is_lan: advice::share_a_lan(api, &cluster.view, &members).await,
            is_divided_by_nat: advice::is_divided_by_nat(&cluster.view),
            api_name: dns.settings.and_then(|settings| settings.api_name),
            cluster,
            members,
            virtual_ip: api.addresses().await?.virtual_ip,
            storage: storage::status_if_enabled(api).await?,
            published,
        })
    }

    fn risks(&self, machine: &str) -> Vec<Risk> {
        let voters = skiff_routes::members::voters(&self.members);
        let question = Question {
            voters: &voters,
            storage: self.storage.as_ref(),
            ..Question::new(Disruption::Loss, machine, jiff::Timestamp::now())
        };
        let mut cost = cost(&self.cluster.view, &question);
        cost.pods.sort_by(|a, b| a.key().cmp(b.key()));

        let mut risks = Vec::from_iter(quorum_risk(&cost.quorum));
        risks.extend(self.address_risks(machine));
        risks.extend(self.relay_risk(machine));
        if cost.storage.is_some() {
            let problem = "replicated volumes stop, because a copy or a monitor is already missing";
            risks.push(risk(problem, "see `skiff storage status`"));
        }
        risks.extend(cost.only_copies.iter().filter_map(|volume| self.volume_risk(volume)));
        risks.extend(cost.pods.iter().filter_map(|pod| self.workload_risk(pod)));
        risks
    }

    fn address_risks(&self, machine: &str) -> Vec<Risk> {
        let node = self.cluster.view.nodes.get(&Key::new("", machine));
        let node_ips = node.and_then(|node| node.status.as_ref()?.addresses.as_ref()).into_iter().flatten();
        let servers = self.members.iter().filter(|member| member.name == machine);
        let mut machine_ips: BTreeSet<IpAddr> = node_ips.flat_map(|entry| entry.address.parse()).collect();
        machine_ips.extend(servers.flat_map(|member| member.api_addr.parse()).map(|address: SocketAddr| address.ip()));

        let mut risks = Vec::new();
        let (api_fix, site_fix) = match &self.virtual_ip {
            None if self.is_lan => (ADD_VIRTUAL_IP.to_owned(), ADD_VIRTUAL_IP),
            None => {
                let use_name = self.api_name.as_ref().map(|name| format!("set the host of its server to {name}"));
                (use_name.unwrap_or(ADD_API_NAME.into()), ADD_FLOATING_IP)
            }
            Some(status) => {
                if status.candidates == [machine] {
                    let problem = format!("no other server can take the virtual IP {}", status.address);
                    let fix = match self.is_lan {
                        true => "run another server on its subnet; `skiff doctor` shows why none does",
                        false => "run another server with a --virtual-ip-program, which moves a floating IP",
                    };
                    risks.push(risk(problem, fix));
                }
                (format!("set its server to https://{}", status.api), "set externalTrafficPolicy to Cluster")
            }
        };

        if !self.api_ips.is_empty() && self.api_ips.is_subset(&machine_ips) {
            risks.push(risk("kubectl stops working: this kubeconfig names only this machine", api_fix));
        }
        for Published { object, address, has_host_names } in
            self.published.iter().filter(|one| machine_ips.contains(&one.address))
        {
            let site_fix =
                if *has_host_names && !self.is_lan && self.virtual_ip.is_none() { ADD_RECORDS } else { site_fix };
            risks.push(risk(format!("{object} stops responding at {address}"), site_fix));
        }
        risks
    }

    fn relay_risk(&self, machine: &str) -> Option<Risk> {
        let (one, other) = dependent_pair(&self.cluster.view, machine)?;
        Some(risk(format!("it is the only relay between the pods on {one} and {other}"), ADD_RELAY))
    }

    fn volume_risk(&self, volume: &Arc<PersistentVolume>) -> Option<Risk> {
        let claim = claim_of(volume).filter(|claim| self.cluster.view.volume_of(claim) == Some(volume))?;
        let enable = if self.storage.is_some() { "" } else { "`skiff storage enable`, then " };

        let fix = match LocalVolume::of(volume) {
            _ if self.is_divided_by_nat && self.storage.is_none() => ADD_BACKUPS.into(),
            Some(_) => format!("run {enable}`skiff volume move {claim} --class replicated`"),
            None => format!("{enable}copy its data into a claim of the class replicated"),
        };
        let needs_more = self.cluster.view.nodes.iter().nth(2).is_none() && !self.is_divided_by_nat;
        let condition = if needs_more { ", once the cluster has three machines" } else { "" };
        Some(risk(format!("volume {claim} has its only copy here"), fix + condition))
    }

    fn workload_risk(&self, cost: &PodCost) -> Option<Risk> {
        let (Fate::Waits(obstacle) | Fate::Down(obstacle)) = &cost.fate else { return None };
        if cost.has_survivor || *obstacle == Obstacle::Policy(Wait::BelongsToNode) {
            return None;
        }

        let (cause, fix) = match self.cluster.view.pinning_volume(&cost.pod) {
            Some(_) if self.is_divided_by_nat => ("its volume is only here".into(), "restore its backup then".into()),
            Some(_) => ("its volume is only here".into(), "move the volume, as above".into()),
            None => (DownReason(obstacle.clone()).cause(), obstacle.fix().unwrap_or_else(|| FIND_ANOTHER_NODE.into())),
        };
        Some(risk(format!("pod {} stays down: {cause}", cost.key()), fix))
    }
}

fn quorum_risk(quorum: &Quorum) -> Option<Risk> {
    let fix = match quorum {
        Quorum::Kept => return None,
        Quorum::NeedsServer(down) => format!("start or replace the server {down}"),
        Quorum::TooFewServers => {
            "run three servers; `skiff token create --server` prints the command to join one".into()
        }
    };
    Some(risk("the API loses its quorum, so no pod is replaced", fix))
}
