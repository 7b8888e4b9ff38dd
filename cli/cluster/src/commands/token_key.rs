//! `skiff token-key`: rotation of the key that signs service account tokens.

use anyhow::{anyhow, ensure};
use skiff_client::Api;
use skiff_console::confirm::ConfirmArgs;
use skiff_console::print::print_text;
use skiff_json::json;
use skiff_operations::connection::ClusterArgs;
use skiff_operations::errors::is_missing;
use skiff_operations::polling::Poller;
use skiff_server::token_keys::{KeyStatus, PATH};
use skiff_types::meta;
use std::process::ExitCode;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const TOKEN_SECRETS: &str = "/api/v1/secrets?fieldSelector=type%3Dkubernetes.io%2Fservice-account-token";

/// Manage the key that signs service account tokens
#[derive(clap::Args, Debug)]
pub struct Options {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// Show the valid keys, and the servers that have not applied a change yet
    Status {
        /// Output format
        #[arg(short, long, value_parser = ["json"])]
        output: Option<String>,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Create a key, and sign with it once every server accepts it; existing tokens stay valid
    Rotate(StepArgs),
    /// Delete the previous keys, which invalidates every token that they signed
    Retire {
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        step: StepArgs,
    },
}

#[derive(clap::Args, Debug)]
struct StepArgs {
    /// Seconds to wait for all servers to apply the change, which continues after a timeout
    #[arg(long, default_value_t = 60, value_parser = skiff_types::duration::parse_whole_seconds::<u64>)]
    timeout: u64,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let status = match options.verb {
        Verb::Status { output, cluster } => {
            let status = request(&cluster.api()?, "GET", "").await?;
            if output.is_some() {
                print_text(&format!("{:#}\n", json!(status)))?;
                return Ok(ExitCode::SUCCESS);
            }
            status
        }
        Verb::Rotate(step) => perform(&step.cluster.api()?, "/rotate", step.timeout).await?,
        Verb::Retire { confirm, step } => {
            let api = step.cluster.api()?;
            let status = request(&api, "GET", "").await?;
            if !status.previous.is_empty() && status.is_settled() {
                print_text(&consequences(&api, &status).await?)?;
                confirm.ask()?;
            }
            perform(&api, &format!("/retire/{}", status.signing), step.timeout).await?
        }
    };

    print_text(&describe(&status))?;
    Ok(ExitCode::SUCCESS)
}

async fn request(api: &Api, method: &str, step: &str) -> anyhow::Result<KeyStatus> {
    let response = api.call(method, &format!("{PATH}{step}"), "", bytes::Bytes::new()).await;
    let too_old = || anyhow!("the server at {} is too old to rotate this key; upgrade all servers first", api.host());
    Ok(skiff_json::from_value(response.map_err(|error| if is_missing(&error) { too_old() } else { error })?)?)
}

/// Starts a step and waits until every server has applied it.
async fn perform(api: &Api, step: &str, timeout_seconds: u64) -> anyhow::Result<KeyStatus> {
    let mut status = request(api, "POST", step).await?;

    let poller = Poller::new(POLL_INTERVAL, Duration::from_secs(timeout_seconds));
    while !status.is_settled() {
        ensure!(
            !poller.has_expired(),
            "still waiting for the servers [{}]. The change completes by itself once they run this version or are \
             removed; see `skiff token-key status`",
            status.waiting.join(", ")
        );
        poller.pause().await;
        status = request(api, "GET", "").await?;
    }
    Ok(status)
}

/// Describes the tokens that retiring the previous keys invalidates.
async fn consequences(api: &Api, status: &KeyStatus) -> anyhow::Result<String> {
    let mut text = format!(
        "Tokens issued before {} stop working. Pods replace theirs within 50 minutes, or later with a longer \
         expirationSeconds; tokens from `kubectl create token` and in Secrets are never replaced.\n",
        status.since.as_deref().unwrap_or("the last rotation")
    );
    for secret in meta::list_at(&api.get(TOKEN_SECRETS).await?, &["items"]) {
        let key_id = key_id_of(meta::str_at(secret, &["data", "token"]));
        if key_id.is_some_and(|key| status.previous.contains(&key)) {
            text += &format!("  the Secret {}/{} holds such a token\n", meta::namespace(secret), meta::name(secret));
        }
    }
    Ok(text)
}

/// The `kid` of a token in a Secret.
fn key_id_of(data: &str) -> Option<String> {
    let token = String::from_utf8(skiff_types::base64::decode(data)?).ok()?;
    let header = token.split('.').next()?.replace('-', "+").replace('_', "/");
    let header = skiff_types::base64::decode(&format!("{header:=<0$}", header.len().next_multiple_of(4)))?;
    Some(skiff_json::from_slice::<skiff_json::Value>(&header).ok()?["kid"].as_str()?.to_owned())
}

fn describe(status: &KeyStatus) -> String {
    let since = status.since.as_ref().map(|time| format!(" since {time}")).unwrap_or_default();
    let mut lines = vec![format!("{} signs tokens{since}", status.signing)];
    lines.extend(status.next.iter().map(|key| format!("{key} will sign once every server accepts it")));
    lines.extend(status.previous.iter().map(|key| format!("{key} is still accepted")));
    if !status.waiting.is_empty() {
        lines.push(format!("waiting for {}", status.waiting.join(", ")));
    } else if status.next.is_none() && !status.previous.is_empty() {
        lines.push("next: wait an hour for pods to replace their tokens; then skiff token-key retire".into());
    }
    lines.join("\n") + "\n"
}
