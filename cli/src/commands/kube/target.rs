//! Cluster and namespace selection for CLI commands, and query string encoding.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use skiff_client::Api;
use std::fmt::Write as _;
use std::path::PathBuf;

/// Connection flags shared by all commands.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct ClusterArgs {
    /// Path to the kubeconfig [default: $KUBECONFIG, then the local cluster's, then this server's, then ~/.kube/config]
    #[arg(long, help_heading = "Connection")]
    kubeconfig: Option<PathBuf>,
    /// Namespace [default: the kubeconfig's, or "default"]
    #[arg(short, long, help_heading = "Connection")]
    pub namespace: Option<String>,
}

impl ClusterArgs {
    /// Whether the user named a kubeconfig.
    pub fn is_named(&self) -> bool {
        self.kubeconfig.is_some() || std::env::var_os("KUBECONFIG").is_some()
    }

    /// Returns the API client with the requested namespace.
    pub fn api(&self) -> anyhow::Result<Api> {
        let mut api = match &self.kubeconfig {
            Some(path) => Api::from_kubeconfig(path)?,
            None => Api::from_environment()?,
        };
        if let Some(namespace) = &self.namespace {
            api.namespace.clone_from(namespace);
        }
        Ok(api)
    }
}

/// Builds a query string with its leading `?`, omitting empty values. It is empty if all are omitted.
pub fn query(pairs: &[(&str, &str)]) -> String {
    let mut text = String::new();
    for (key, value) in pairs.iter().filter(|(_, v)| !v.is_empty()) {
        text.push(if text.is_empty() { '?' } else { '&' });
        let _ = write!(text, "{key}={}", encode(value));
    }
    text
}

/// Percent-encoding of everything that is not unreserved (RFC 3986, section 2.3).
pub fn encode(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Returns `true`, or an empty string, which [`query`] omits.
pub fn flag(on: bool) -> &'static str {
    if on { "true" } else { "" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries() {
        let check = |pairs: &[(&str, &str)], expect: &str| assert_eq!(query(pairs), expect);
        check(&[], "");
        check(&[("watch", ""), ("limit", "")], "");
        check(
            &[("labelSelector", "a=b,c in (d)"), ("watch", "true")],
            "?labelSelector=a%3Db%2Cc%20in%20%28d%29&watch=true",
        );
        check(&[("command", "ä/~")], "?command=%C3%A4%2F~");
    }
}
