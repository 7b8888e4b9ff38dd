//! Tests the Kubernetes JavaScript client against a Skiff cluster. Runs the script next to this file with node and the
//! packages in `SKIFF_JAVASCRIPT`.

use crate::busybox;
use crate::local::{Local, text};
use anyhow::{Context as _, ensure};
use std::path::Path;
use std::process::Command;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scenarios/javascript_client.mjs");

/// Whether the client is installed. A run that must be complete fails without it.
pub fn is_available() -> bool {
    let packages = std::env::var("SKIFF_JAVASCRIPT").unwrap_or_default();
    let here = Path::new(&packages).join("@kubernetes/client-node").is_dir();
    if !here {
        let why = "the scenario of the JavaScript client needs a folder with the package @kubernetes/client-node: SKIFF_JAVASCRIPT";
        assert!(std::env::var("CI").as_deref() != Ok("true"), "{why}");
        eprintln!("ignored: {why}");
    }
    here
}

pub fn every_call(local: &Local) -> anyhow::Result<()> {
    busybox::image(local)?;
    let mut command = Command::new("node");
    command.arg(SCRIPT).env("KUBECONFIG", local.dir.join("kubeconfig"));
    let output = command.output().context("running node")?;
    ensure!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
    println!("the JavaScript client: {}", text(&output.stdout).trim().replace('\n', ", "));
    Ok(())
}
