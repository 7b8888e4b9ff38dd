//! Provides Ceph's image: the one that the user names, or one built from Debian's packages.

use super::wait::WaitArgs;
use anyhow::{Context as _, ensure};
use skiff_client::kinds::{Node, ResourceExt as _};
use skiff_client::{Api, Selector};
use skiff_oci::ImageName;
use skiff_operations::binary::is_server_binary;
use std::process::Stdio;
use tokio::io::AsyncWriteExt as _;

pub const DOCKERFILE: &str = include_str!("Dockerfile");
const ALTERNATIVE: &str = "build `skiff storage dockerfile` elsewhere, and pass the result with --image";

#[derive(clap::Args, Debug)]
pub struct ImageArgs {
    /// An image made from `skiff storage dockerfile` [default: build one here, which needs root and the internet]
    #[arg(long)]
    image: Option<String>,
}

impl ImageArgs {
    pub fn is_given(&self) -> bool {
        self.image.is_some()
    }

    /// Returns the image's name. An update builds without the cache, to get Debian's current packages.
    pub async fn provide(&self, api: &Api, wait: &WaitArgs, is_update: bool) -> anyhow::Result<String> {
        if let Some(image) = &self.image {
            ImageName::parse(image).context("--image")?;
            return Ok(image.clone());
        }

        let can_build =
            skiff_base::process::binary().and_then(|own| is_server_binary(&own)).context("reading this binary")?;
        ensure!(can_build, "building Ceph's image needs Linux and the full skiff binary; {ALTERNATIVE}");
        ensure!(nix::unistd::geteuid().is_root(), "building Ceph's image needs root; use sudo, or {ALTERNATIVE}");
        let local_arch = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
        for node in api.all::<Node>().list(&Selector::ALL).await? {
            let node_arch = node.label("kubernetes.io/arch").unwrap_or(local_arch);
            ensure!(
                node_arch == local_arch,
                "this machine is {local_arch}, and node {} is {node_arch}; {ALTERNATIVE}",
                node.name()
            );
        }

        build(wait, is_update).await
    }
}

/// Each build has a tag of its own, so that daemons change only one at a time.
async fn build(wait: &WaitArgs, is_update: bool) -> anyhow::Result<String> {
    let name = format!("skiff.local/ceph:{}", jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S"));

    let mut command = tokio::process::Command::from(skiff_base::process::self_command());
    command.args(["build", "--push", "--tag", &name]).args(wait.cluster.arguments());
    command.args(is_update.then_some("--no-cache"));
    command.args(wait.progress.quiet.then_some("--quiet")).arg("-").stdin(Stdio::piped()).stdout(std::io::stderr());

    let mut child = command.kill_on_drop(true).spawn().context("starting `skiff build`")?;
    child.stdin.take().context("the build has no stdin")?.write_all(DOCKERFILE.as_bytes()).await?;
    ensure!(
        child.wait().await?.success(),
        "Ceph's image was not built, and nothing was changed; try again, or {ALTERNATIVE}"
    );
    Ok(name)
}
