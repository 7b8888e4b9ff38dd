//! `skiff token`: creates, lists and deletes join tokens for agents and servers.

use anyhow::{Context as _, bail};
use jiff::SignedDuration;
use skiff_client::join;
use skiff_console::print::print_text;
use skiff_console::table::{Column, Table};
use skiff_identity::{Role, Token};
use skiff_json::json;
use skiff_operations::connection::ClusterArgs;
use skiff_operations::join_tokens::{self, TokenInfo, join_address};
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
            let tokens = join_tokens::list(&cluster.api()?).await?;
            print_text(&if output.is_some() { format!("{:#}\n", json!(tokens)) } else { table(&tokens) })?;
        }
        Verb::Delete { token, cluster } => {
            let id = token.parse().map_or(token, |token: Token| token.id);
            let api = cluster.api()?;
            // The argument is not repeated, because it may be a mistyped token.
            let is_known = join_tokens::list(&api).await?.iter().any(|token| token.id == id);
            anyhow::ensure!(is_known, "there is no such token; `skiff token list` shows the IDs");

            join_tokens::delete(&api, &id).await?;
            print_text(&format!("deleted token {id}\n"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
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
