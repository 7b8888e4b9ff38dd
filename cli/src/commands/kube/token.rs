//! `skiff token create`: creates join tokens for agents and servers.

use super::output::print_text;
use super::target::ClusterArgs;
use anyhow::{Context as _, bail};
use jiff::SignedDuration;
use skiff_identity::Role;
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
}

/// Parses a TTL; `None` means no expiry.
fn lifetime(text: &str) -> anyhow::Result<Option<SignedDuration>> {
    if text == "0" {
        return Ok(None);
    }
    let length: SignedDuration =
        text.parse().with_context(|| format!("--ttl {text:?} is not a time such as 30m or 24h"))?;
    if length.is_negative() || length.is_zero() {
        bail!("--ttl {text:?} must be positive (a plain 0 means no expiry)");
    }
    Ok(Some(length))
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let Verb::Create { server, ttl, cluster } = options.verb;
    let lifetime = lifetime(&ttl)?;
    let api = cluster.api()?;
    let role = if server { Role::Server } else { Role::Agent };
    let token = skiff_client::join::write_token(&api, &api.ca, role, lifetime).await?;
    print_text(&format!("{token}\n"))?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifetimes() {
        let check = |text: &str, expect: Option<Option<i64>>| {
            assert_eq!(lifetime(text).ok().map(|l| l.map(|l| l.as_secs())), expect, "{text}");
        };
        check("0", Some(None));
        check("30m", Some(Some(1800)));
        check("24h", Some(Some(86400)));
        for bad in ["", "-1h", "0s", "soon"] {
            check(bad, None);
        }
    }
}
