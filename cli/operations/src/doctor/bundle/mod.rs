//! `skiff doctor --bundle`: one archive from which a fault can be explained without access to the cluster.
//!
//! A bundle matters most when parts of the cluster are down. So every request has a timeout, and a source that fails
//! becomes a line in the index.

pub mod archive;
pub mod cluster;
mod objects;
mod scrub;

use crate::connection::ClusterArgs;
use crate::debug;
use crate::timeout::in_time;
use anyhow::Context as _;
use archive::Archive;
use futures_util::future::{LocalBoxFuture, select_ok};
use scrub::Scrubber;
use skiff_client::Api;
use skiff_console::print::print_text;
use skiff_console::signals::interrupted;
use std::path::Path;

/// The server, agent or local cluster on the machine that writes the bundle.
pub trait LocalSources {
    fn own_server(&self) -> Option<Api>;

    /// The addresses of the servers that its agent knows.
    fn known_servers(&self) -> Vec<String>;

    /// Adds its settings, and the logs of the machines whose part of the bundle is incomplete.
    fn collect<'a>(
        &'a self,
        is_incomplete: &'a dyn Fn(&str) -> bool,
        archive: &'a mut Archive,
    ) -> LocalBoxFuture<'a, anyhow::Result<()>>;
}

/// Writes a bundle to `path`. `checks` yields doctor's findings.
pub async fn create(
    path: &Path,
    cluster: &ClusterArgs,
    local: Option<&dyn LocalSources>,
    checks: impl Future<Output = anyhow::Result<String>>,
) -> anyhow::Result<()> {
    archive::check_destination(path)?;

    let (archive, findings) = tokio::join!(collect(cluster, local), checks);
    let mut archive = archive?;
    let findings = findings.unwrap_or_else(|error| format!("the checks did not run: {error:#}\n"));
    archive.add_text("doctor.txt", &findings)?;

    // With the handlers local, a signal cannot end the process while the temporary file exists.
    let _signals = interrupted()?;
    let missing = archive.save(path).with_context(|| format!("writing {}", path.display()))?;

    let missing: String = missing.iter().map(|line| format!("not collected: {line}\n")).collect();
    print_text(&format!("{findings}{missing}wrote {}; review it before you share it\n", path.display()))
}

async fn collect(args: &ClusterArgs, local: Option<&dyn LocalSources>) -> anyhow::Result<Archive> {
    let (mut archive, listed) = match connect(args, local).await {
        Ok(api) => {
            let (archive, machines) = tokio::join!(cluster::collect_state(&api), debug::machines(&api));
            let machines = machines.context("the machines' logs and tasks");
            (archive?, machines.map(|machines| (api, machines)))
        }
        Err(error) => (Archive::new(Scrubber::default()), Err(error.context("the cluster and its other machines"))),
    };
    let incomplete = match listed {
        Ok((api, machines)) => Some(cluster::collect_machines(&api, machines, &mut archive).await?),
        Err(error) => {
            archive.note_missing(&format!("{error:#}"));
            None
        }
    };

    let is_incomplete = |name: &str| incomplete.as_ref().is_none_or(|names| names.contains(name));
    if let Some(local) = local {
        local.collect(&is_incomplete, &mut archive).await?;
    }
    Ok(archive)
}

/// Returns a client of the kubeconfig's server. If the user named none, any server that this machine knows will do.
async fn connect(args: &ClusterArgs, local: Option<&dyn LocalSources>) -> anyhow::Result<Api> {
    let local = local.filter(|_| !args.is_named());
    let own_server = || local?.own_server();
    let api = args.api().or_else(|error| own_server().ok_or(error)).context("no usable kubeconfig")?;

    let reach = async |api: Api| in_time(api.open_connection()).await.map(|_| api);
    let Err(error) = reach(api.clone()).await else { return Ok(api) };

    let known = local.into_iter().flat_map(LocalSources::known_servers);
    let attempts: Vec<_> = known.map(|other| Box::pin(reach(api.at(other)))).collect();
    if !attempts.is_empty()
        && let Ok((other, _)) = select_ok(attempts).await
    {
        return Ok(other);
    }
    Err(anyhow::Error::from(error).context("no server responds"))
}
