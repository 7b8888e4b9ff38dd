//! `skiff gateway install`: the kinds of the Gateway API, for a cluster that wants them. Definitions that are there already, such as upstream's, stay.

mod definitions;

use super::is_missing;
use super::output::say;
use super::target::Cluster;
use anyhow::Context as _;
use serde_json::{Value, json};
use skiff_api::meta;
use skiff_client::{Api, ApiError};
use skiff_reconcile::gateway::{CONTROLLER, GROUP};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// How long a server may take until it serves a new kind.
const SERVED_MAX: Duration = Duration::from_secs(30);

/// The Gateway API
#[derive(clap::Args, Debug)]
pub struct Options {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// Define those of its kinds that are missing, and the class `skiff`, which every node serves
    Install {
        #[command(flatten)]
        cluster: Cluster,
    },
}

pub async fn run(Options { verb: Verb::Install { cluster } }: Options) -> anyhow::Result<ExitCode> {
    let (api, mut made) = (cluster.api()?, vec![format!("/apis/{GROUP}/v1/gatewayclasses")]);
    for definition in definitions::all() {
        if create(&api, "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &definition).await? {
            made.push(format!("/apis/{GROUP}/v1/{}", meta::str_at(&definition, &["spec", "names", "plural"])));
        }
    }
    let (begun, mut period) = (Instant::now(), tokio::time::interval(Duration::from_millis(50)));
    for path in &made {
        while api.get(path).await.is_err_and(|error| is_missing(&error)) {
            anyhow::ensure!(begun.elapsed() < SERVED_MAX, "{path} is not served; see the status of its definition");
            period.tick().await;
        }
    }
    let class = json!({"apiVersion": format!("{GROUP}/v1"), "kind": "GatewayClass", "metadata": {"name": "skiff"},
        "spec": {"controllerName": CONTROLLER, "description": "Served by every node on its own addresses."}});
    create(&api, &made[0], &class).await?;
    Ok(ExitCode::SUCCESS)
}

/// False where it was there.
async fn create(api: &Api, path: &str, object: &Value) -> anyhow::Result<bool> {
    let name = format!("{}/{}", meta::kind(object).to_lowercase(), meta::name(object));
    let is_new = match api.post(path, object).await {
        Err(error) if error.downcast_ref::<ApiError>().is_some_and(|refusal| refusal.code == 409) => false,
        other => other.map(|_| true).with_context(|| format!("making {name}"))?,
    };
    say(&format!("{name} {}\n", if is_new { "created" } else { "is there, and stays as it is" }))?;
    Ok(is_new)
}
