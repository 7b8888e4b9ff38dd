//! `skiff store members`: lists the Raft members and changes the voter set.

use super::member::MemberArgs;
use anyhow::bail;
use skiff_console::table::{Column, Table};
use skiff_json::json;
use skiff_proto::etcd::etcdserverpb as pb;
use skiff_proto::etcd::etcdserverpb::cluster_client::ClusterClient;
use skiff_proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use skiff_proto::store::Voters;
use skiff_proto::store::members_client::MembersClient;
use tonic::transport::Channel;

/// List the members, or atomically replace the set of voters with --vote
///
/// Add a member with `skiff store serve --join` or `etcdctl member add`. To replace one, add the new member as a
/// learner (`etcdctl member add NAME --learner --peer-urls=...`), start it, and list it here instead of the old one.
/// The old member remains a voter until the new one is promoted.
#[derive(clap::Args)]
pub struct MembersArgs {
    #[command(flatten)]
    member: MemberArgs,
    /// Exact set of voters; in one step, listed learners are promoted and unlisted voters are removed
    #[arg(long, value_name = "NAME_OR_ID,...", value_delimiter = ',')]
    vote: Vec<String>,
    #[command(flatten)]
    output: skiff_console::print::JsonArgs,
}

pub async fn run(args: MembersArgs) -> anyhow::Result<()> {
    let channel = args.member.connect().await?;
    let members = list(&args, channel.clone()).await?;
    if args.vote.is_empty() {
        return show(&args, channel, members).await;
    }

    let ids = args.vote.iter().map(|name| find(&members, name)).collect::<Result<_, _>>()?;
    let mut client = MembersClient::new(channel.clone());
    client.set_voters(Voters { ids }).await.map_err(|error| args.member.failed("changing the members at", &error))?;
    let members = list(&args, channel.clone()).await?;
    show(&args, channel, members).await
}

async fn list(args: &MembersArgs, channel: Channel) -> anyhow::Result<Vec<pb::Member>> {
    let request = pb::MemberListRequest { linearizable: true };
    let response = ClusterClient::new(channel).member_list(request).await;
    Ok(response.map_err(|error| args.member.failed("listing the members at", &error))?.into_inner().members)
}

/// Finds a member by name or hexadecimal ID.
fn find(members: &[pb::Member], text: &str) -> anyhow::Result<u64> {
    let is_named = |member: &&pb::Member| member.name == text || format!("{:x}", member.id) == text;
    let mut matching = members.iter().filter(is_named);
    match (matching.next(), matching.next()) {
        (Some(member), None) => Ok(member.id),
        (Some(_), Some(_)) => bail!("more than one member is called {text:?}: use its id"),
        (None, _) => {
            let names: Vec<_> = members.iter().map(|member| format!("{} ({:x})", member.name, member.id)).collect();
            bail!("no member is called {text:?}; there are {}", names.join(", "))
        }
    }
}

async fn show(args: &MembersArgs, channel: Channel, members: Vec<pb::Member>) -> anyhow::Result<()> {
    let status = MaintenanceClient::new(channel).status(pb::StatusRequest {}).await;
    let status = status.map_err(|error| args.member.failed("requesting the status of", &error))?.into_inner();

    let mut rows = Vec::new();
    let mut entries = Vec::new();
    for member in members {
        let role = match member.is_learner {
            true => "learner",
            false if member.id == status.leader => "leader",
            false => "voter",
        };
        let first = |urls: &[String]| urls.first().cloned().unwrap_or_else(|| "-".into());
        let id = format!("{:x}", member.id);
        rows.push([
            id.clone(),
            member.name.clone(),
            role.to_owned(),
            first(&member.peer_urls),
            first(&member.client_urls),
        ]);
        entries.push(
            json!({"id": id, "name": member.name, "role": role, "peerUrls": member.peer_urls, "clientUrls": member.client_urls}),
        );
    }

    let columns = [Column::Fixed(16), Column::Fit, Column::Fixed(8), Column::Fixed(21)];
    let table = Table::new(["ID", "NAME", "ROLE", "PEER", "CLIENT"]).columns(columns).gaps(&[2]).rows(rows);
    args.output.print(&entries, || table.text())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_is_found_by_unique_name_or_id() {
        let member = |id, name: &str| pb::Member { id, name: name.into(), ..Default::default() };
        let members = [member(0xa1, "one"), member(0xb2, "two"), member(0xc3, "two")];

        for (text, expected) in [("one", Some(0xa1)), ("b2", Some(0xb2)), ("two", None), ("three", None), ("", None)] {
            assert_eq!(find(&members, text).ok(), expected, "{text}");
        }
    }
}
