//! `skiff doctor --bundle`: one archive from which a fault can be explained without access to the cluster.
//!
//! A bundle matters most when parts of the cluster are down. So every request has a timeout, and a source that fails
//! becomes a line in the index.

mod archive;
mod cluster;
mod local;
mod objects;
mod scrub;

use crate::commands::service::settings::Settings;
use crate::commands::service::{self, health};
use crate::commands::shared::{ClusterArgs, debug, interrupted, print_text};
use anyhow::Context as _;
use archive::Archive;
use futures_util::future::select_ok;
use scrub::Scrubber;
use skiff_client::Api;
use std::path::Path;

/// Writes a bundle to `path`. `checks` yields doctor's findings, and `data_dir` replaces that of the installed service.
pub async fn create(
    path: &Path,
    cluster: &ClusterArgs,
    data_dir: Option<&Path>,
    checks: impl Future<Output = anyhow::Result<String>>,
) -> anyhow::Result<()> {
    archive::check_destination(path)?;

    let (archive, findings) = tokio::join!(collect(cluster, data_dir), checks);
    let mut archive = archive?;
    let findings = findings.unwrap_or_else(|error| format!("the checks did not run: {error:#}\n"));
    archive.add_text("doctor.txt", &findings)?;

    // With the handlers installed, a signal cannot end the process while the temporary file exists.
    let _signals = interrupted()?;
    let missing = archive.save(path).with_context(|| format!("writing {}", path.display()))?;

    let missing: String = missing.iter().map(|line| format!("not collected: {line}\n")).collect();
    print_text(&format!("{findings}{missing}wrote {}; review it before you share it\n", path.display()))
}

async fn collect(args: &ClusterArgs, data_dir: Option<&Path>) -> anyhow::Result<Archive> {
    let installed = service::find(data_dir);
    let settings = installed.iter().flatten().next().map(|(settings, _)| settings);

    let (mut archive, listed) = match connect(args, settings).await {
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
    match installed {
        Ok(Some((settings, unit))) => {
            archive.add_json("local/service.json", local::describe_service(&settings, &unit))?;
            if is_incomplete(&settings.name()) {
                local::collect_logs(&settings, &mut archive).await?;
            }
        }
        Ok(None) => {}
        Err(error) => archive.note_missing(&format!("this machine's service: {error:#}")),
    }
    local::collect_cluster(&args.local_cluster_dir(), is_incomplete, &mut archive)?;
    Ok(archive)
}

/// Returns a client of the kubeconfig's server. If the user named none, any server that this machine knows will do.
async fn connect(args: &ClusterArgs, installed: Option<&Settings>) -> anyhow::Result<Api> {
    let installed = installed.filter(|_| !args.is_named());
    let own_server = || health::server_api(installed?).ok();
    let api = args.api().or_else(|error| own_server().ok_or(error)).context("no usable kubeconfig")?;

    let reach = async |api: Api| health::in_time(api.open_connection()).await.map(|_| api);
    let Err(error) = reach(api.clone()).await else { return Ok(api) };

    let known = installed.into_iter().flat_map(health::agent_apis).flatten();
    let attempts: Vec<_> = known.map(|other| Box::pin(reach(api.at(other.host().to_owned())))).collect();
    if !attempts.is_empty()
        && let Ok((other, _)) = select_ok(attempts).await
    {
        return Ok(other);
    }
    Err(error.context("no server responds"))
}
