//! The binaries of `skiff upgrade` without `--binary`: those of the command's own release.

use super::machine::Machine;
use crate::binary::{Binary, RELEASE_FILES};
use crate::release::{self, Neighbours};
use anyhow::ensure;
use futures_util::future::join_all;
use skiff_base::version::Release;
use skiff_client::kinds::{Node, ResourceExt as _};
use skiff_client::{Api, Selector};
use skiff_console::progress::ProgressArgs;
use skiff_routes::upgrade::Action;
use std::collections::BTreeSet;

/// Returns a binary for each architecture of the cluster that has one. Fails if the cluster runs a later release.
///
/// It needs no healthy cluster, because the command may join an upgrade that is restarting a machine.
pub async fn binaries(
    api: &Api,
    servers: &[Machine],
    skip: &[String],
    checksums: &[String],
    progress: ProgressArgs,
) -> anyhow::Result<Vec<Binary>> {
    let own_version = skiff_base::version::version();
    let step = progress.step(format!("finding the binaries of {own_version}"));

    let statuses = join_all(servers.iter().map(|server| server.call(Action::Status))).await;
    let mut architectures = BTreeSet::new();
    for (server, status) in servers.iter().zip(&statuses) {
        match status {
            Ok(status) => {
                ensure!(
                    Release::parse(&status.version) <= Release::parse(own_version),
                    "{server} runs {}, and this command is of the earlier release {own_version}; install the new \
                     release here first, or pass --binary to downgrade",
                    status.version
                );
                architectures.insert(status.architecture.as_str());
            }
            // The checks of the upgrade report this server.
            Err(error) => tracing::debug!("{server} does not report its architecture: {error}"),
        }
    }

    let nodes = api.all::<Node>().list(&Selector::ALL).await?;
    let included = nodes.iter().filter(|node| !skip.iter().any(|name| name == node.name()));
    architectures.extend(included.filter_map(|node| architecture_of_label(node.label("kubernetes.io/arch")?)));

    // A file that an earlier installation has left beside this command would downgrade the cluster.
    release::binaries(&architectures, checksums, Neighbours::Ignore, |message| step.set_message(message)).await
}

fn architecture_of_label(label: &str) -> Option<&'static str> {
    let release = RELEASE_FILES.iter().find(|(_, file)| file.strip_prefix("skiff-linux-") == Some(label));
    release.map(|(architecture, _)| *architecture)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_have_the_architectures_of_go() {
        assert_eq!(["amd64", "arm64", "64"].map(architecture_of_label), [Some("x86_64"), Some("aarch64"), None]);
    }
}
