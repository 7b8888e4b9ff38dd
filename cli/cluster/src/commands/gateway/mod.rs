//! `skiff gateway install`: installs the Gateway API CRDs. Existing CRDs, such as upstream's, are left unchanged.

mod definitions;

use anyhow::Context as _;
use skiff_client::{Api, ApiError};
use skiff_console::print::print_text;
use skiff_json::{Value, json};
use skiff_operations::connection::ClusterArgs;
use skiff_operations::denial::rejecting_policy;
use skiff_operations::errors::is_missing;
use skiff_operations::polling::Poller;
use skiff_reconcile::gateway::{CONTROLLER, GROUP};
use skiff_types::meta;
use std::process::ExitCode;
use std::time::Duration;

const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
/// The ValidatingAdmissionPolicy in upstream's bundle. It rejects other CRDs of the group.
const UPSTREAM_POLICY: &str = "safe-upgrades.gateway.networking.k8s.io";
/// Nothing can be served without these.
const REQUIRED: [&str; 2] = ["gatewayclasses", "gateways"];
/// How long to wait for a new CRD to be served.
const SERVED_TIMEOUT: Duration = Duration::from_secs(30);

/// Manage the Gateway API
#[derive(clap::Args, Debug)]
pub struct Options {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// Install missing Gateway API CRDs and the GatewayClass `skiff`, which every node serves
    Install {
        #[command(flatten)]
        cluster: ClusterArgs,
    },
}

pub async fn run(Options { verb: Verb::Install { cluster } }: Options) -> anyhow::Result<ExitCode> {
    let api = cluster.api()?;
    let mut paths = vec![format!("/apis/{GROUP}/v1/gatewayclasses")];
    for definition in definitions::all() {
        let name = meta::name(&definition);
        let plural = meta::str_at(&definition, &["spec", "names", "plural"]);
        match create(&api, CRDS, &definition).await {
            Ok(is_new) => paths.extend(is_new.then(|| format!("/apis/{GROUP}/v1/{plural}"))),
            Err(error) if rejecting_policy(&error) == Some(UPSTREAM_POLICY) && !REQUIRED.contains(&plural) => {
                eprintln!(
                    "warning: {name} is not installed, because the policy {UPSTREAM_POLICY} admits only upstream's CRDs; to use this kind, install its CRD from upstream"
                )
            }
            Err(error) => return Err(error),
        }
    }

    let poller = Poller::new(Duration::from_millis(50), SERVED_TIMEOUT);
    for path in &paths {
        let listed = poller.retry(|| api.get(path), is_missing).await;
        anyhow::ensure!(
            !listed.is_err_and(|error| is_missing(&error)),
            "{path} is not served; check the status of its CRD"
        );
    }
    let class = json!({"apiVersion": format!("{GROUP}/v1"), "kind": "GatewayClass", "metadata": {"name": "skiff"},
        "spec": {"controllerName": CONTROLLER, "description": "Served by every node on its own addresses."}});
    create(&api, &paths[0], &class).await?;
    Ok(ExitCode::SUCCESS)
}

/// Creates an object. Returns false if it already existed.
async fn create(api: &Api, path: &str, object: &Value) -> anyhow::Result<bool> {
    let name = format!("{}/{}", meta::kind(object).to_lowercase(), meta::name(object));

    // Admission runs before the check for a conflict, so a policy could reject the creation of an existing object.
    let is_new = api.get(&format!("{path}/{}", meta::name(object))).await.is_err()
        && match api.post(path, object).await {
            Err(error) if error.downcast_ref::<ApiError>().is_some_and(|api_error| api_error.code == 409) => false,
            other => other.map(|_| true).with_context(|| format!("creating {name}"))?,
        };

    print_text(&format!("{name} {}\n", if is_new { "created" } else { "already exists, unchanged" }))?;
    Ok(is_new)
}
