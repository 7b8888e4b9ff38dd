//! Protects the cluster's quorum while a server is installed or uninstalled.

use crate::service::health;
use crate::service::settings::{Settings, server_options};
use anyhow::{Context as _, bail};
use skiff_base::quorum::{self, Absence, Quorum};
use skiff_client::{Api, grpc};
use skiff_maintenance::losses;
use skiff_operations::images;
use skiff_operations::service::layout::Role;
use skiff_operations::timeout::in_time;
use skiff_routes::members::{Liveness, Member, Role as RaftRole, voters};
use std::collections::BTreeSet;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

/// Another server may be leaving at the same time, or an election may be running.
const LEAVE_ATTEMPTS: u32 = 4;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Rejects a new server whose flags or name conflict with the cluster. The service reports or retries other failures.
pub async fn check_join(settings: &Settings, config: &[u8]) -> anyhow::Result<()> {
    if settings.role != Role::Server || Role::of_data(&settings.data_dir()) == Some(Role::Server) {
        return Ok(());
    }

    match in_time(skiff_server::check_join(&server_options(config)?)).await {
        Err(error) if error.is::<skiff_server::JoinConflict>() => Err(error.context("nothing was installed")),
        _ => Ok(()),
    }
}

/// What uninstalling a server means for its cluster.
#[derive(Debug, PartialEq)]
pub enum Departure {
    /// No server responds.
    Unknown,
    /// It was removed, or another machine has its name.
    NotMember,
    OnlyServer,
    /// It can be removed first.
    Leave,
    /// The cluster has no quorum, with or without it.
    NoQuorum,
    /// It cannot be removed now, and the others need it. The text has the fix.
    Needed(String),
}

/// The cluster's servers as seen from this machine.
pub struct Membership {
    api: Api,
    members: Vec<Member>,
    own_member: Option<Member>,
}

impl Membership {
    /// Queries this machine's server, and the others if it has no leader, because it may not know of its own removal.
    /// Returns `None` if no server responds.
    pub async fn query(settings: &Settings) -> Option<Membership> {
        let api = health::server_api(settings).ok()?;
        let name = settings.name();
        let local = Membership::read(api.clone(), |member| member.name == name).await;
        if local.as_ref().is_some_and(|local| has_quorum(&local.members)) {
            return local;
        }

        let mut others = BTreeSet::new();
        others.extend(local.iter().flat_map(|local| &local.members).map(|member| member.api_addr.clone()));
        others.extend(health::agent_apis(settings).iter().flatten().map(|api| api.host().to_owned()));
        others.extend(settings.get("join").and_then(|address| grpc::server_address(&address).ok()));

        // A clone or a replaced server shares its name with a member that must stay.
        let external_ips = settings.get("node-external-ip").unwrap_or_default();
        let is_own = |member: &Member| member.name == name && is_local(&member.api_addr, &external_ips);
        let requests = others.into_iter().map(|address| Membership::read(api.at(address), is_own));
        let responses = futures_util::future::join_all(requests).await;
        local.into_iter().chain(responses.into_iter().flatten()).min_by_key(|response| !has_quorum(&response.members))
    }

    async fn read(api: Api, is_own: impl Fn(&Member) -> bool) -> Option<Membership> {
        let members = in_time(api.members()).await.ok()?;
        let own_member = members.iter().find(|member| is_own(member)).cloned();
        Some(Membership { api, members, own_member })
    }

    /// Whether this machine counts towards the quorum of other servers.
    pub fn shares_quorum(&self) -> bool {
        self.members.len() > 1 && self.own_member.as_ref().is_some_and(is_voter)
    }

    fn departure(&self) -> Departure {
        self.own_member.as_ref().map_or(Departure::NotMember, |own_member| decide(own_member, &self.members))
    }
}

fn is_local(address: &str, external_ips: &str) -> bool {
    let Ok(address) = address.parse::<SocketAddr>() else { return false };
    external_ips.split(',').any(|ip| ip.parse() == Ok(address.ip())) || UdpSocket::bind((address.ip(), 0)).is_ok()
}

fn is_voter(member: &Member) -> bool {
    member.role != RaftRole::Learner
}

fn has_quorum(members: &[Member]) -> bool {
    members.iter().any(|member| member.role == RaftRole::Leader)
}

fn decide(own_member: &Member, members: &[Member]) -> Departure {
    let others = members.iter().filter(|member| member.id != own_member.id && is_voter(member));
    let (down, up): (Vec<_>, Vec<_>) = others.partition(|member| member.status == Liveness::Down);
    let afterwards = quorum::without(&voters(members), &own_member.name, Absence::Leaves);

    match (has_quorum(members), afterwards) {
        (_, Quorum::TooFewServers) => Departure::OnlyServer,
        (true, Quorum::NeedsServer(name)) if is_voter(own_member) => {
            Departure::Needed(format!("{name} is down; start it or, if it is lost, run `skiff member rm {name}`"))
        }
        (true, _) => Departure::Leave,
        (false, _) if is_voter(own_member) && down.is_empty() && up.len() == 1 => Departure::Needed(
            "it must run to leave; start it (`systemctl start skiff-server`) or, if it cannot start, run \
             `skiff recover` on the other server"
                .into(),
        ),
        (false, _) => Departure::NoQuorum,
    }
}

pub async fn departure(settings: &Settings) -> Departure {
    Membership::query(settings).await.map_or(Departure::Unknown, |membership| membership.departure())
}

/// Warns if this machine's server runs, and has images that no other has.
pub async fn warn_of_images(settings: &Settings) {
    let Some(membership) = Membership::query(settings).await else { return };
    let name = settings.name();
    match images::only_on(&membership.api, &name).await.map(|images| losses::of_images(&name, &images)) {
        Ok(None) => {}
        Ok(Some(loss)) => eprintln!("warning: {loss}"),
        Err(error) => eprintln!("warning: {error:#}"),
    }
}

/// The error for a server that the others need.
pub fn needed(fix: &str) -> anyhow::Error {
    anyhow::anyhow!(
        "the cluster would LOSE ITS QUORUM without this server: {fix}. Then run this command again, or pass --force"
    )
}

/// Removes this machine's server from its cluster, if the cluster continues without it.
pub async fn leave(settings: &Settings) -> anyhow::Result<()> {
    let mut result = try_leave(settings).await;
    for _ in 1..LEAVE_ATTEMPTS {
        if result.is_ok() {
            break;
        }
        tokio::time::sleep(RETRY_DELAY).await;
        result = try_leave(settings).await;
    }
    result
}

async fn try_leave(settings: &Settings) -> anyhow::Result<()> {
    let Some(membership) = Membership::query(settings).await else { return Ok(()) };
    match (membership.departure(), &membership.own_member) {
        (Departure::Needed(fix), _) => bail!(needed(&fix)),
        (Departure::Leave, Some(own_member)) => {
            let removed = membership.api.remove_member(&format!("{:x}", own_member.id)).await;
            removed
                .map(drop)
                .context("this server could not leave its cluster; run this command again, or pass --force")
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first server is the one to uninstall.
    #[test]
    fn a_server_leaves_unless_the_others_need_it() {
        for (servers, expect) in [
            ("leader:up", "OnlyServer"),
            ("leader:up learner:up", "OnlyServer"),
            ("voter:up leader:up", "Leave"),
            ("leader:up voter:up voter:up", "Leave"),
            ("voter:down leader:up voter:up", "Leave"),
            ("learner:down leader:up", "Leave"),
            ("voter:up leader:up voter:down", "skiff member rm s2"),
            ("voter:down voter:up", "systemctl start"),
            ("voter:up voter:down voter:down", "NoQuorum"),
        ] {
            let member = |(id, server): (u64, &str)| {
                let (role, status) = server.split_once(':').unwrap();
                Member {
                    id,
                    name: format!("s{id}"),
                    role: skiff_json::from_value(role.into()).unwrap(),
                    status: skiff_json::from_value(status.into()).unwrap(),
                    ..Member::default()
                }
            };
            let members: Vec<_> = (0..).zip(servers.split(' ')).map(member).collect();

            let departure = format!("{:?}", decide(&members[0], &members));
            assert!(departure.contains(expect), "{servers}: {departure}");
        }
    }
}
