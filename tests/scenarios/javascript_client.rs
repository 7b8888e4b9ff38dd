//! Tests the Kubernetes JavaScript client against a Skiff cluster. Runs the script next to this file with node and the
//! packages in `SKIFF_JAVASCRIPT`.

use crate::busybox;
use crate::local::{Local, text};
use anyhow::{Context as _, ensure};
use skiff_test_support::require_variable;
use std::process::Command;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scenarios/javascript_client.mjs");

pub fn every_call(local: &Local) -> anyhow::Result<()> {
    require_variable("SKIFF_JAVASCRIPT");
    busybox::image(local)?;
    let mut command = Command::new("node");
    command.arg(SCRIPT).env("KUBECONFIG", local.dir.join("kubeconfig"));
    let output = command.output().context("running node")?;
    ensure!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
    println!("the JavaScript client: {}", text(&output.stdout).trim().replace('\n', ", "));
    Ok(())
}
