//! `skiff token`: creates, lists and deletes join tokens for agents and servers.

use anyhow::{Context as _, bail};
use jiff::{SignedDuration, Timestamp};
use skiff_client::{Api, join};
use skiff_console::print::print_text;
use skiff_console::table::{Column, Table};
use skiff_identity::{Role, Token};
use skiff_json::{Value, json};
use skiff_operations::connection::{ClusterArgs, encode};
use skiff_types::{base64, meta};
use std::process::ExitCode;

/// Manage join tokens
#[derive(clap::Args, Debug)]
pub struct Options {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// Create and print a join token
    Create {
        /// Create a server token, which grants access to the CA key; protect it like that key
        #[arg(long)]
        server: bool,
        /// Token lifetime, such as 30m or 24h; 0 for no expiry
        #[arg(long, default_value = "24h")]
        ttl: String,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// List join tokens, without their secrets
    #[command(visible_alias = "ls")]
    List {
        /// Output format
        #[arg(short, long, value_parser = ["json"])]
        output: Option<String>,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Revoke a join token; machines that have already joined are unaffected
    #[command(visible_alias = "rm")]
    Delete {
        /// The token, or its ID from `skiff token list`
        token: String,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
}

const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";

/// Parses a TTL; `None` means no expiry.
fn lifetime(text: &str) -> anyhow::Result<Option<SignedDuration>> {
    if text == "0" {
        return Ok(None);
    }
    let ttl = skiff_types::duration::parse(text).context("--ttl")?;
    let ttl = SignedDuration::try_from(ttl)?;
    if ttl.is_zero() {
        bail!("--ttl {text:?} must be positive (a plain 0 means no expiry)");
    }
    Ok(Some(ttl))
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    match options.verb {
        Verb::Create { server, ttl, cluster } => {
            let lifetime = lifetime(&ttl)?;
            let api = cluster.api()?;
            let role = if server { Role::Server } else { Role::Agent };
            anyhow::ensure!(
                !api.ca.is_empty(),
                "a token pins the CA, but your kubeconfig has no certificate-authority"
            );

            let token = join::write_token(&api, &api.ca, role, lifetime).await?;
            print_text(&format!("{token}\n"))?;

            let command = if server { "server --join" } else { "agent --server" };
            eprintln!(
                "On the new machine, run:\n  skiff install {command} {} --token {token}",
                join_address(&api).await
            );
        }
        Verb::List { output, cluster } => {
            let tokens = list(&cluster.api()?).await?;
            print_text(&if output.is_some() { format!("{:#}\n", json!(tokens)) } else { table(&tokens) })?;
        }
        Verb::Delete { token, cluster } => {
            let id = token.parse().map_or(token, |token: Token| token.id);
            let api = cluster.api()?;
            // The argument is not repeated, because it may be a mistyped token.
            let is_known = list(&api).await?.iter().any(|token| token.id == id);
            anyhow::ensure!(is_known, "there is no such token; `skiff token list` shows the IDs");

            api.delete(&format!("{SECRETS}/bootstrap-token-{}", encode(&id)), &json!({})).await?;
            print_text(&format!("deleted token {id}\n"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// An address at which another machine reaches the cluster. The virtual IP replaces the address of one server, but not
/// a DNS name or a load balancer. On a server, the kubeconfig has a loopback address.
pub(super) async fn join_address(api: &Api) -> String {
    let cluster = api.addresses().await.unwrap_or_default();
    let host = api.current_host();
    let is_loopback = host.parse::<std::net::SocketAddr>().is_ok_and(|address| address.ip().is_loopback());

    let usable_ip = cluster.virtual_ip.filter(|ip| !ip.holders.is_empty() || ip.problems.is_empty());
    if let Some(virtual_ip) = usable_ip.filter(|_| is_loopback || cluster.servers.contains(&host)) {
        return virtual_ip.api;
    }
    if !is_loopback {
        return host;
    }

    let advertised = api.get("/api").await.unwrap_or_default();
    advertised["serverAddressByClientCIDRs"][0]["serverAddress"].as_str().unwrap_or(api.host()).to_owned()
}

/// A join token without its secret.
#[derive(serde::Serialize)]
struct TokenInfo {
    id: String,
    /// `agent` or `server`. `None` for a bootstrap token that another tool created, which cannot join a machine.
    role: Option<String>,
    /// RFC 3339; `None` for no expiry.
    expires: Option<String>,
    expired: bool,
}

async fn list(api: &Api) -> anyhow::Result<Vec<TokenInfo>> {
    let secrets = api.get(&format!("{SECRETS}?fieldSelector=type%3Dbootstrap.kubernetes.io%2Ftoken")).await?;
    Ok(meta::list_at(&secrets, &["items"]).iter().filter_map(|secret| describe(secret, Timestamp::now())).collect())
}

fn describe(secret: &Value, now: Timestamp) -> Option<TokenInfo> {
    let field = |name: &str| String::from_utf8(base64::decode(secret["data"][name].as_str()?)?).ok();
    let expires = field("expiration");
    Some(TokenInfo {
        id: meta::name(secret).strip_prefix("bootstrap-token-")?.to_owned(),
        role: field("auth-extra-groups")
            .and_then(|groups| groups.strip_prefix("system:bootstrappers:skiff:").map(String::from)),
        expired: expires.as_deref().is_some_and(|time| meta::parse_time(time).is_none_or(|time| time <= now)),
        expires,
    })
}

fn table(tokens: &[TokenInfo]) -> String {
    let rows = tokens.iter().map(|TokenInfo { id, role, expires, expired }| {
        let role = role.as_deref().unwrap_or("<none>");
        let expires = expires.as_deref().unwrap_or("<never>");
        [id.clone(), role.to_owned(), format!("{expires}{}", if *expired { " (expired)" } else { "" })]
    });
    Table::new(["ID", "ROLE", "EXPIRES"]).columns([Column::Fixed(6); 2]).rows(rows).text()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifetime_is_a_positive_duration_or_zero_for_no_expiry() {
        let check = |text: &str, expected: Option<Option<i64>>| {
            assert_eq!(lifetime(text).ok().map(|l| l.map(|l| l.as_secs())), expected, "{text}");
        };

        check("0", Some(None));
        check("30m", Some(Some(1800)));
        check("24h", Some(Some(86400)));

        for bad in ["", "-1h", "0s", "soon"] {
            check(bad, None);
        }
    }
}
