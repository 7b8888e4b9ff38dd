//! Checks a server's flags and name against the cluster before it joins, and applies the cluster's settings.
//!
//! A server's join request changes nothing in the cluster, so a rejected machine leaves no trace there.

use super::embedded_agent;
use crate::ServerState;
use crate::backup::restored::FORMER_SERVER_KEYS;
use crate::config::files::ServerFiles;
use crate::config::flags::{CLUSTER_CIDR, SERVICE_CIDR, VIRTUAL_IP, Values};
use crate::config::options::{Options, nat_objection};
use crate::settings::decide::{self, Entry, Record};
use crate::settings::local::LocalCopy;
use crate::settings::sync;
use anyhow::Context as _;
use skiff_api::kinds;
use skiff_identity::{Role, Token};
use skiff_proto::fleet as pb;
use skiff_store::{KeyRange, RangeRequest};
use skiff_types::keys::NODE_KEY_HASH;
use skiff_types::meta;

/// The reasons why a server may not join, each with its fix.
#[derive(Debug)]
pub struct JoinConflict(Vec<String>);

impl std::fmt::Display for JoinConflict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "this server cannot join: {}", self.0.join("; "))
    }
}

impl std::error::Error for JoinConflict {}

fn reject_if_any(conflicts: Vec<String>) -> Result<(), JoinConflict> {
    if conflicts.is_empty() { Ok(()) } else { Err(JoinConflict(conflicts)) }
}

/// Checks whether a new server could join, without changing anything.
///
/// # Errors
/// A [`JoinConflict`], or the failure of the request.
pub async fn check_join(options: &Options) -> anyhow::Result<()> {
    query(options).await.map(drop)
}

/// Returns the cluster's settings, or `None` if the options lack what a join needs.
async fn query(options: &Options) -> anyhow::Result<Option<Record>> {
    let Some((address, Some(token))) = &options.join else { return Ok(None) };
    let token: Token = token.parse()?;
    if token.role != Role::Server {
        return Ok(None);
    }

    let name = &options.name;
    let request = pb::JoinRequest { token: token.to_string(), name: name.clone(), ..Default::default() };
    let response = skiff_client::join::join(address, &token, request).await?;
    let values: Values = if response.settings_json.is_empty() {
        // COMPAT(0.2): those servers report only their ranges.
        [(CLUSTER_CIDR.into(), vec![response.cluster_cidr]), (SERVICE_CIDR.into(), vec![response.service_cidr])].into()
    } else {
        skiff_json::from_slice(&response.settings_json).context("decoding the cluster's settings")?
    };
    let has_virtual_ip = values.get(VIRTUAL_IP).is_some_and(|values| !values.concat().is_empty());
    let record = values.into_iter().map(|(flag, values)| (flag, Entry { values, ..Entry::default() })).collect();

    let mut conflicts = decide::conflicts(&record, &options.settings.flags);
    if has_virtual_ip && options.is_behind_nat() {
        conflicts.push(format!(
            "{}: join this machine as an agent, or remove the cluster's --virtual-ip",
            nat_objection(name)
        ));
    }
    if response.is_voter_name {
        conflicts.push(format!(
            "the name {name:?} belongs to a server of the cluster: choose another --name or, if this machine replaces \
             it, run `skiff member rm {name}` on another server"
        ));
    }
    let needs_key = options.agent_flags.is_some() && !response.node_key_hash.is_empty();
    if needs_key && !embedded_agent::key_hash(options).is_ok_and(|own_hash| own_hash == response.node_key_hash) {
        conflicts.push(format!(
            "the Node {name:?} belongs to another machine or an earlier installation: choose another --name or, if \
             this machine replaces it, run `kubectl delete node {name}`"
        ));
    }
    reject_if_any(conflicts)?;
    Ok(Some(record))
}

/// Returns the options with the cluster's settings in place of this server's own.
pub(crate) async fn adopt_settings(options: Options) -> anyhow::Result<Options> {
    let files = ServerFiles::new(options.data_dir.clone())?;
    let flags = &options.settings.flags;
    let stored = LocalCopy::read(&options.data_dir)?;

    let copy = if files.has_cluster() {
        stored.unwrap_or_default()
    } else {
        let record = query(&options).await?.unwrap_or_default();
        let copy = LocalCopy { record, given: flags.given.clone(), ..LocalCopy::default() };
        // A stored copy is from an abandoned join, possibly to another cluster.
        if stored.is_some() || !copy.record.is_empty() {
            copy.write(&files)?;
        }
        copy
    };
    if copy.member.is_empty() {
        reject_if_any(decide::conflicts(&copy.record, flags))?;
    }

    let values = copy.effective(flags);
    if decide::agree(&values, &flags.given, flags) {
        return Ok(options);
    }

    let differing = values.iter().filter(|(flag, list)| !list.is_empty() && flags.given.get(*flag) != Some(list));
    let adopted: Vec<_> = differing.map(|(flag, list)| format!("--{flag}={}", list.join(","))).collect();
    tracing::info!("using the cluster's settings: {}", adopted.join(" "));
    let mut options = (options.settings.rebuild)(&values).context("applying the cluster's settings")?;
    options.settings.running = values;
    Ok(options)
}

/// Adds to a join response what the server `name` checks before it joins.
pub(crate) async fn describe_cluster(
    server: &ServerState,
    name: &str,
    response: &mut pb::JoinAnswer,
) -> anyhow::Result<()> {
    response.settings_json = skiff_json::to_vec(&sync::offer(server).await?)?.into();
    response.is_voter_name = server.store.members().iter().any(|member| member.name == name && !member.learner);

    // After a restore or a recovery, a new machine takes over the Node of a former server.
    let range = KeyRange::key(format!("{}{name}", FORMER_SERVER_KEYS));
    if !server.store.range(RangeRequest { range, ..Default::default() }).await?.kvs.is_empty() {
        return Ok(());
    }

    let nodes = kinds::by_resource("", "v1", "nodes").context("nodes are not served")?;
    if let Some(node) = server.client()?.find(&nodes, "", name).await? {
        response.node_key_hash = meta::annotation(&node, NODE_KEY_HASH).unwrap_or_default().to_owned();
    }
    Ok(())
}
