//! Cluster and namespace selection for CLI commands, and query string encoding.

use crate::service::config_file;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use skiff_client::{Api, ConfigSource};
use skiff_console::units::coarse_duration;
use skiff_identity::CertPair;
use std::ffi::OsString;
use std::fmt::Write as _;
use std::path::PathBuf;

/// Flags that select a cluster and a user.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct KubeconfigArgs {
    /// Path to the kubeconfig [default: $KUBECONFIG, then the local cluster's, then this server's, then ~/.kube/config]
    #[arg(long, help_heading = "Connection")]
    kubeconfig: Option<PathBuf>,
    /// Context of the kubeconfig [default: its current context]
    #[arg(long, help_heading = "Connection")]
    context: Option<String>,
}

/// The kubeconfig of a server that was installed with `--data-dir`. Only root can read the setting, or the kubeconfig.
fn configured_kubeconfig() -> Option<PathBuf> {
    let file = std::fs::read(config_file::DEFAULT_PATH).ok()?;
    let (_, keys) = config_file::parse(&file).ok()?;
    Some(PathBuf::from(keys.get("data-dir")?.as_str()?).join("server/admin.kubeconfig"))
}

impl KubeconfigArgs {
    /// As in kubectl, an empty value counts as unset.
    pub fn source(&self) -> ConfigSource {
        let context = self.context.clone().filter(|name| !name.is_empty());
        ConfigSource {
            file: self.kubeconfig.clone(),
            fallback: configured_kubeconfig(),
            context,
            no_plugins: false,
            failover: true,
        }
    }

    /// Warns of an expired certificate, for which a server closes the connection without a response.
    pub fn api(&self) -> anyhow::Result<Api> {
        let api = Api::load(&self.source())?;

        let pair = api.certificate().map(|pem| CertPair { certificate: pem.into(), key: String::new() });
        if let Some(seconds @ ..0) = pair.and_then(|pair| pair.seconds_left()) {
            eprintln!(
                "warning: the kubeconfig's certificate expired {} ago; an administrator issues a new one with \
                 `skiff kubeconfig create`",
                coarse_duration(seconds.unsigned_abs().saturating_mul(1000))
            );
        }
        Ok(api)
    }

    /// Returns `--kubeconfig` and `--context` for a child process.
    pub fn arguments(&self) -> Vec<String> {
        let file = self.kubeconfig.iter().map(|path| format!("--kubeconfig={}", path.display()));
        file.chain(self.context.iter().map(|name| format!("--context={name}"))).collect()
    }
}

/// Connection flags shared by all commands.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct ClusterArgs {
    #[command(flatten)]
    config: KubeconfigArgs,
    /// Namespace [default: the kubeconfig's, or "default"]
    #[arg(short, long, help_heading = "Connection")]
    pub namespace: Option<String>,
}

impl ClusterArgs {
    /// Whether the user named a kubeconfig or a context.
    pub fn is_named(&self) -> bool {
        self.has_flags() || std::env::var_os("KUBECONFIG").is_some()
    }

    /// Whether the command line names a kubeconfig or a context.
    pub fn has_flags(&self) -> bool {
        self.config.kubeconfig.is_some() || self.config.context.is_some()
    }

    /// The folder that holds the selected cluster if it is a local one, which keeps its kubeconfig there.
    pub fn local_cluster_dir(&self) -> PathBuf {
        let from_environment = || std::env::split_paths(&std::env::var_os("KUBECONFIG")?).next();
        let file = self.config.kubeconfig.clone().or_else(from_environment);
        let folder = file.and_then(|file| Some(std::path::absolute(file).ok()?.parent()?.to_owned()));
        folder.unwrap_or(skiff_client::LOCAL_CLUSTER_DIR.into())
    }

    /// Returns the API client with the requested namespace.
    pub fn api(&self) -> anyhow::Result<Api> {
        let mut api = self.config.api()?;
        if let Some(namespace) = &self.namespace {
            api.namespace.clone_from(namespace);
        }
        Ok(api)
    }
}

/// Moves connection flags that precede the subcommand, where kubectl also accepts them, behind its arguments.
pub fn move_leading_flags(mut arguments: Vec<OsString>) -> Vec<OsString> {
    let mut flags_end = 1;
    while let Some(argument) = arguments.get(flags_end).and_then(|argument| argument.to_str())
        && ["--kubeconfig", "--context", "--namespace", "-n"].contains(&argument.split('=').next().unwrap_or_default())
    {
        flags_end += if argument.contains('=') { 1 } else { 2 };
    }

    if flags_end < arguments.len() {
        let dashes = arguments
            .iter()
            .skip(flags_end)
            .position(|argument| argument == "--")
            .map_or(arguments.len(), |offset| flags_end + offset);
        // The last arguments of `run` belong to the container.
        let stop = match arguments[flags_end].to_str() {
            Some("run") => flags_end + 1,
            Some("container") => dashes.min(flags_end + 2),
            _ => dashes,
        };
        arguments[1..stop].rotate_left(flags_end - 1);
    }
    arguments
}

/// Builds a query string with its leading `?`, omitting empty values. It is empty if all are omitted.
pub fn query(pairs: &[(&str, &str)]) -> String {
    let mut text = String::new();
    for (key, value) in pairs.iter().filter(|(_, value)| !value.is_empty()) {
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
pub fn flag(is_set: bool) -> &'static str {
    if is_set { "true" } else { "" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leading_connection_flags_move_behind_the_arguments() {
        for (line, expected) in [
            ("skiff --context a -n=b get pods", "skiff get pods --context a -n=b"),
            ("skiff -n b exec web -- ls -n", "skiff exec web -n b -- ls -n"),
            ("skiff get -n b pods", "skiff get -n b pods"),
            ("skiff --context a run web ls", "skiff run --context a web ls"),
            ("skiff -n", "skiff -n"),
        ] {
            let moved = move_leading_flags(line.split(' ').map(OsString::from).collect());
            assert_eq!(moved.join(" ".as_ref()), expected);
        }
    }

    #[test]
    fn query_is_encoded_and_omits_empty_values() {
        let check = |pairs: &[(&str, &str)], expected: &str| assert_eq!(query(pairs), expected);
        check(&[], "");
        check(&[("watch", ""), ("limit", "")], "");
        check(
            &[("labelSelector", "a=b,c in (d)"), ("watch", "true")],
            "?labelSelector=a%3Db%2Cc%20in%20%28d%29&watch=true",
        );
        check(&[("command", "ä/~")], "?command=%C3%A4%2F~");
    }
}
